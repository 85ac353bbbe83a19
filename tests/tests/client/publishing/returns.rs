//! Returns and body frames of LavinMQ and RobustMQ.

use std::time::Duration;

use amqp_broker::{Broker, Version};
use amqp_client::client::FailureReason;
use amqp_client::{Binding, ConnectOptions, ExchangeDeclare, Message, QueueDeclare, Topology};
use futures_util::future::join_all;

use crate::support::*;

async fn like(version: Version) -> (Broker, ConnectOptions) {
    let broker = Broker::builder().version(version).start().await.unwrap();
    let options = ConnectOptions::try_from(broker.url()).unwrap();
    (broker, options)
}

#[tokio::test]
async fn robustmq_gives_true_outcomes() {
    let (_broker, options) = like(Version::RobustMq).await;
    let client = connect(quick(options.lenient_body_frames())).await;
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("orders", "direct"))
        .queue(QueueDeclare::new("work").durable())
        .binding(Binding::queue("work").to("orders").key("routed"));
    client.declare(topology).await.unwrap();
    let sizes = [0, 1, 200_000];
    let waiting = client
        .publisher()
        .wait_for_returns(Duration::from_millis(1));
    for publisher in [client.publisher(), waiting] {
        let sent = sizes.map(|size| [("routed", size), ("nowhere", size)]);
        let sent = sent.as_flattened();
        let publishes = (sent.iter())
            .map(|(key, size)| publisher.publish("orders", *key, Message::new(vec![0; *size])));
        for (sent, result) in sent.iter().zip(soon("outcomes", join_all(publishes)).await) {
            match (sent.0, result.map_err(|failure| failure.reason)) {
                ("routed", Ok(_)) | ("nowhere", Err(FailureReason::Unroutable { .. })) => {}
                (_, result) => panic!("{sent:?}: {result:?}"),
            }
        }
    }
    let mut stored = Vec::new();
    while let Some(delivery) = client.get("work").await.unwrap() {
        stored.push(delivery.body().len());
        let _ = delivery.ack();
    }
    stored.sort_unstable();
    assert_eq!(stored, sizes.map(|size| [size; 2]).as_flattened());
}

#[tokio::test]
async fn a_full_queue_of_lavinmq_rejects_a_message() {
    let (_broker, options) = like(Version::LavinMq).await;
    let client = connect(quick(options)).await;
    let arguments = amqp_client::table! { "x-max-length" => 1, "x-overflow" => "reject-publish" };
    let queue = QueueDeclare::new("work").durable().arguments(arguments);
    client.declare(Topology::new().queue(queue)).await.unwrap();
    let publisher = client.publisher().attempts(2);
    let publish = || {
        soon(
            "an outcome",
            publisher.publish("", "work", Message::new("x")),
        )
    };
    publish().await.unwrap();
    let failure = publish().await.unwrap_err();
    assert!(
        matches!(failure.reason, FailureReason::Rejected),
        "{failure}"
    );
}
