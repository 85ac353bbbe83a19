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
        before.only("answer:pattern-syntax", "now"),
        "PCRE2 (Erlang 28 and later) refuses it: error compiling pattern at offset 11: \
        invalid range in character class"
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

/// Each quorum queue has a route of its own, to the classic queues `dead`, `kept` or `second`.
fn routes() -> Value {
    let queue = |name: &str, queue_type: &str, mut arguments: Value| {
        arguments["x-queue-type"] = queue_type.into();
        json!({"vhost": "/", "name": name, "durable": true, "auto_delete": false, "arguments": arguments})
    };
    let exchange = |name: &str, kind: &str, arguments: Value| json!({"vhost": "/", "name": name, "type": kind, "arguments": arguments});
    let binding = |source: &str, key: &str, queue: &str| json!({"vhost": "/", "source": source, "routing_key": key, "destination": queue, "destination_type": "queue", "arguments": {}});
    let policy = |pattern: &str, key: &str| json!({"vhost": "/", "name": key, "pattern": pattern, "definition": {key: "spare"}});
    let to = |exchange: &str, key: &str| json!({"x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": key});

    let mut wait = to("", "jobs");
    wait["x-message-ttl"] = 1.into();
    let mut cycle = to("both", "");
    cycle["x-dead-letter-strategy"] = "at-least-once".into();
    cycle["x-overflow"] = "reject-publish".into();
    json!({
        "policies": [
            policy(r"^amq\.direct$", "alternate-exchange"),
            policy(r"^f\w+$", "dead-letter-exchange"),
        ],
        "exchanges": [
            exchange("failed", "topic", json!({})),
            exchange("to-default", "direct", json!({"alternate-exchange": ""})),
            exchange("spare", "fanout", json!({})),
            exchange("both", "fanout", json!({})),
        ],
        "queues": [
            queue("wait", "classic", wait),
            queue("jobs", "quorum", json!({"x-dead-letter-exchange": "failed"})),
            queue("orders", "quorum", json!({"x-dead-letter-exchange": "failed"})),
            queue("by-default", "quorum", to("to-default", "dead")),
            queue("by-policy", "quorum", to("amq.direct", "")),
            queue("cycle", "quorum", cycle),
            queue("fête", "quorum", json!({})),
            queue("dead", "classic", json!({})),
            queue("kept", "classic", json!({})),
            queue("second", "classic", json!({})),
        ],
        "bindings": [
            binding("amq.topic", "job", "jobs"),
            binding("failed", "job", "dead"),
            binding("amq.topic", "order.#", "orders"),
            binding("failed", "order.*", "dead"),
            binding("spare", "", "kept"),
            binding("both", "", "cycle"),
            binding("both", "", "second"),
        ],
    })
}

#[tokio::test]
async fn v4_3_drops_on_the_routes_that_fail_the_run_and_on_no_other() {
    let node = Node::builder(amqp_tests::Version::V4_3).start().await;
    let old = Broker::start().await.expect("a port");
    let old = claiming(&old, "3.13.7", "26.2.5").await;
    let brokers = format!("{old} --with {} --timeout-factor 5", node.uri());

    let checked = check(&brokers, &routes(), "messages:delivery-limit").await;
    let found = [
        "unroutable-dead-letters",
        "undecided-route",
        "undecided-policy",
    ]
    .map(|name| checked.queues(&format!("messages:{name}")));
    assert_eq!(
        found,
        [vec!["by-default", "jobs"], vec!["orders"], vec!["fête"]]
    );
    assert!(!checked.kinds().contains(&"messages:stuck-in-cycle"));

    assert_eq!(import(&node, &routes()).await, "ok");
    let mut client = connect(&node, "/").await;
    #[rustfmt::skip]
    let messages = [
        // The exchange, the key, the queue. The first four messages are dropped.
        ("", "wait", "jobs"), ("", "by-default", "by-default"), ("amq.topic", "order.a.b", "orders"),
        ("", "fête", "fête"),
        ("amq.topic", "job", "jobs"), ("", "by-policy", "by-policy"), ("", "cycle", "cycle"),
    ];
    for (exchange, key, queue) in messages {
        client.publish(CHANNEL, exchange, key, key.as_bytes()).await;
        client.expect::<basic::Ack>(CHANNEL).await;
        fail(&mut client, queue, 21).await;
        assert!(client.get(CHANNEL, queue).await.is_none(), "{queue}");
    }
    for (queue, key) in [("dead", "job"), ("kept", "by-policy"), ("second", "cycle")] {
        until(async || ready(&mut client, queue).await > 0).await;
        let message = client.get(CHANNEL, queue).await.expect(queue);
        assert_eq!(&message.body[..], key.as_bytes());
        assert_eq!(ready(&mut client, queue).await, 0, "{queue}");
    }
}

