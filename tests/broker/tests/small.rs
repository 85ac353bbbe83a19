//! A client works with the small broker among the examples.

#![allow(clippy::unwrap_used, reason = "tests")]

#[path = "../examples/small.rs"]
#[allow(dead_code, reason = "the test does not use its main")]
mod small;

use std::time::Duration;

use amqp_client::{Connection, Consume, Message, Outcome, QueueDeclare};
use tokio::net::TcpListener;

#[tokio::test]
async fn a_client_publishes_and_consumes() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("amqp://{}", listener.local_addr().unwrap());
    tokio::spawn(small::listen(listener));
    tokio::time::timeout(Duration::from_secs(60), work(&url))
        .await
        .unwrap();
}

#[tokio::test]
async fn queues_take_turns_at_a_shared_prefetch() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("amqp://{}", listener.local_addr().unwrap());
    tokio::spawn(small::listen(listener));
    let connection = Connection::open(url).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    channel.shared_prefetch(1).await.unwrap();
    let consumer_of = async |queue: &'static str| {
        channel
            .queue_declare(QueueDeclare::new(queue))
            .await
            .unwrap();
        for _ in 0..4 {
            channel
                .publish("", queue, Message::new(queue))
                .await
                .unwrap();
        }
        channel.consume(Consume::new(queue)).await.unwrap()
    };
    let mut a = consumer_of("a").await;
    let mut b = consumer_of("b").await;

    let mut bodies = Vec::new();
    for _ in 0..4 {
        let next = tokio::select! { next = a.next() => next, next = b.next() => next };
        let delivery = next.unwrap().unwrap();
        bodies.extend_from_slice(delivery.body());
        delivery.ack().unwrap();
    }
    assert_eq!(bodies, b"abab");
}

async fn work(url: &str) {
    let connection = Connection::open(url).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let channel = channel.confirm_select().await.unwrap();
    channel
        .queue_declare(QueueDeclare::new("work"))
        .await
        .unwrap();
    for (queue, returned) in [("work", false), ("nowhere", true)] {
        let message = Message::new("one").mandatory();
        let outcome = channel.publish("", queue, message).await.unwrap().await;
        assert_eq!(
            matches!(outcome, Outcome::Returned(_)),
            returned,
            "{outcome:?}"
        );
        assert_eq!(outcome.is_acked(), !returned, "{outcome:?}");
    }
    let declared = channel.queue_declare(QueueDeclare::new("work")).await;
    assert_eq!(declared.unwrap().message_count, 1);
    let mut consumer = channel.consume(Consume::new("work")).await.unwrap();
    for redelivered in [false, true] {
        let delivery = consumer.next().await.unwrap().unwrap();
        assert_eq!(delivery.body(), b"one");
        assert_eq!(delivery.redelivered(), redelivered);
        match redelivered {
            false => delivery.requeue().unwrap(),
            true => delivery.ack().unwrap(),
        }
    }
    connection.close().await.unwrap();

    // It has no transactions, and must not pretend to.
    let connection = Connection::open(url).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    assert!(channel.tx_select().await.is_err());
}
