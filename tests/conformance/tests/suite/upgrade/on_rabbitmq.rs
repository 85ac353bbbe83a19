//! A real node imports an export and does what the report says, without and with the remedies.

use std::time::Duration;

use amqp_codec::ShortStr;
use amqp_tests::{Broker as Node, RawClient};
use tokio::time::{Instant, sleep};

use super::*;

const CHANNEL: u16 = 1;
const RELAXED: &str = "default_queue_type = quorum
    quorum_queue.property_equivalence.relaxed_checks_on_redeclaration = true";
const LOSSES: [(&str, &str); 4] = [
    ("messages:dead-letter-cycle", "retried"),
    ("messages:inherited-delivery-count", "dead"),
    ("messages:unroutable-dead-letters", "unbound"),
    ("queues:default-queue-type", "plain"),
];
/// More than any default limit allows.
const OFTEN: usize = 31;

fn export(host: &str, pattern: &str) -> Value {
    let queue = |name: &str, queue_type: &str, next: Option<&str>| {
        let mut arguments = json!({"x-queue-type": queue_type});
        if let Some(next) = next {
            arguments["x-dead-letter-exchange"] = "".into();
            arguments["x-dead-letter-routing-key"] = next.into();
        }
        json!({"vhost": host, "name": name, "durable": true, "auto_delete": false, "arguments": arguments})
    };
    let mut plain = queue("plain", "classic", None);
    plain["arguments"] = json!({});
    let mut wait = queue("wait", "classic", Some("retried"));
    wait["arguments"]["x-message-ttl"] = 1.into();

    json!({
        "vhosts": [{"name": host}],
        "permissions": [{"vhost": host, "user": "guest", "configure": ".*", "write": ".*", "read": ".*"}],
        "policies": [{"vhost": host, "name": "orders", "pattern": pattern, "definition": {"max-length": 1}}],
        "queues": [
            plain,
            queue("jobs", "quorum", Some("dead")),
            queue("dead", "quorum", None),
            queue("retried", "quorum", Some("wait")),
            wait,
            queue("unbound", "quorum", Some("nowhere")),
        ],
    })
}

#[tokio::test]
async fn v4_3_loses_what_the_report_says_and_nothing_after_the_remedies() {
    let builder = Node::builder(amqp_tests::Version::V4_3).config(RELAXED);
    let node = builder.start().await;
    let old = Broker::start().await.expect("a port");
    let old = claiming(&old, "3.13.7", "26.2.5").await;

    let refused = export("refused", r"^orders[\w-.]+$");
    let lossy = export("lossy", r"^orders[\w\-.]+$");
    let mut remedied = export("remedied", r"^orders[\w\-.]+$");
    remedied["queues"][0]["arguments"]["x-queue-type"] = "classic".into();
    let policies = remedied["policies"].as_array_mut().expect("a list");
    policies.push(json!({
        "vhost": "remedied",
        "name": "unlimited",
        "pattern": "^(dead|retried|unbound)$",
        "definition": {"delivery-limit": -1},
    }));

    // An accepted delivery limit hides none of the losses.
    let brokers = format!("{old} --with {} --timeout-factor 5", node.uri());
    let (before, after) = tokio::join!(
        check(&brokers, &refused, "messages:delivery-limit"),
        check(&brokers, &remedied, ""),
    );
    for (kind, queue) in LOSSES {
        assert_eq!(before.only(kind, "queues"), &json!([queue]));
        assert!(!after.kinds().contains(&kind), "{}", after.text);
    }
    assert_eq!(
        before.only("answer:pattern-syntax", "before"),
        r"\w-. is read as a plain hyphen, which is \- in both"
    );
    assert!(!after.kinds().contains(&"answer:pattern-syntax"));
    let lines = "now:    dropped after 1 delivery: it arrives with a count of 21, and the limit is \
        20\n    queues: dead\n  What to do: set \"delivery-limit\": -1 in the policy";
    assert!(before.text.contains(lines), "{}", before.text);

    let refusal = import(&node, &refused).await;
    assert!(refusal.contains("regular expression"), "{refusal}");
    assert_eq!(import(&node, &lossy).await, "ok");
    assert_eq!(import(&node, &remedied).await, "ok");

    let mut client = connect(&node, "lossy").await;
    for queue in ["jobs", "retried", "unbound", "plain"] {
        publish(&mut client, queue).await;
        fail(&mut client, queue, 21).await;
    }
    fail(&mut client, "dead", 1).await;
    until(async || node.log().contains("dead letter cycle")).await;
    for queue in ["jobs", "dead", "retried", "wait", "unbound", "plain"] {
        assert!(client.get(CHANNEL, queue).await.is_none(), "{queue}");
    }

    let mut client = connect(&node, "remedied").await;
    publish(&mut client, "jobs").await;
    fail(&mut client, "jobs", 21).await;
    fail(&mut client, "dead", OFTEN).await;
    for queue in ["retried", "unbound", "plain"] {
        publish(&mut client, queue).await;
        fail(&mut client, queue, OFTEN).await;
    }
}

/// Returns `ok`, or the node's refusal.
async fn import(node: &Node, definitions: &Value) -> String {
    let path = node.directory().join("import.json");
    std::fs::write(&path, definitions.to_string()).expect("a file");
    let import = format!(
        r#"{{ok, File}} = file:read_file({path:?}),
           ok = file:write_file({path:?}, case catch rabbit_definitions:import_raw(File) of
               ok -> "ok";
               Refusal -> io_lib:format("~0p", [Refusal])
           end)"#
    );
    node.eval(&import).await;
    std::fs::read_to_string(path).expect("the node's answer")
}

async fn connect(node: &Node, host: &str) -> RawClient {
    let mut client = RawClient::open(node.address(), host).await;
    client.open_confirm_channel(CHANNEL).await;
    client
}

async fn publish(client: &mut RawClient, queue: &str) {
    client.publish(CHANNEL, "", queue, b"m").await;
    client.expect::<basic::Ack>(CHANNEL).await;
}

/// Gets the message of a queue so many times, and requeues it each time.
async fn fail(client: &mut RawClient, queue: &str, times: usize) {
    let get = basic::Get {
        queue: ShortStr::try_from(queue).expect("a short name"),
        ..Default::default()
    };
    let answers = [MethodId::BASIC_GET_OK, MethodId::BASIC_GET_EMPTY];
    let mut deliveries = 0;
    until(async || {
        client.send(CHANNEL, get.clone()).await;
        let is_answer = |method: &Method<'_>| answers.contains(&method.id());
        let answer = client.expect_where(CHANNEL, "an answer", is_answer).await;
        if let Ok(get_ok) = basic::GetOk::try_from(answer) {
            let reject = basic::Reject {
                delivery_tag: get_ok.delivery_tag,
                requeue: true,
                ..Default::default()
            };
            client.content_of(CHANNEL, get_ok).await;
            client.send(CHANNEL, reject).await;
            deliveries += 1;
        }
        deliveries == times
    })
    .await;
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition().await {
        assert!(Instant::now() < deadline, "the node does something else");
        sleep(Duration::from_millis(2)).await;
    }
}
