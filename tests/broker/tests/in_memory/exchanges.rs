//! The exchange types of RabbitMQ 4 that send each message to one queue. The texts are those of RabbitMQ.

use amqp_broker::{Broker, Version};
use amqp_client::{
    Binding, ConfirmChannel, Error, ExchangeDeclare, Message, Outcome, QueueDeclare, QueueType,
};

use crate::client::*;

/// A broker with the exchange "one" of this type.
async fn start(version: Version, kind: &str) -> Result<(Broker, ConfirmChannel), Error> {
    let broker = Broker::builder().version(version).start().await.unwrap();
    let channel = publisher(&broker).await;
    channel
        .exchange_declare(ExchangeDeclare::new("one", kind))
        .await?;
    Ok((broker, channel))
}

async fn bind_two_queues(broker: &Broker, channel: &ConfirmChannel) {
    for name in ["a", "b"] {
        assert!(broker.queue(name).declare());
        channel.bind(Binding::queue(name).to("one")).await.unwrap();
    }
}

async fn send(channel: &ConfirmChannel, key: &str, message: Message) -> Outcome {
    let confirm = channel.publish("one", key, message.mandatory()).await;
    confirm.unwrap().await
}

#[tokio::test]
async fn local_random_gives_each_message_to_one_queue_that_is_up() {
    for version in [Version::V4_0, Version::V4_3] {
        let (broker, channel) = start(version, "x-local-random").await.unwrap();
        let outcome = send(&channel, "any", Message::new("tea")).await;
        assert!(matches!(outcome, Outcome::Returned { .. }));
        bind_two_queues(&broker, &channel).await;
        let send_64 = async || {
            for _ in 0..64 {
                let copies: amqp_broker::codec::Array<'_> = ["x", "y"].into_iter().collect();
                let outcome = send(&channel, "any", Message::new("tea").header("CC", copies)).await;
                assert!(matches!(outcome, Outcome::Acked));
            }
            ["a", "b"].map(|name| broker.queue(name).ready())
        };
        let [a, b] = send_64().await;
        assert!(a > 0 && b > 0 && a + b == 64, "{a} and {b}");
        broker.queue("a").make_unavailable();
        assert_eq!(send_64().await[1], b + 64);
    }
}

#[tokio::test]
async fn local_random_binds_only_classic_queues_without_a_key() {
    let (broker, channel) = start(Version::V4_3, "x-local-random").await.unwrap();
    let quorum = QueueDeclare::new("quorum")
        .durable()
        .queue_type(QueueType::Quorum);
    channel.queue_declare(quorum).await.unwrap();
    let connection = connect(&broker, "binder").await;
    for (binding, text) in [
        (
            Binding::queue("quorum").to("one").key("k"),
            "Non empty binding 'k' key not permitted",
        ),
        (
            Binding::queue("quorum").to("one"),
            "Queue type rabbit_quorum_queue not valid for this exchange type",
        ),
        (
            Binding::exchange("amq.fanout").to("one"),
            "Destination not found",
        ),
    ] {
        let channel = connection.open_channel().await.unwrap();
        let error = format!("{:#}", channel.bind(binding).await.unwrap_err());
        assert!(
            error.contains(&format!("406 PRECONDITION_FAILED - {text}")),
            "{error}"
        );
    }
    let direct = channel.exchange_declare(ExchangeDeclare::new("one", "direct"));
    let error = format!("{:#}", direct.await.unwrap_err());
    assert!(error.contains("current is ''x-local-random''"), "{error}");
}

#[tokio::test]
async fn modulus_hash_gives_each_key_to_one_queue() {
    let (broker, channel) = start(Version::V4_3, "x-modulus-hash").await.unwrap();
    bind_two_queues(&broker, &channel).await;
    for key in (0..32).chain(0..32).map(|it| it.to_string()) {
        let outcome = send(&channel, &key, Message::new(key.clone())).await;
        assert!(matches!(outcome, Outcome::Acked));
    }
    let [a, b] = ["a", "b"].map(|name| bodies(&broker, name));
    assert!(!a.is_empty() && !b.is_empty() && a.len() + b.len() == 64);
    assert!(a.iter().all(|key| !b.contains(key)));
}

