//! `Topology::work_queue` and `delay_queue` declare what programs of 0.1.9 have declared by hand.
//! The broker refuses a declaration whose arguments differ.

use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::prelude::*;

use crate::consuming::queue::{Queue, Stage};

on_each_stage!(the_queues_have_the_arguments_of_the_guide);

fn dead_lettering(name: &str, target: &str) -> QueueDeclare {
    QueueDeclare::new(name)
        .durable()
        .queue_type(Quorum)
        .dead_letter_exchange("")
        .dead_letter_routing_key(target)
        .dead_letter_strategy(DeadLetterStrategy::AtLeastOnce)
        .overflow(QueueOverflow::RejectPublish)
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
    let dead_letters = QueueDeclare::new(&dead).durable().queue_type(Quorum);
    let with_own = dead_lettering(&own, &format!("{own}.dead")).max_length(9);
    for by_hand in [
        dead_lettering(&plain, &dead).delivery_limit(20),
        dead_letters.delivery_limit(1_000_000),
        with_own.delivery_limit(5),
        dead_lettering(&later, &plain).message_ttl(delay),
    ] {
        let exists = queue.operator.queue_declare(by_hand.clone().passive());
        exists.await.unwrap();
        queue.operator.queue_declare(by_hand).await.unwrap();
    }
}
