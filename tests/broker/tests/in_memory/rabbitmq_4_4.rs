//! What queues and messages do differently since RabbitMQ 4.4. The texts are those of 4.4.2.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use amqp_broker::codec::{Table, Value, basic, queue, server, short, table};
use amqp_broker::{Broker, Queue, Refusal, Version};
use amqp_client::{Consume, StreamOffset};
use tokio::time::sleep;

use crate::client::*;

const MINUTE: Duration = Duration::from_mins(1);

async fn start(version: Version) -> Broker {
    Broker::builder().version(version).start().await.unwrap()
}

fn declare(
    broker: &Broker,
    name: &str,
    kind: &'static str,
    mut arguments: Table<'_>,
) -> Result<Queue, Refusal> {
    arguments.insert("x-queue-type", kind).unwrap();
    let queue = broker.queue(name);
    queue.declare_with(queue::Declare {
        durable: true,
        arguments,
        ..Default::default()
    })?;
    Ok(queue)
}

fn put(queue: &Queue, body: &'static str, headers: Table<'_>) -> bool {
    let mut properties = basic::Properties::EMPTY;
    properties.headers = Some(headers.into());
    let message = server::Message::new(&short!(""), &short!(""), &properties, body.into());
    queue.put_message(message)
}

/// The milliseconds from 1970 until so many minutes from now.
fn in_minutes(minutes: u32) -> i64 {
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap() + MINUTE * minutes;
    time.as_millis().try_into().unwrap()
}

fn due_in(minutes: u32) -> Table<'static> {
    table! { "x-opt-delivery-time" => in_minutes(minutes) }
}

#[tokio::test(start_paused = true)]
async fn a_quorum_queue_holds_a_message_until_its_delivery_time() {
    let due = in_minutes(10);
    let seconds = due.cast_unsigned() / 1000;
    // How many messages are ready after 9 and after 11 minutes.
    for (version, kind, time, expected) in [
        (Version::V4_4, "quorum", Value::I64(due), [0, 1]),
        (Version::V4_4, "quorum", Value::Timestamp(seconds), [0, 1]),
        (Version::V4_4, "quorum", Value::I64(i64::MAX), [0, 0]),
        (Version::V4_4, "quorum", Value::Timestamp(u64::MAX), [0, 0]),
        (Version::V4_4, "quorum", Value::I64(due / 1000), [1, 1]),
        (Version::V4_4, "quorum", Value::I64(-1), [1, 1]),
        (Version::V4_4, "quorum", Value::F64(due as f64), [1, 1]),
        (
            Version::V4_4,
            "quorum",
            Value::from(due.to_string()),
            [1, 1],
        ),
        (Version::V4_4, "classic", Value::I64(due), [1, 1]),
        (Version::V4_3, "quorum", Value::I64(due), [1, 1]),
    ] {
        let broker = start(version).await;
        let queue = declare(&broker, "orders", kind, table! {}).unwrap();
        assert!(put(
            &queue,
            "tea",
            table! { "x-opt-delivery-time" => time.clone() }
        ));

        sleep(9 * MINUTE).await;
        let early = queue.ready();
        sleep(2 * MINUTE).await;
        assert_eq!(
            [early, queue.ready()],
            expected,
            "{version} {kind} {time:?}"
        );
    }
}

fn dead_letters_and(key: &'static str, value: i64) -> Table<'static> {
    let mut arguments =
        table! { "x-dead-letter-exchange" => "", "x-dead-letter-routing-key" => "dead" };
    arguments.insert(key, value).unwrap();
    arguments
}

#[tokio::test(start_paused = true)]
async fn drop_head_takes_ready_messages_and_then_the_one_that_is_due_first() {
    let broker = start(Version::V4_4).await;
    declare(&broker, "dead", "classic", table! {}).unwrap();
    let queue = declare(
        &broker,
        "orders",
        "quorum",
        dead_letters_and("x-max-length", 2),
    )
    .unwrap();
    for (body, minutes) in [("late", 30), ("soon", 10), ("ready", 0), ("next", 20)] {
        assert!(put(&queue, body, due_in(minutes)));
    }

    assert_eq!(bodies(&broker, "dead"), ["ready", "soon"]);
    sleep(31 * MINUTE).await;
    assert_eq!(bodies(&broker, "orders"), ["next", "late"]);
}

#[tokio::test(start_paused = true)]
async fn the_time_to_live_runs_while_a_message_is_held_and_a_dead_letter_is_held_too() {
    for (kind, other) in [("quorum", "classic"), ("classic", "quorum")] {
        let broker = start(Version::V4_4).await;
        let dead = declare(&broker, "dead", other, table! {}).unwrap();
        let arguments = dead_letters_and("x-message-ttl", 5 * 60_000);
        let queue = declare(&broker, "orders", kind, arguments).unwrap();
        assert!(put(&queue, "tea", due_in(10)));

        sleep(9 * MINUTE).await;
        assert_eq!((queue.ready(), dead.ready()), (0, 0), "{kind}");
        sleep(2 * MINUTE).await;
        assert_eq!((queue.ready(), dead.ready()), (0, 1), "{kind}");
    }
}

#[tokio::test]
async fn a_stream_begins_at_its_initial_offset() {
    const MAX: i64 = (1 << 62) - 1;
    for (version, initial, expected) in [
        (Version::V4_4, 1000, 1000),
        (Version::V4_4, MAX, MAX),
        (Version::V4_3, 1000, 0),
    ] {
        let broker = start(version).await;
        let arguments = table! { "x-stream-initial-offset" => initial };
        assert!(
            declare(&broker, "events", "stream", arguments)
                .unwrap()
                .put("tea")
        );

        let channel = connect(&broker, "reader")
            .await
            .open_channel()
            .await
            .unwrap();
        let consume = Consume::new("events")
            .prefetch(1)
            .stream_offset(StreamOffset::First);
        let delivery = next(&mut channel.consume(consume).await.unwrap()).await;
        assert_eq!(
            delivery.header("x-stream-offset"),
            Some(Value::I64(expected))
        );
    }
}

#[tokio::test]
async fn arguments_that_only_4_4_refuses() {
    const OFFSET: &str = "x-stream-initial-offset";
    const TAG: &str = "x-member-placement-tag";
    #[rustfmt::skip]
    let cases = [
        ("stream", OFFSET, Value::I64(1 << 62), Some("Exceeded max value for x-stream-initial-offset")),
        ("stream", OFFSET, Value::I64(-1), Some("{value_negative,-1}")),
        ("classic", OFFSET, Value::I64(0), Some("of queue type rabbit_classic_queue")),
        ("quorum", TAG, Value::from("zone"), None),
        ("quorum", TAG, Value::from(""), Some("invalid_member_placement_tag_arg")),
        ("quorum", TAG, Value::I64(1), Some("{unacceptable_type,long}")),
        ("classic", TAG, Value::from("zone"), Some("of queue type rabbit_classic_queue")),
    ];
    for (kind, key, value, reason) in cases {
        let mut arguments = table! {};
        arguments.insert(key, value).unwrap();
        declare(&start(Version::V4_3).await, "q", kind, arguments.clone()).unwrap();

        let refusal = declare(&start(Version::V4_4).await, "q", kind, arguments).err();
        let fits = refusal
            .as_ref()
            .map(|refusal| reason.is_some_and(|reason| refusal.text.ends_with(reason)));
        assert_eq!(fits, reason.map(|_| true), "{kind} {key}: {refusal:?}");
    }
}
