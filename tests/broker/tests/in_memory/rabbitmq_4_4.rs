//! What queues and messages do differently since RabbitMQ 4.4. The texts are those of 4.4.2.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use amqp_broker::codec::{Array, Decimal, Table, Value, basic, queue, server, short, table};
use amqp_broker::{Broker, Queue, Refusal, Version};
use amqp_client::{Binding, Consume, Message, Outcome, QueueDeclare, StreamOffset};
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

/// The oldest message of the stream `events`.
async fn first_event(broker: &Broker) -> amqp_client::Delivery {
    let connection = connect(broker, "reader").await;
    let channel = connection.open_channel().await.unwrap();
    let consume = Consume::new("events")
        .prefetch(1)
        .stream_offset(StreamOffset::First);
    next(&mut channel.consume(consume).await.unwrap()).await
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

        let delivery = first_event(&broker).await;
        assert_eq!(
            delivery.header("x-stream-offset"),
            Some(Value::I64(expected))
        );
    }
}

#[tokio::test]
async fn arguments_that_only_4_4_refuses() {
    const OFFSET: &str = "x-stream-initial-offset";
    const SEGMENT: &str = "x-stream-max-segment-size-bytes";
    const TAG: &str = "x-member-placement-tag";
    #[rustfmt::skip]
    let cases = [
        ("stream", OFFSET, Value::I64(1 << 62), Some("Exceeded max value for x-stream-initial-offset")),
        ("stream", OFFSET, Value::I64(-1), Some("{value_negative,-1}")),
        ("classic", OFFSET, Value::I64(0), Some("of queue type rabbit_classic_queue")),
        ("stream", SEGMENT, Value::I64(4095), Some("is below the minimum of 4096")),
        ("stream", SEGMENT, Value::I64(4096), None),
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

#[tokio::test]
async fn a_stream_drops_decimals_at_any_depth() {
    let price = || Value::Decimal(Decimal { scale: 1, value: 5 });
    let list = |items: &[Value<'static>]| Array::from_iter(items.iter().cloned());
    let headers = table! {
        "price" => price(),
        "x-list" => list(&[price(), Value::I32(1), list(&[price()]).into()]),
        "x-table" => table! { "price" => price(), "count" => 1 },
    };
    let expected = table! {
        "x-list" => list(&[Value::I32(1), list(&[]).into()]),
        "x-table" => table! { "count" => 1 },
        "x-stream-offset" => 0,
    };
    let broker = start(Version::V4_4).await;
    let stream = declare(&broker, "events", "stream", table! {}).unwrap();
    assert!(put(&stream, "tea", headers));

    let delivery = first_event(&broker).await;
    let headers = delivery.headers().unwrap();
    assert!(headers.eq_as_map(&expected), "{headers:?}");
}

#[tokio::test]
async fn cc_and_bcc_have_at_most_64_entries() {
    for (version, name, count, is_refused) in [
        (Version::V4_4, "CC", 64, false),
        (Version::V4_4, "CC", 65, true),
        (Version::V4_4, "BCC", 65, true),
        (Version::V4_3, "CC", 65, false),
    ] {
        let broker = start(version).await;
        let channel = publisher(&broker).await;
        let message =
            Message::new("tea").header(name, Array::from_iter((0..count).map(Value::I32)));
        let outcome = channel.publish("", "orders", message).await.unwrap().await;

        let text = format!("header '{name}' has 65 entries, the limit is 64");
        let has_text = outcome
            .into_result()
            .err()
            .map(|error| format!("{error:#}").contains(&text));
        assert_eq!(
            has_text,
            is_refused.then_some(true),
            "{version} {name} {count}"
        );
    }
}

#[tokio::test]
async fn a_message_reaches_at_most_two_reply_addresses() {
    const REPLY_TO: &str = "amq.rabbitmq.reply-to";
    for (version, expected) in [(Version::V4_3, 3), (Version::V4_4, 2)] {
        let broker = start(version).await;
        let mut requesters = Vec::new();
        for _ in 0..3 {
            let channel = publisher(&broker).await;
            let replies = channel
                .consume(Consume::new(REPLY_TO).no_ack())
                .await
                .unwrap();
            let request = channel
                .publish("", "orders", Message::new("tea").reply_to(REPLY_TO))
                .await;
            assert!(matches!(request.unwrap().await, Outcome::Acked));
            requesters.push((channel, replies));
        }
        let requests = broker.queue("orders").messages();
        let address =
            |request: &server::Message| request.properties().reply_to.unwrap().to_string();
        let addresses = Vec::from_iter(requests.iter().map(address));

        // A second reply to each address shows that the first will not come any more.
        let server = publisher(&broker).await;
        let to_all = Message::new("all")
            .header("CC", Array::from_iter(addresses.iter().map(String::as_str)));
        let confirm = server.publish("", "", to_all).await.unwrap();
        assert!(matches!(confirm.await, Outcome::Acked));
        let mut reached = 0;
        for (address, (_, replies)) in addresses.iter().zip(&mut requesters) {
            let confirm = server
                .publish("", address, Message::new("one"))
                .await
                .unwrap();
            assert!(matches!(confirm.await, Outcome::Acked));
            reached += usize::from(next(replies).await.body() == b"all");
        }
        assert_eq!(reached, expected, "{version}");
    }
}

#[tokio::test]
async fn a_server_named_queue_takes_a_prefix() {
    let longest = "p".repeat(64);
    let too_long = "p".repeat(65);
    for (version, name, prefix, expected) in [
        (Version::V4_4, "", "bill\ning", Ok("billing-")),
        (Version::V4_4, "", &longest, Ok(&*longest)),
        (Version::V4_4, "", "", Ok("amq.gen-")),
        (
            Version::V4_4,
            "",
            &too_long,
            Err("p' exceeds the 64-byte limit"),
        ),
        (Version::V4_4, "named", &too_long, Ok("named")),
        (Version::V4_3, "", "billing", Ok("amq.gen-")),
    ] {
        let broker = start(version).await;
        let declare = QueueDeclare::new(name)
            .exclusive()
            .argument("x-name-prefix", prefix.to_owned());
        match (
            publisher(&broker).await.queue_declare(declare).await,
            expected,
        ) {
            (Ok(queue), Ok(start)) if queue.name.to_string().starts_with(start) => {}
            (Err(error), Err(text)) if format!("{error:#}").contains(text) => {}
            (declared, _) => panic!("{version} {prefix:?}: {declared:?}"),
        }
    }
}

#[tokio::test]
async fn the_refusal_of_a_wrong_x_match_cuts_a_long_value() {
    for (version, letter, count, shown, end) in [
        (Version::V4_4, "a", 36, 36, "\">>"),
        (Version::V4_4, "a", 37, 36, "\"...>>"),
        (Version::V4_4, "é", 40, 36, "\"/utf8...>>"),
        (Version::V4_3, "a", 37, 37, "\">>"),
    ] {
        let broker = start(version).await;
        let binding = Binding::queue("orders")
            .to("amq.match")
            .argument("x-match", letter.repeat(count));
        let error = publisher(&broker).await.bind(binding).await.unwrap_err();

        let text = format!("value <<\"{}{end}; expected", letter.repeat(shown));
        assert!(format!("{error:#}").contains(&text), "{error:#}");
    }
}

#[tokio::test]
async fn the_refusal_of_a_wrong_x_match_cuts_a_text_in_a_list_sooner() {
    let broker = start(Version::V4_4).await;
    let items = amqp_codec::Array::from_iter([amqp_codec::Value::I32(1), "a".repeat(21).into()]);
    let binding = Binding::queue("orders").to("amq.match");
    let binding = binding.argument("x-match", items);
    let error = publisher(&broker).await.bind(binding).await.unwrap_err();

    let text = format!("{{longstr,<<\"{}\"...>>}}]", "a".repeat(20));
    assert!(format!("{error:#}").contains(&text), "{error:#}");
}
