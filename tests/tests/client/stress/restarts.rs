//! Restarts under load: every call ends, and no queue misses a message.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use amqp_client::client::FailureReason;
use amqp_client::{Binding, Consume, Message, QueueDeclare, QueueType, StreamOffset, Topology};
use amqp_tests::{Broker, Version};

use super::load::Load;
use crate::fixtures::environment::number;
use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_restarts_with_fifty_publishers_leave_none_hanging() {
    let (mut broker, client) = stage().await;
    let topology = Topology::new().queue(QueueDeclare::new("restored").durable());
    client.declare(topology).await.unwrap();
    let is_over = Arc::new(AtomicBool::new(false));
    let confirmed = Arc::new(AtomicUsize::new(0));
    let publishers: Vec<_> = (0..50)
        .map(|_| {
            let (is_over, confirmed) = (is_over.clone(), confirmed.clone());
            let publisher = client.publisher().deadline(Duration::from_secs(30));
            tokio::spawn(async move {
                while !is_over.load(Ordering::Relaxed) {
                    let publish = publisher.publish("", "restored", message("tea"));
                    match soon("the end of a publish", publish).await {
                        Ok(_) => _ = confirmed.fetch_add(1, Ordering::Relaxed),
                        // The broker loses its queues, and may get the publish before the queue is restored.
                        Err(failure) => assert!(
                            !matches!(failure.reason, FailureReason::Invalid(_)),
                            "{failure}"
                        ),
                    }
                }
            })
        })
        .collect();
    for _ in 0..100 {
        let before = confirmed.load(Ordering::Relaxed);
        broker = start(stop(broker, &client).await).await;
        until("a publish after the restart", || {
            confirmed.load(Ordering::Relaxed) > before
        })
        .await;
    }
    is_over.store(true, Ordering::Relaxed);
    for publisher in publishers {
        soon("the publishers", publisher).await.unwrap();
    }
    assert!(broker.queue("restored").ready() > 0);
}

/// `AMQP_RESTARTS` (default 2) is the number of restarts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_node_that_is_restarted_and_killed_leaves_none_hanging_on_v4_3() {
    let node = Broker::start(Version::V4_3).await;
    let client = connect(options(node.address())).await;
    let load = Load::start(&client, |name| QueueDeclare::new(name).durable()).await;
    for restart in 0..number("AMQP_RESTARTS", 2) {
        match restart % 2 {
            0 => node.kill().await,
            _ => node.stop().await,
        }
        node.start_again().await;
        let before = load.confirmed();
        // More than was in flight when the node went.
        let enough = || load.confirmed() >= before + 100;
        until("publishes after the restart", enough).await;
    }
    load.end(&node).await;
}

/// RabbitMQ 3.10 and 4.0 accept connections before their streams have started, and route messages
/// past them meanwhile. Whether the client meets that moment depends on timing.
#[tokio::test]
async fn no_stream_misses_the_first_message_after_a_restart_of_v4_0() {
    let node = Broker::start(Version::V4_0).await;
    let often = Duration::from_millis(2);
    let eager = || connect(options(node.address()).backoff(often, often));
    let (client, passive_client) = (eager().await, eager().await);
    let bound = |name: &str, queue_type| {
        Topology::new()
            .queue(QueueDeclare::new(name).durable().queue_type(queue_type))
            .binding(Binding::queue(name).to("amq.fanout"))
    };
    // The classic queue keeps the broker from returning the message.
    client
        .declare(bound("work", QueueType::Classic))
        .await
        .unwrap();
    let stream = bound("log", QueueType::Stream);
    client.declare(stream.clone()).await.unwrap();
    passive_client.declare(stream.passive()).await.unwrap();
    let [publisher, passive_publisher] = [&client, &passive_client]
        .map(|client| client.publisher().deadline(Duration::from_secs(120)));
    let mut sent = Vec::new();
    for restart in 0..number("AMQP_RESTARTS", 2) {
        node.stop().await;
        let bodies = [format!("declared {restart}"), format!("passive {restart}")];
        let (declared, passive, ()) = tokio::join!(
            publisher.publish("amq.fanout", "", Message::new(bodies[0].clone())),
            passive_publisher.publish("amq.fanout", "", Message::new(bodies[1].clone())),
            node.start_again(),
        );
        declared.unwrap();
        passive.unwrap();
        sent.extend(bodies);
        until("health", || client.health().is_ready()).await;
    }
    publisher.publish("", "log", message("end")).await.unwrap();

    let from_the_start = Consume::new("log").stream_offset(StreamOffset::First);
    let mut log = client.consume(from_the_start).await.unwrap();
    let mut stored = Vec::new();
    loop {
        let delivery = next(&mut log).await;
        delivery.ack();
        match String::from_utf8_lossy(delivery.body()).as_ref() {
            "end" => break,
            body => stored.push(body.to_owned()),
        }
    }
    // Each publisher keeps its own order, and the stable sort keeps that.
    for bodies in [&mut stored, &mut sent] {
        bodies.sort_by_key(|body| body.starts_with("passive"));
    }
    stored.dedup();
    assert_eq!(stored, sent);
}