#[tokio::test]
async fn v4_3_refuses_permissions_and_leaves_a_stuck_consumer_its_messages() {
    let builder = Node::builder(amqp_tests::Version::V4_3).config("consumer_timeout = 1000");
    let node = builder.start().await;
    let old = Broker::start().await.expect("a port");
    let old = claiming(&old, "3.13.7", "26.2.5").await;
    let brokers = format!("{old} --with {} --timeout-factor 5", node.uri());

    for list in ["permissions", "topic_permissions"] {
        for pattern in [r"^[\w-.]+$", &"a".repeat(4097)] {
            let refused = json!({
                list: [{"vhost": "/", "user": "guest", "exchange": "amq.topic", "configure": "", "write": "", "read": pattern}],
                "queues": [{"vhost": "/", "name": "q", "arguments": {"x-queue-type": "classic"}}],
            });
            let checked = check(&brokers, &refused, "").await;
            assert!(checked.kinds().contains(&"answer:permission-pattern"));
            assert_eq!(checked.queues("queues:consumer-timeout"), ["q"]);
            let refusal = import(&node, &refused).await;
            assert!(refusal.contains("invalid_regexp"), "{refusal}");
        }
    }

    assert_eq!(import(&node, &routes()).await, "ok");
    let mut stuck = Vec::new();
    for queue in ["dead", "jobs"] {
        let mut client = connect(&node, "/").await;
        publish(&mut client, queue).await;
        let consume = basic::Consume {
            queue: ShortStr::from_static(queue),
            ..Default::default()
        };
        client.send(CHANNEL, consume).await;
        client.expect::<basic::ConsumeOk>(CHANNEL).await;
        client.expect::<basic::Deliver>(CHANNEL).await;
        stuck.push(client);
    }
    // The quorum queue frees its message, although the classic queue has waited for longer.
    let mut client = connect(&node, "/").await;
    until(async || ready(&mut client, "jobs").await == 1).await;
    assert_eq!(ready(&mut client, "dead").await, 0);
}

#[tokio::test]
async fn v4_3_drops_from_a_new_queue_which_the_accept_file_of_a_sound_export_does_not_cover() {
    let node = Node::builder(amqp_tests::Version::V4_3).start().await;
    let options = format!("{} --to quorum --timeout-factor 5", node.uri());
    let mut definitions = json!({
        "policies": [{"name": "p", "pattern": "^dead$", "definition": {"delivery-limit": -1}}],
        "queues": [
            {"name": "jobs", "arguments": {"x-dead-letter-exchange": "amq.topic"}},
            {"name": "dead"},
        ],
        "bindings": [
            {"source": "amq.direct", "routing_key": "job.new", "destination": "jobs", "destination_type": "queue"},
            {"source": "amq.topic", "routing_key": "job.#", "destination": "dead", "destination_type": "queue"},
        ],
    });
    let accepted = "messages:delivery-limit\nanswer\norder\nheader\ndelivery\ncount\nreply-code";

    let sound = check(&options, &definitions, accepted).await;
    assert_eq!(sound.status, 0, "{}", sound.text);
    assert!(sound.text.contains("accepted: messages:delivery-limit\n"));

    let queues = definitions["queues"].as_array_mut().expect("a list");
    queues.push(json!({"name": "new"}));
    let lossy = check(&options, &definitions, accepted).await;
    let drop = "messages:delivery-limit-drop";
    assert_eq!((lossy.status, lossy.kinds()), (1, vec![drop]));
    assert_eq!(lossy.only(drop, "queues"), &json!(["new"]));
    assert_eq!(lossy.only(drop, "now"), "dropped after 21 deliveries");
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

async fn ready(client: &mut RawClient, queue: &'static str) -> u32 {
    let declare = queue::Declare {
        queue: ShortStr::from_static(queue),
        passive: true,
        ..Default::default()
    };
    client.send(CHANNEL, declare).await;
    let declared = client.expect::<queue::DeclareOk>(CHANNEL).await;
    declared.message_count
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
