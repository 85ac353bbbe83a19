//! A prefetch that all consumers of a channel share, as RabbitMQ 4.0.5 keeps it.

use amqp_broker::{Broker, DeprecatedFeature, Version};
use amqp_client::{Channel, Connection, Consume, Message};

use crate::client::{connect, next};

/// A channel with a shared prefetch of 1, and the queues "a", "b" and "c" with 30 messages each.
async fn start(version: Version) -> (Broker, Connection, Channel) {
    let builder = Broker::builder().permit_deprecated(DeprecatedFeature::GlobalQos);
    let broker = builder.version(version).start().await.unwrap();
    for queue in ["a", "b", "c"].map(|name| broker.queue(name)) {
        assert!(queue.declare() && (0..30).all(|_| queue.put("tea")));
    }
    let connection = connect(&broker, "consumer").await;
    let channel = connection.open_channel().await.unwrap();
    channel.shared_prefetch(1).await.unwrap();
    (broker, connection, channel)
}

#[tokio::test]
async fn queues_take_turns() {
    for (version, own_prefetch) in [
        (Version::V4_0, 100),
        (Version::V4_3, 100),
        (Version::V4_0, 1),
    ] {
        let (_broker, _connection, channel) = start(version).await;
        let consume = |queue| channel.consume(Consume::new(queue).prefetch(own_prefetch));
        let mut a = consume("a").await.unwrap();
        let mut b = consume("b").await.unwrap();
        let mut c = consume("c").await.unwrap();

        let mut counts = [0; 3];
        for _ in 0..30 {
            let (index, delivery) = tokio::select! {
                delivery = next(&mut a) => (0, delivery),
                delivery = next(&mut b) => (1, delivery),
                delivery = next(&mut c) => (2, delivery),
            };
            counts[index] += 1;
            delivery.ack().unwrap();
        }
        assert_eq!(counts, [10; 3], "{version} {own_prefetch}");
    }
}

#[tokio::test]
async fn the_priority_of_a_consumer_goes_before_its_turn() {
    let (_broker, _connection, channel) = start(Version::V4_0).await;
    let mut high = channel
        .consume(Consume::new("a").priority(1))
        .await
        .unwrap();
    let _low = channel.consume(Consume::new("a")).await.unwrap();
    let mut other = channel.consume(Consume::new("b")).await.unwrap();

    // The first delivery came before the others waited. After it, the queues alternate.
    next(&mut high).await.ack().unwrap();
    for _ in 0..15 {
        next(&mut high).await.ack().unwrap();
        next(&mut other).await.ack().unwrap();
    }
}

#[tokio::test]
async fn a_consumer_without_acks_waits_but_a_direct_reply_does_not() {
    for version in [Version::V4_0, Version::V4_3] {
        let (broker, _connection, channel) = start(version).await;
        let mut with_acks = channel.consume(Consume::new("a")).await.unwrap();
        let held = next(&mut with_acks).await;
        let mut without_acks = channel.consume(Consume::new("b").no_ack()).await.unwrap();
        assert_eq!(broker.queue("b").ready(), 30, "{version}");

        let address = "amq.rabbitmq.reply-to";
        let mut replies = channel
            .consume(Consume::new(address).no_ack())
            .await
            .unwrap();
        assert!(broker.queue("requests").declare());
        let request = Message::new("tea").reply_to(address);
        channel.publish("", "requests", request).await.unwrap();
        let requests = broker.queue("requests").wait_for(1).await.unwrap();
        let key = requests[0].properties().reply_to.unwrap().to_string();
        channel.publish("", key, Message::new("yes")).await.unwrap();
        assert_eq!(next(&mut replies).await.body(), b"yes");

        held.ack().unwrap();
        assert_eq!(next(&mut without_acks).await.body(), b"tea");
    }
}
