//! The arguments of the queues of `Topology::work_queue` and `delay_queue`. The broker refuses a
//! declaration whose arguments differ.

use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::prelude::*;
use amqp_tests::proxy::Ending;

use crate::consuming::queue::{Queue, Stage};
use crate::support::*;

on_each_stage!(
    the_queues_have_the_arguments_of_the_guide,
    the_queue_for_dead_letters_of_0_1_10_stays_as_it_is,
);

fn dead_lettering(name: &str, target: &str) -> QueueDeclare {
    QueueDeclare::new(name)
        .durable()
        .queue_type(Quorum)
        .dead_letter_exchange("")
        .dead_letter_routing_key(target)
        .dead_letter_strategy(DeadLetterStrategy::AtLeastOnce)
        .overflow(QueueOverflow::RejectPublish)
}

fn of_0_1_10(dead: &str) -> QueueDeclare {
    let queue = QueueDeclare::new(dead).durable().queue_type(Quorum);
    queue.delivery_limit(1_000_000)
}

async fn the_queue_for_dead_letters_of_0_1_10_stays_as_it_is(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let name = format!("{}-old", queue.name);
    let dead = format!("{name}.dead");
    queue
        .operator
        .queue_declare(of_0_1_10(&dead))
        .await
        .unwrap();
    queue.publish("", &dead, Message::new("tea")).await;

    let client = queue.client().await;
    client
        .declare(Topology::new().work_queue(&name))
        .await
        .unwrap();
    reconnected(&client, || queue.proxy.cut_all(Ending::Reset)).await;
    until("health", || client.health().is_ready()).await;
    assert_eq!(client.replay(&dead, &name, |_| true).await.unwrap(), 1);
    queue
        .operator
        .queue_declare(of_0_1_10(&dead))
        .await
        .unwrap();

    // Any other difference is still an error.
    let other = format!("{}-other", queue.name);
    let classic = QueueDeclare::new(format!("{other}.dead")).durable();
    queue
        .operator
        .queue_declare(classic.queue_type(Classic))
        .await
        .unwrap();
    client
        .declare(Topology::new().work_queue(&other))
        .await
        .unwrap_err();
}

async fn the_queues_have_the_arguments_of_the_guide(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let plain = format!("{}-plain", queue.name);
    let own = format!("{}-own", queue.name);
    let delay = Duration::from_millis(1500);
    let (topology, later) = Topology::new()
        .work_queue(&plain)
        .work_queue(QueueDeclare::new(&own).max_length(9).delivery_limit(5))
        .delay_queue(&plain, delay);
    assert_eq!(later, format!("delay.1500ms.{plain}"));
    queue.client().await.declare(topology).await.unwrap();

    let dead = format!("{plain}.dead");
    let with_own = dead_lettering(&own, &format!("{own}.dead")).max_length(9);
    for by_hand in [
        dead_lettering(&plain, &dead).delivery_limit(20),
        of_0_1_10(&dead).overflow(QueueOverflow::RejectPublish),
        with_own.delivery_limit(5),
        dead_lettering(&later, &plain).message_ttl(delay),
    ] {
        let exists = queue.operator.queue_declare(by_hand.clone().passive());
        exists.await.unwrap();
        queue.operator.queue_declare(by_hand).await.unwrap();
    }
}
