//! The example's delay queue keeps its messages until their target takes them.

use std::time::Duration;

use amqp_client::prelude::*;
use amqp_test_support::live;
use amqp_test_support::wait::{soon, until};
use amqp_tests::Version;
use tokio::process::Command;

use crate::{delete_empty, inspect, start_node};

const DELAY_QUEUE: &str = "delay.2000ms.reminders";

#[tokio::test]
async fn v3_10() {
    keeps_its_messages(Version::V3_10).await;
}

#[tokio::test]
async fn v4_3() {
    keeps_its_messages(Version::V4_3).await;
}

/// The arguments of the guide's command for alerts.
fn alert_command() -> Vec<&'static str> {
    let page = include_str!("../../../../amqp-client/guide/production.md");
    let command = page
        .lines()
        .find_map(|line| line.strip_prefix("rabbitmqctl "));
    command.unwrap().split(' ').collect()
}

async fn keeps_its_messages(version: Version) {
    let node = start_node(version).await;
    let mut example = Command::new(env!("CARGO_BIN_EXE_delay"));
    let status = example
        .env("AMQP_URL", node.uri())
        .kill_on_drop(true)
        .status();
    assert!(soon("the example", status).await.unwrap().success());

    // At first the target is missing.
    let connection = live::connect(&node.uri()).await;
    delete_empty(&connection, "reminders").await;
    let client = Client::connect(node.uri()).await.unwrap();
    let publisher = client.publisher();
    for number in 0..10_u8 {
        let message = Message::new(vec![number]);
        publisher.publish("", DELAY_QUEUE, message).await.unwrap();
    }
    let have_expired = async || inspect(&connection, DELAY_QUEUE).await.message_count == 0;
    until("the end of the delay", have_expired).await;
    let stuck = format!("{DELAY_QUEUE}\t10\t0\t0");
    let is_shown = async || node.ctl(&alert_command()).await.contains(&stuck);
    until("the figures for an alert", is_shown).await;

    // Then it is full for a while.
    let target = QueueDeclare::new("reminders").durable().max_length(4);
    let target = Topology::new().queue(target.overflow(QueueOverflow::RejectPublish));
    client.declare(target).await.unwrap();
    let is_full = async || inspect(&connection, "reminders").await.message_count == 4;
    until("a full target", is_full).await;
    tokio::time::sleep(Duration::from_secs(1)).await;

    let mut reminders = client.consume(Consume::new("reminders")).await.unwrap();
    let mut missing: Vec<u8> = (0..10).collect();
    while !missing.is_empty() {
        let reminder = soon(&format!("{missing:?}"), reminders.next())
            .await
            .unwrap();
        missing.retain(|number| [*number] != reminder.body());
        reminder.ack();
    }

    delays_a_message_again(&client).await;
}

/// RabbitMQ 3.10 keeps a message whose `x-death` names the target, unless a consumer has rejected it.
async fn delays_a_message_again(client: &Client) {
    let topology = Topology::new().work_queue("calls");
    let (topology, later) = topology.delay_queue("calls", Duration::from_millis(10));
    client.declare(topology).await.unwrap();
    let publisher = client.publisher();
    let expiring = Message::new("tea").ttl(Duration::from_millis(1));
    publisher.publish("", "calls", expiring).await.unwrap();
    let mut dead = client.consume(Consume::new("calls.dead")).await.unwrap();
    let dead_letter = soon("the dead letter", dead.next()).await.unwrap();
    dead_letter.ack();

    let mut calls = client.consume(Consume::new("calls")).await.unwrap();
    let copy = Message::from(&dead_letter).without_header("x-death");
    publisher.publish("", &later, copy).await.unwrap();
    let call = soon("the delayed dead letter", calls.next()).await.unwrap();
    call.ack();

    // An `x-death` that names only the delay queue can stay.
    let copy = Message::from(&call);
    publisher.publish("", &later, copy).await.unwrap();
    soon("the second delay", calls.next()).await.unwrap().ack();
}
