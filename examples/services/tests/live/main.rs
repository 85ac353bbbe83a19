//! Runs the examples `production`, `delay` and `parked` on RabbitMQ, and checks that they lose no
//! message.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "tests")]

mod delay;
mod parked;
mod production;
mod service;

use std::time::Duration;

use amqp_client::{Connection, QueueDeclare, QueueDelete, QueueInfo};
use amqp_test_support::live;
use amqp_tests::{Broker, Version};

/// Starts a node that does not wait three minutes before it repeats a dead letter.
async fn start_node(version: Version) -> Broker {
    let node = Broker::start(version).await;
    node.repeat_dead_letters_after(Duration::from_secs(1)).await;
    node
}

async fn inspect(connection: &Connection, queue: &str) -> QueueInfo {
    let channel = live::channel(connection).await;
    let declared = channel.queue_declare(QueueDeclare::new(queue).passive());
    let info = declared.await.unwrap();
    channel.close().await.unwrap();
    info
}

async fn delete_empty(connection: &Connection, queue: &str) {
    let channel = live::channel(connection).await;
    let deleted = channel.queue_delete(QueueDelete::new(queue)).await.unwrap();
    assert_eq!(deleted, 0, "{queue} was not empty");
    channel.close().await.unwrap();
}
