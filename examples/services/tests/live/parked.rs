//! `parked --drop` deletes the messages with one id, and no other.

use amqp_broker::Permissions;
use amqp_client::codec::{ShortStr, queue, server};
use amqp_client::prelude::*;
use amqp_test_support::wait::{soon, until};
use amqp_tests::Version;
use tokio::process::Command;

use crate::start_node;

const DEAD: &str = "jobs.dead";
const DELIVERY_LIMIT: u32 = 2;

#[tokio::test]
async fn v3_10() {
    drops_no_other_message(&start_node(Version::V3_10).await.uri()).await;
}

#[tokio::test]
async fn v4_3() {
    drops_no_other_message(&start_node(Version::V4_3).await.uri()).await;
}

/// Returns the last line of the output, or the error.
async fn parked(url: &str, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_parked"));
    command.env("AMQP_URL", url).arg("jobs").args(arguments);
    let output = soon("parked", command.kill_on_drop(true).output()).await;
    let output = output.unwrap();
    let last_line = |text| String::from_utf8_lossy(text).lines().last().map(From::from);
    match output.status.success() {
        true => Ok(last_line(&output.stdout).unwrap()),
        false => Err(last_line(&output.stderr).unwrap()),
    }
}

async fn drops_no_other_message(url: &str) {
    let client = Client::connect(url).await.unwrap();
    let quorum = |name| {
        QueueDeclare::new(name)
            .durable()
            .queue_type(QueueType::Quorum)
    };
    let dead = quorum(DEAD).delivery_limit(DELIVERY_LIMIT);
    let topology = Topology::new().queue(quorum("jobs")).queue(dead);
    client.declare(topology).await.unwrap();
    let publisher = client.publisher();
    let put = |id| publisher.publish("", DEAD, Message::new("tea").message_id(id));
    let wait_for = async |length| {
        let has_length = async || client.queue_length(DEAD).await.unwrap() == length;
        until(&format!("{length} messages"), has_length).await;
    };

    // One more failed delivery would be the end of this message.
    put("worn").await.unwrap();
    for _ in 0..DELIVERY_LIMIT {
        client.get(DEAD).await.unwrap().unwrap().requeue_as_failed();
        client.flush().await.unwrap();
        wait_for(1).await;
    }
    put("fresh").await.unwrap();

    for _ in 0..=2 * DELIVERY_LIMIT {
        put("bad").await.unwrap();
        put("bad").await.unwrap();
        let dropped = parked(url, &["--from", DEAD, "--drop", "bad"]).await;
        assert_eq!(dropped.unwrap(), "2 dropped");
        wait_for(2).await;
    }

    let mut left = Vec::new();
    while let Some(message) = client.get(DEAD).await.unwrap() {
        left.push(message.message_id().unwrap().to_string());
        message.ack();
    }
    left.sort();
    assert_eq!(left, ["fresh", "worn"]);
}

#[tokio::test]
async fn a_user_who_may_only_list_drops_a_message_that_cannot_be_copied() {
    let may_list = Permissions::new("^$", r"^amq\.default$", r"^jobs\.parked$").unwrap();
    let broker = amqp_broker::Broker::builder()
        .config(server::Config::default().message_max(10_000))
        .user("guest", "guest")
        .user("operator", "secret")
        .permissions("operator", "/", may_list);
    let broker = broker.start().await.unwrap();
    let url = format!("amqp://operator:secret@{}", broker.address());
    broker.queue("jobs").declare();
    let queue = broker.queue("jobs.parked");
    let declare = queue::Declare {
        durable: true,
        arguments: table! { "x-queue-type" => "quorum" },
        ..Default::default()
    };
    queue.declare_with(declare).unwrap();

    // The last is also above the default limit of the client.
    for (id, size) in [("small", 1), ("large", 20_000), ("huge", 129 << 20)] {
        let message = Message::new(vec![0; size]).message_id(id);
        let empty = ShortStr::EMPTY;
        let body = message.body().clone();
        let stored = server::Message::new(&empty, &empty, &message.properties(), body);
        assert!(queue.put_message(stored));
        if id == "large" {
            // The first listing gives each message a count, so the next needs copies.
            assert_eq!(parked(&url, &[]).await.unwrap(), "2 in jobs.parked");
            let error = parked(&url, &[]).await.unwrap_err();
            assert!(error.contains("cannot be copied"), "{error}");
        }
    }

    assert_eq!(
        parked(&url, &["--drop", "huge"]).await.unwrap(),
        "1 dropped"
    );
    assert_eq!(
        parked(&url, &["--drop", "large"]).await.unwrap(),
        "1 dropped"
    );
    let error = parked(&url, &["--drop", "large"]).await.unwrap_err();
    assert_eq!(error, r#"jobs.parked has no message "large""#);
    let error = parked(&url, &["--drop"]).await.unwrap_err();
    assert!(error.starts_with("usage"), "{error}");
    let left = Vec::from_iter(queue.messages().iter().map(|message| message.body().len()));
    assert_eq!(left, [1]);
}
