//! The end of a consumer loses no ack and no message, and keeps the order.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::client::Settled;
use amqp_client::{ConnectOptions, Connection, Topology};
use amqp_tests::Version;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::fixtures::queue::*;
use crate::support::*;

on_each_stage!(
    acks_before_a_close_are_in_effect,
    acks_on_a_bare_channel_are_in_effect,
    get_takes_one_message_and_touches_no_other,
    timed_out_deliveries_are_not_handed_out,
    a_stopped_worker_hands_over_in_order,
    unread_deliveries_are_handed_over_in_order,
    a_dropped_subscription_makes_way_for_the_next,
    a_slow_handler_does_not_keep_the_unread_deliveries,
    rolling_deployment,
);

/// A channel holds back acks only if they come in many frames.
fn separate_acks(queue: &Queue) -> ConnectOptions {
    ConnectOptions::try_from(queue.uri())
        .unwrap()
        .without_joined_acks()
}

async fn acks_before_a_close_are_in_effect(stage: Stage) {
    let queue = Queue::new(stage, Quorum).await;
    for (count, are_joined) in [(100, false), (1000, false), (1000, true)] {
        queue.fill(0..count + 1).await;
        let client = match are_joined {
            true => queue.client().await,
            false => connect(quick(separate_acks(&queue))).await,
        };
        let mut subscription = client
            .consume(queue.consume().prefetch(count as u16))
            .await
            .unwrap();
        let mut held = Vec::new();
        for _ in 0..count {
            held.push(next(&mut subscription).await);
        }
        assert!(held.iter().all(|it| it.ack() == Settled::Sent));
        client.close().await.unwrap();
        queue.until_ready(1).await;
        assert_eq!(queue.rest().await, [count]);
    }
}

async fn acks_on_a_bare_channel_are_in_effect(stage: Stage) {
    let queue = Queue::new(stage, Quorum).await;
    for ending in ["channel", "connection", "drop"] {
        queue.fill(0..101).await;
        let connection = Connection::open(separate_acks(&queue)).await.unwrap();
        let channel = connection.open_channel().await.unwrap();
        let mut consumer = channel.consume(queue.consume()).await.unwrap();
        let mut held = Vec::new();
        for _ in 0..100 {
            held.push(soon("a delivery", consumer.next()).await.unwrap().unwrap());
        }
        held.into_iter().for_each(|it| it.ack().unwrap());
        match ending {
            "channel" => channel.close().await.unwrap(),
            "drop" => drop((consumer, channel)),
            _ => {}
        }
        connection.close().await.unwrap();
        queue.until_ready(1).await;
        assert_eq!(queue.rest().await, [100], "{ending}");
    }
}

/// With a limit of 0, one failed delivery loses the message.
#[tokio::test]
async fn unread_deliveries_do_not_count_as_failed_on_v4_3() {
    for ending in ["close", "drop", "bare channel"] {
        let queue = Queue::with(Version::V4_3, Quorum, |it| it.delivery_limit(0)).await;
        queue.fill(0..60).await;
        let mut handled = Vec::new();
        for _ in 0..22 {
            if ending == "bare channel" {
                let connection = Connection::open(queue.uri()).await.unwrap();
                let channel = connection.open_channel().await.unwrap();
                let mut consumer = channel.consume(queue.consume()).await.unwrap();
                let delivery = soon("a delivery", consumer.next()).await.unwrap().unwrap();
                handled.push(number(delivery.body()));
                delivery.ack().unwrap();
                connection.close().await.unwrap();
                continue;
            }
            let client = queue.client().await;
            let mut subscription = client.consume(queue.consume()).await.unwrap();
            handled.extend(ack(&mut subscription, 1).await);
            let _kept = (ending == "close").then_some(subscription);
            client.close().await.unwrap();
        }
        handled.extend(queue.rest().await);
        assert_eq!(sorted(handled), Vec::from_iter(0..60), "{ending}");
    }
}

async fn get_takes_one_message_and_touches_no_other(stage: Stage) {
    let queue = Queue::new(stage, Quorum).await;
    queue.fill(0..30).await;
    for expected in 0..30 {
        let client = queue.client().await;
        let delivery = client.get(&queue.name).await.unwrap().unwrap();
        assert_eq!(
            (number(delivery.body()), delivery.redelivered()),
            (expected, false)
        );
        assert_eq!(delivery.ack(), Settled::Sent);
        client.close().await.unwrap();
    }
    let client = queue.client().await;
    assert!(client.get(&queue.name).await.unwrap().is_none());
    queue.fill(7..8).await;
    drop(client.get(&queue.name).await.unwrap().unwrap());
    queue.until_ready(1).await;
}

async fn timed_out_deliveries_are_not_handed_out(stage: Stage) {
    let queue = Queue::timing_out(stage).await;
    queue.fill(0..60).await;
    let client = queue.client().await;
    let amqp_client::client::State::Ready(connection) = client.state().borrow().clone() else {
        panic!("not connected");
    };
    let mut subscription = client.consume(queue.consume()).await.unwrap();
    let mut handled = ack(&mut subscription, 10).await;
    let slow = next(&mut subscription).await;
    soon("the timeout", connection.events().next()).await;
    assert_eq!(slow.ack(), Settled::ComesAgain);
    for _ in 10..60 {
        let delivery = next(&mut subscription).await;
        assert!(delivery.redelivered());
        assert_eq!(delivery.ack(), Settled::Sent);
        handled.push(number(delivery.body()));
    }
    client.close().await.unwrap();
    handled.extend(queue.rest().await);
    assert_eq!(sorted(handled), Vec::from_iter(0..60));
}

