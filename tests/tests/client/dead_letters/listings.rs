//! Listings of long queues, and of queues that change meanwhile.

use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::codec::MethodId;
use amqp_client::prelude::*;
use amqp_client::proto;
use amqp_tests::proxy::{Faults, Plan};

use crate::fixtures::queue::{Queue, Stage, number, sorted};
use crate::support::*;

on_each_stage!(
    only_a_quorum_queue_is_listed_by_consumers,
    a_listing_disturbs_no_single_active_consumer,
    a_listing_ends_when_others_take_its_messages,
    newcomers_with_a_priority_keep_no_message_from_its_turn,
);

const LONG: u32 = 700;

/// Replays the messages that `choose` accepts, and returns the numbers of all that it was shown.
async fn replay(
    client: &Client,
    from: &Queue,
    to: &Queue,
    mut choose: impl FnMut(u32) -> bool + Send,
) -> Vec<u32> {
    let mut seen = Vec::new();
    let note = |message: &proto::Delivery| {
        seen.push(number(message.body()));
        choose(number(message.body()))
    };
    client.replay(&from.name, &to.name, note).await.unwrap();
    seen
}

async fn only_a_quorum_queue_is_listed_by_consumers(stage: Stage) {
    for kind in [Quorum, Classic] {
        let auto_delete = |queue: QueueDeclare| match kind {
            Classic => queue.auto_delete(),
            _ => queue,
        };
        let dead = Queue::with(stage, kind, auto_delete).await;
        let target = Queue::new(stage, Classic).await;
        dead.fill(0..LONG).await;
        // The statement is wrong for the classic queue, which a consumer would delete.
        let client = dead.client().await;
        let stated = QueueDeclare::new(&dead.name).durable().queue_type(Quorum);
        let topology = Topology::new().queue(stated).passive();
        client.declare(topology).await.unwrap();

        let is_chosen = |number: u32| number % 100 == 99;
        let seen = replay(&client, &dead, &target, is_chosen).await;
        assert_eq!(seen, Vec::from_iter(0..LONG));
        let gets = dead.proxy.count(MethodId::BASIC_GET);
        assert_eq!(gets < 300, kind == Quorum, "{gets} gets");

        let (moved, stayed): (Vec<u32>, _) = (0..LONG).partition(|&number| is_chosen(number));
        assert_eq!(target.rest().await, moved);
        dead.until_ready(stayed.len() as u32).await;
        assert_eq!(sorted(dead.rest().await), stayed);
    }
}

/// Such a queue refuses the first get, so it gets no consumer either.
async fn a_listing_disturbs_no_single_active_consumer(stage: Stage) {
    let dead = Queue::with(stage, Quorum, QueueDeclare::single_active_consumer).await;
    dead.fill(0..LONG).await;
    let client = dead.client_that_knows().await;
    let listed = client.replay(&dead.name, &dead.name, |_| false).await;
    assert!(listed.is_err());
    assert_eq!(dead.proxy.count(MethodId::BASIC_CONSUME), 0);
}

/// The listing asks its consumer for more messages than the queue has by then.
async fn a_listing_ends_when_others_take_its_messages(stage: Stage) {
    let dead = Queue::new(stage, Quorum).await;
    dead.fill(0..LONG).await;
    // The purge comes between the first consumer and the second.
    dead.proxy.round_trip(Duration::from_millis(50));
    let client = dead.client_that_knows().await;
    let purge = async {
        let has_consumed = || dead.proxy.count(MethodId::BASIC_CANCEL) > 0;
        until("the first consumer", has_consumed).await;
        dead.operator.queue_purge(&dead.name).await.unwrap()
    };
    let (seen, purged) = tokio::join!(replay(&client, &dead, &dead, |_| false), purge);
    assert_eq!(seen, Vec::from_iter(0..LONG - purged));
    dead.until_ready(LONG - purged).await;
}

/// The messages go back to their own queue, as those do that fail again at once.
async fn newcomers_with_a_priority_keep_no_message_from_its_turn(stage: Stage) {
    for is_chosen in [false, true] {
        let dead = Queue::with(stage, Classic, |queue| queue.max_priority(9)).await;
        let publish = async |number: u32, priority| {
            let message = Message::new(number.to_string()).priority(priority);
            dead.publish("", &dead.name, message).await;
        };
        for number in 0..100 {
            publish(number, if number < 10 { 9 } else { 0 }).await;
        }
        dead.proxy.round_trip(Duration::from_millis(20));
        let client = dead.client().await;

        let begun = tokio::sync::Notify::new();
        let choose = |_| {
            begun.notify_one();
            is_chosen
        };
        let newcomers = async {
            begun.notified().await;
            for number in 100..110 {
                publish(number, 9).await;
            }
        };
        let (seen, ()) = tokio::join!(replay(&client, &dead, &dead, choose), newcomers);
        let old = seen.into_iter().filter(|number| *number < 100);
        assert_eq!(sorted(old.collect()), Vec::from_iter(0..100));
        assert_eq!(sorted(dead.rest().await), Vec::from_iter(0..110));
    }
}

/// The queue ignores the priorities, so the replay meets them only after it has moved others.
#[tokio::test]
async fn a_replay_moves_no_message_twice() {
    let stage = Stage::in_memory(amqp_tests::Version::V4_3).await;
    let dead = Queue::new(stage, Classic).await;
    dead.fill(0..50).await;
    for number in 50..100 {
        let message = Message::new(number.to_string()).priority(5);
        dead.publish("", &dead.name, message).await;
    }
    let client = dead.client().await;
    let seen = replay(&client, &dead, &dead, |_| true).await;
    assert_eq!(seen, Vec::from_iter(0..100));
}

/// Each large message takes longer than the silence after which a consumer is thought to be done.
#[tokio::test]
async fn a_listing_waits_for_large_messages_on_a_slow_link() {
    let stage = Stage::in_memory(amqp_tests::Version::V4_3).await;
    let dead = Queue::new(stage, Quorum).await;
    dead.fill(0..300).await;
    for number in 300..303 {
        let large = Message::new(format!("{}{number}", "0".repeat(900_000)));
        dead.publish("", &dead.name, large).await;
    }
    dead.proxy.plan_every(|_| Plan {
        to_client: Faults::default().throttle(750_000),
        ..Plan::default()
    });
    let client = dead.client_that_knows().await;
    let seen = replay(&client, &dead, &dead, |_| false).await;
    assert_eq!(seen, Vec::from_iter(0..303));

    // A get would wait behind all of them, which can take longer than its deadline.
    let frames = dead.proxy.link(0).await.to_server().frames();
    let methods = Vec::from_iter(frames.iter().filter_map(|frame| frame.method));
    let consumes = methods
        .iter()
        .position(|method| *method == MethodId::BASIC_CONSUME);
    assert!(!methods[consumes.unwrap()..].contains(&MethodId::BASIC_GET));
}
