//! Of its own accord, the client gives no message back that its queue would then drop.

use std::sync::Arc;

use amqp_broker::Version;
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::client::Verdict;
use amqp_client::prelude::*;
use tokio::time::sleep;

use super::backlog::Queue::*;
use super::backlog::*;
use super::ordinary::forward_with_count;
use crate::fixtures::queue::{Queue as LiveQueue, Running, Stage, ack, number, sorted};
use crate::support::*;

// RabbitMQ 3.10 has no delivery limit by default.
on_each_version!(v4_0 V4_0: a_program_that_handles_one_message_in_each_run_loses_none);
on_each_stage!(memory_4_0 V4_0: a_program_that_handles_one_message_in_each_run_loses_none);
on_each_version!(v4_3 V4_3: a_stop_keeps_the_dead_letters_above_the_limit);
on_each_stage!(memory_4_3 V4_3: a_stop_keeps_the_dead_letters_above_the_limit);

async fn a_program_that_handles_one_message_in_each_run_loses_none(stage: Stage) {
    let queue = LiveQueue::new(stage, Quorum).await;
    queue.fill(0..60).await;
    let mut numbers = Vec::new();
    for run in 1..=23 {
        let client = queue.client().await;
        let mut subscription = client.consume(queue.consume()).await.unwrap();
        numbers.extend(ack(&mut subscription, 1).await);
        client.close().await.unwrap();
        assert_eq!(client.metrics().losses, 0);
        queue.until_ready(60 - run).await;
    }
    numbers.extend(queue.rest().await);
    assert_eq!(sorted(numbers), Vec::from_iter(0..60));
}

/// The backlog is longer than the prefetch, so the last ack fetches one more dead letter.
async fn a_stop_keeps_the_dead_letters_above_the_limit(stage: Stage) {
    let dead = LiveQueue::new(stage, Quorum).await;
    let work = LiveQueue::with(stage, Quorum, |queue| {
        let queue = queue.dead_letter_exchange("");
        queue.dead_letter_routing_key(&dead.name)
    });
    let work = work.await;
    work.fill(0..30).await;
    let mut consumer = work.operator.consume(work.consume()).await.unwrap();
    for _ in 0..30 * 21 {
        let delivery = soon("a delivery", consumer.next()).await.unwrap();
        delivery.unwrap().requeue_as_failed().unwrap();
    }
    dead.until_ready(30).await;

    let mut numbers = Vec::new();
    for (run, is_stated) in (1..).zip([false, true, false, true]) {
        let client = match is_stated {
            true => dead.client_that_knows().await,
            false => dead.client().await,
        };
        let mut subscription = client.consume(dead.consume().prefetch(5)).await.unwrap();
        numbers.extend(ack(&mut subscription, 1).await);
        drop(subscription);
        client.close().await.unwrap();
        assert_eq!(client.metrics().losses, 0);
        dead.until_ready(30 - run).await;
    }
    numbers.extend(dead.rest().await);
    assert_eq!(sorted(numbers), Vec::from_iter(0..30));
}

/// Ten messages with the route `amq.direct` and `tea`, which `work` would drop at a requeue.
async fn at_the_limit(version: Version) -> Backlog {
    let backlog = Backlog::new(version, quorum("work")).await;
    let channel = backlog.channel().await;
    let binding = Binding::queue("work").to("amq.direct").key("tea");
    channel.bind(binding).await.unwrap();
    let first = quorum("first").dead_letter_exchange("amq.direct");
    backlog.declare(first.dead_letter_routing_key("tea")).await;

    let publisher = backlog.client(Unstated).await.publisher();
    let (exchange, key) = match version {
        Version::V4_3 => ("", "first"),
        _ => ("amq.direct", "tea"),
    };
    for number in 0..10 {
        let message = Message::new(number.to_string());
        publisher.publish(exchange, key, message).await.unwrap();
    }
    match version {
        Version::V4_3 => backlog.fail_in("first", 10, 21).await,
        _ => backlog.fail(10, 20).await,
    }
    backlog
}

/// The ways in which the client gives messages back. Each leaves all ten unhandled.
#[derive(Debug, Clone, Copy)]
enum Way {
    DroppedSubscription,
    Close,
    DroppedTxSubscription,
    ChangedPrefetch,
    StopDuringRetry,
    FailedBatchAtStop,
}