async fn a_stopped_worker_hands_over_in_order(stage: Stage) {
    for kind in [Classic, Quorum] {
        let queue = Queue::with(stage, kind, |it| it.single_active_consumer()).await;
        let (began, completed) = (Seen::default(), Seen::default());
        let finish = Arc::new(Semaphore::new(0));
        let start = async || {
            let shared = (began.clone(), completed.clone(), finish.clone());
            let worker = queue.client().await.worker(&queue.name).concurrency(1);
            Running::start(worker, move |delivery| {
                let (began, completed, finish) = shared.clone();
                async move {
                    began.push(());
                    if delivery.body() == b"0" {
                        drop(finish.acquire().await);
                    }
                    completed.push(number(delivery.body()));
                    Ok(())
                }
            })
            .await
        };
        let (active, standby) = (start().await, start().await);
        queue.fill(0..6).await;
        began.at_least(1).await;
        let stopped = active.stop();
        // Time for the other worker to overtake.
        sleep(Duration::from_millis(300)).await;
        finish.add_permits(1);
        stopped.await;
        assert_eq!(completed.at_least(6).await, [0, 1, 2, 3, 4, 5], "{kind:?}");
        standby.stop().await;
        queue.until_ready(0).await;
        assert_eq!(began.at_least(0).await.len(), 6);
    }
}

async fn unread_deliveries_are_handed_over_in_order(stage: Stage) {
    for kind in [Classic, Quorum] {
        let queue = Queue::with(stage, kind, |it| it.single_active_consumer()).await;
        let client = queue.client().await;
        let topology = Topology::new().queue(queue.declare.clone()).passive();
        client.declare(topology).await.unwrap();
        let mut active = client.consume(queue.consume().prefetch(20)).await.unwrap();
        let mut standby = queue.client().await.consume(queue.consume()).await.unwrap();
        queue.fill(0..100).await;
        ack(&mut active, 50).await;
        queue.until_ready(30).await;
        drop(active);
        assert_eq!(
            ack(&mut standby, 50).await,
            Vec::from_iter(50..100),
            "{kind:?}"
        );
    }
}

async fn a_dropped_subscription_makes_way_for_the_next(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    queue.fill(0..10).await;
    let client = queue.client().await;
    let consume = queue.consume().prefetch(5).exclusive();
    let mut first = client.consume(consume.clone()).await.unwrap();
    let held = next(&mut first).await;
    drop(first);
    let mut second = client.consume(consume).await.unwrap();
    assert_eq!(sorted(ack(&mut second, 9).await), Vec::from_iter(1..10));
    assert_eq!(held.ack(), Settled::Sent);
    client.close().await.unwrap();
    assert_eq!(queue.rest().await, [0_u32; 0]);
}

async fn a_slow_handler_does_not_keep_the_unread_deliveries(stage: Stage) {
    let queue = Queue::new(stage, Quorum).await;
    queue.fill(0..100).await;
    let client = queue.client().await;
    let mut subscription = client.consume(queue.consume()).await.unwrap();
    let held = next(&mut subscription).await;
    let slow = async {
        queue.until_ready(99).await;
        assert_eq!(held.ack(), Settled::Sent);
    };
    tokio::join!(client.close(), slow).0.unwrap();
    assert_eq!(sorted(queue.rest().await), Vec::from_iter(1..100));
}

/// Three workers, 50 restarts, 20,000 messages. Each restart has messages of its own, so it happens under load.
async fn rolling_deployment(stage: Stage) {
    let queue = Queue::new(stage, Quorum).await;
    let handled = Seen::default();
    let start = async |concurrency| {
        let (client, handled) = (queue.client().await, handled.clone());
        let worker = client.worker(&queue.name).concurrency(concurrency);
        let running = Running::start(worker, move |delivery| {
            let (handled, number) = (handled.clone(), number(delivery.body()));
            async move {
                sleep(Duration::from_millis(u64::from(number * 7 % 5) * 10)).await;
                handled.push(number);
                Ok(())
            }
        });
        (running.await, client)
    };
    let mut workers = vec![start(10).await, start(100).await, start(10).await];
    for round in 0..50 {
        let restart = async {
            handled.at_least(round as usize * 400 + 50).await;
            let (running, client) = workers.remove(0);
            running.stop().await;
            client.close().await.unwrap();
            workers.push(start([100, 10][round as usize % 2]).await);
        };
        tokio::join!(queue.fill(round * 400..(round + 1) * 400), restart);
    }
    handled.at_least(20_000).await;
    for (running, client) in workers {
        running.stop().await;
        client.close().await.unwrap();
    }
    assert_eq!(queue.rest().await, [0_u32; 0]);
    let handled = sorted(handled.at_least(0).await);
    assert_eq!(handled.len(), 20_000);
    assert!(handled.into_iter().eq(0..20_000));
}