#[tokio::test]
async fn other_versions_lack_these_types() {
    for (version, kind) in [
        (Version::V4_0, "x-modulus-hash"),
        (Version::LavinMq, "x-local-random"),
    ] {
        let error = format!("{:#}", start(version, kind).await.unwrap_err());
        assert!(error.contains("unknown exchange type"), "{error}");
    }
}

#[tokio::test]
async fn a_timestamp_in_a_header_counts_in_milliseconds() {
    use amqp_broker::codec::Value::{I64, Timestamp, Void};

    for version in [Version::V4_0, Version::V4_3] {
        for (bound, header, is_routed) in [
            (Timestamp(5), Timestamp(5), false),
            (Timestamp(0), Timestamp(0), true),
            (Timestamp(5000), Timestamp(5), true),
            (I64(5000), Timestamp(5), true),
            (Timestamp(5), I64(5), true),
            (Timestamp(u64::MAX), Timestamp(u64::MAX), false),
            (Void, Timestamp(u64::MAX), true),
        ] {
            let case = format!("{version}: {bound:?} and {header:?}");
            let (_broker, channel) = start(version, "headers").await.unwrap();
            let binding = Binding::queue("orders").to("one").argument("at", bound);
            channel.bind(binding).await.unwrap();
            let outcome = send(&channel, "", Message::new("tea").header("at", header)).await;
            assert_eq!(matches!(outcome, Outcome::Acked), is_routed, "{case}");
        }
    }
}

#[tokio::test]
async fn a_topic_binding_of_4_3_has_at_most_two_hashes() {
    let text = "Topic binding key '#.a.#.#' uses 3 '#' wildcards, at most 2 are allowed";
    for (version, kind, key, is_refused) in [
        (Version::V4_3, "topic", "#.a.#.#", true),
        (Version::V4_3, "topic", "#.#.a#", false),
        (Version::V4_3, "direct", "#.a.#.#", false),
        (Version::V4_0, "topic", "#.a.#.#", false),
    ] {
        let (_broker, channel) = start(version, kind).await.unwrap();
        let bound = channel
            .bind(Binding::queue("orders").to("one").key(key))
            .await;
        let has_text = bound.err().map(|error| format!("{error:#}").contains(text));
        assert_eq!(
            has_text,
            is_refused.then_some(true),
            "{version} {kind} {key}"
        );
    }
}

/// The results are those of RabbitMQ 4.0.5, 4.3.6 and 4.4.2.
#[tokio::test]
async fn bindings_differ_by_the_types_of_their_arguments() {
    use amqp_broker::codec::{Table, Value, table};

    let group = |value: Value<'static>| table! { "group" => value };
    let forward = table! { "a" => 1, "b" => 2 };
    let backward = table! { "b" => 2, "a" => 1 };
    let cases = [
        (group(Value::I32(1)), group(Value::I32(1)), false),
        (group(Value::I32(1)), group(Value::I64(1)), true),
        (group(Value::I8(1)), group(Value::U8(1)), true),
        (forward.clone(), backward.clone(), false),
        (group(forward.into()), group(backward.into()), true),
    ];
    let binding = |arguments: &Table<'static>| {
        let plain = Binding::queue("orders").to("one");
        arguments.iter().fold(plain, |binding, (key, value)| {
            binding.argument(&key.to_string(), value.into_owned())
        })
    };
    for version in [Version::V4_0, Version::V4_3, Version::V4_4] {
        for (first, second, are_two) in &cases {
            let (_broker, channel) = start(version, "direct").await.unwrap();
            channel.bind(binding(first)).await.unwrap();
            channel.bind(binding(second)).await.unwrap();
            channel.unbind(binding(second)).await.unwrap();

            let outcome = send(&channel, "", Message::new("tea")).await;
            assert_eq!(
                matches!(outcome, Outcome::Acked),
                *are_two,
                "{version} {first:?} {second:?}"
            );
        }
    }
}