async fn give_back(way: Way, client: &Client) {
    let consume = Consume::new("work").prefetch(5);
    let worker = client.worker("work").dead_letter_failures();
    let settle = sleep(SECOND);
    match way {
        Way::DroppedSubscription => drop((client.consume(consume).await.unwrap(), settle.await)),
        Way::DroppedTxSubscription => {
            drop((client.consume_tx(consume).await.unwrap(), settle.await));
        }
        Way::Close => {
            let _subscription = client.consume(consume).await.unwrap();
            settle.await;
            client.close().await.unwrap();
        }
        Way::ChangedPrefetch => {
            let subscription = client.consume(consume).await.unwrap();
            subscription.set_prefetch(3).unwrap();
            settle.await;
        }
        Way::StopDuringRetry => {
            let worker = worker.retries(1, 60 * SECOND);
            let running = Running::start(worker, async |_| Err("down")).await;
            settle.await;
            running.stop().await;
        }
        Way::FailedBatchAtStop => {
            let handle = async |_: Vec<Arc<Delivery>>| {
                sleep(5 * SECOND).await;
                Err::<(), _>("down")
            };
            let run = worker.retries(1, 60 * SECOND);
            run.run_batches(20, ms(100), handle, settle).await.unwrap();
        }
    }
    client.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_way_to_give_back_keeps_the_messages_and_their_route() {
    use Way::*;
    let ways = [
        DroppedSubscription,
        Close,
        DroppedTxSubscription,
        ChangedPrefetch,
        StopDuringRetry,
        FailedBatchAtStop,
    ];
    for version in VERSIONS {
        for (way, queue) in ways.iter().flat_map(|way| [(way, Stated), (way, Unstated)]) {
            let context = format!("{way:?} on {version}, {queue:?}");
            let backlog = at_the_limit(version).await;
            let client = backlog.client(queue).await;
            give_back(*way, &client).await;
            assert_eq!(client.metrics().losses, 0, "{context}");

            let client = backlog.client(Unstated).await;
            let mut numbers = Vec::new();
            while let Some(message) = client.get("work").await.unwrap() {
                let route = (message.exchange_str(), message.routing_key_str());
                assert_eq!(route, (Ok("amq.direct"), Ok("tea")), "{context}");
                numbers.push(number(message.body()));
                message.ack();
            }
            assert_eq!(sorted(numbers), Vec::from_iter(0..10), "{context}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_requeue_that_the_program_asks_for_still_counts() {
    for version in VERSIONS {
        let backlog = at_the_limit(version).await;
        let client = backlog.client(Stated).await;
        let consume = Consume::new("work").prefetch(1);
        let mut messages = client.consume(consume.clone()).await.unwrap();
        next(&mut messages).await.requeue();
        drop(messages);
        let mut messages = client.consume_tx(consume).await.unwrap();
        let message = messages.next().await.unwrap();
        drop(message.commit(Verdict::Requeue).await.unwrap());
        drop(messages);
        client.close().await.unwrap();
        assert_eq!(backlog.ready("work").len(), 8, "{version}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_cannot_be_saved_is_reported() {
    for version in VERSIONS {
        let backlog = at_the_limit(version).await;
        let client = backlog.client(Stated).await;
        let subscription = consume(&client, "work").await;
        sleep(SECOND).await;
        backlog.broker.block("low on memory");
        drop(subscription);
        sleep(60 * SECOND).await;
        assert_eq!(client.metrics().losses, 1, "{version}");
    }
}

/// A copy would lose its place.
#[tokio::test(start_paused = true)]
async fn a_message_that_its_queue_keeps_gets_no_copy() {
    let classic = QueueDeclare::new("work").durable().queue_type(Classic);
    let rows = [
        (classic.clone(), Unstated),
        (classic, Stated),
        (quorum("work").delivery_limit(1000), Stated),
    ];
    for (declare, queue) in rows {
        let backlog = Backlog::new(Version::V4_0, declare).await;
        forward_with_count(&backlog, 10, 20).await;
        backlog.fail(5, 20).await;
        let client = backlog.client(queue).await;
        give_back(Way::Close, &client).await;
        assert_eq!(backlog.ready("work")[5..], [5, 6, 7, 8, 9], "{queue:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_is_forwarded_shows_its_new_route() {
    let backlog = at_the_limit(Version::V4_3).await;
    give_back(Way::Close, &backlog.client(Stated).await).await;
    let client = backlog.client(Stated).await;
    let mut messages = consume(&client, "work").await;
    ack(&mut messages, 9).await;
    let copy = next(&mut messages).await;
    assert_eq!(copy.routing_key(), "tea");

    let publisher = client.publisher();
    publisher
        .publish("", "first", Message::from(&copy))
        .await
        .unwrap();
    let forwarded = client.get("first").await.unwrap().unwrap();
    assert_eq!(forwarded.routing_key(), "first");
}
