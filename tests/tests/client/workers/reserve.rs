//! A worker or server that chooses its prefetch. The simulation of reserves has slow calls and faults.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Version};
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::codec::{ShortStr, server};
use amqp_client::prelude::*;
use amqp_test_support::account::Account;
use amqp_tests::Log;
use tokio::time::sleep;
use tracing::Level;

use super::batches::simulated::{SECOND, Simulated};
use super::results::serve;
use crate::fixtures::queue::{Queue, Running, Seen, Stage, number, sorted};
use crate::support::*;

on_each_stage!(hanging_calls_give_the_reserve_back_without_a_count);

const MS: Duration = Duration::from_millis(1);

/// Starts a worker whose calls take 10 ms. Notes each message at the start of its call.
async fn work(worker: Worker) -> (Running, Seen<u32>) {
    let calls = Seen::default();
    let noted = calls.clone();
    let handle = move |job: Arc<Delivery>| {
        noted.push(number(job.body().trim_ascii()));
        async {
            sleep(10 * MS).await;
            Ok(())
        }
    };
    (Running::start(worker, handle).await, calls)
}

fn put(broker: &Broker, message: &Message) {
    let key = "work".try_into().unwrap();
    let body = message.body().clone();
    let message = server::Message::new(&ShortStr::EMPTY, &key, &message.properties(), body);
    assert!(broker.queue("work").put_message(message));
}

async fn hanging_calls_give_the_reserve_back_without_a_count(stage: Stage) {
    let kind = if stage.version == amqp_tests::Version::V4_3 {
        Quorum
    } else {
        Classic
    };
    let jobs = Queue::new(stage, kind).await;
    jobs.fill(0..2000).await;
    let client = jobs.client_that_knows().await;

    // The calls hang from the first message that comes on another channel.
    let first = std::sync::OnceLock::new();
    let gate = Arc::new(tokio::sync::RwLock::new(()));
    let closed = gate.clone().write_owned().await;
    let (calls, of_reserve) = (Seen::default(), Seen::default());
    let seen = (calls.clone(), of_reserve.clone());
    let handle = move |job: Arc<Delivery>| {
        let channel = job.tag().channel();
        if *first.get_or_init(|| channel) != channel {
            seen.1.push(());
        }
        let count = job
            .header("x-delivery-count")
            .and_then(|count| count.as_u64());
        seen.0.push((number(job.body()), count.unwrap_or(0)));
        let (hangs, gate) = (!seen.1.all().is_empty(), gate.clone());
        async move {
            match hangs {
                true => drop(gate.read().await),
                false => sleep(20 * MS).await,
            }
            Ok(())
        }
    };
    let running = Running::start(client.worker(&jobs.name), handle).await;
    of_reserve.at_least(1).await;
    // Ten calls hang, and the first consumer has up to ten further messages.
    until("ten calls", || client.metrics().oldest_call > SECOND).await;
    let left = 2000 - calls.all().len() as u32;
    jobs.until_ready_in(left - 10..=left).await;

    drop(closed);
    let mut calls = calls.at_least(2000).await;
    running.stop().await;
    calls.sort_unstable();
    assert_eq!(calls, Vec::from_iter((0..2000).map(|number| (number, 0))));
    assert_eq!(jobs.rest().await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_reserve_keeps_the_order_of_the_queue_and_ends_with_its_backlog() {
    let stage = Simulated::new(Quorum).await;
    let queue = stage.broker.queue("work");
    stage.fill(0..2000);
    let (running, calls) = work(stage.worker()).await;
    sleep(SECOND).await;
    assert_eq!(queue.consumers(), 2);
    assert!(
        (200..=260).contains(&queue.unacked()),
        "{}",
        queue.unacked()
    );

    sleep(3 * SECOND).await;
    assert_eq!(calls.all(), Vec::from_iter(0..2000));
    assert_eq!((queue.consumers(), queue.unacked()), (1, 0));
    assert_eq!(stage.broker.clients().len(), 1);
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn some_workers_get_no_reserve_and_say_why_once() {
    type Options = fn(Worker) -> Worker;
    let rows: [(Version, Options, Option<&str>); 6] = [
        (Version::V4_3, |worker| worker.prefetch(10), None),
        (
            Version::V4_3,
            |worker| worker.concurrency(1),
            Some("an order"),
        ),
        (
            Version::V4_3,
            |worker| worker.ordered_by(|job| number(job.body())),
            Some("an order"),
        ),
        (
            Version::V4_3,
            |worker| worker.dead_letter_failures().retries(1, SECOND),
            Some("in memory"),
        ),
        (
            Version::V4_3,
            |worker| worker.consume_options(|it| it.priority(1)),
            Some("has a priority"),
        ),
        (Version::V4_0, |worker| worker, Some("count as a failure")),
    ];
    for (version, options, reason) in rows {
        let log = Log::of_this_thread(Level::INFO);
        let stage = Simulated::with(version, Quorum, |queue| queue, |options| options).await;
        let (running, _) = work(options(stage.worker().concurrency(2))).await;
        for _ in 0..750 {
            stage.fill(0..2);
            sleep(100 * MS).await;
            assert_eq!(stage.broker.queue("work").consumers(), 1, "{reason:?}");
        }
        running.stop().await;
        assert_eq!(
            log.count("does not raise its prefetch"),
            reason.iter().count(),
            "{reason:?}"
        );
        assert!(log.text().contains(reason.unwrap_or("")), "{}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn urgent_messages_overtake_the_reserve_and_end_it_for_good() {
    let stage = Simulated::new(Quorum).await;
    let queue = stage.broker.queue("work");
    stage.fill(0..4000);
    let (running, calls) = work(stage.worker()).await;
    sleep(700 * MS).await;
    assert!(queue.unacked() > 200);

    // The later ones wait neither for the cancelled reserve, nor behind its requeued messages.
    for urgent in 5000..5010 {
        let before = calls.all().len();
        put(&stage.broker, &Message::new(urgent.to_string()).priority(9));
        sleep(100 * MS).await;
        let place = calls.all().iter().position(|number| *number == urgent);
        assert!(
            place.is_some_and(|place| place <= before + 30),
            "{urgent}: {place:?} after {before}"
        );
    }
    sleep(5 * SECOND).await;
    assert_eq!(calls.all().len(), 4010);

    stage.fill(0..1000);
    sleep(700 * MS).await;
    assert_eq!((queue.consumers(), queue.unacked()), (1, 10));
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn large_messages_behind_small_ones_go_back_on_arrival() {
    let stage = Simulated::new(Quorum).await;
    let queue = stage.broker.queue("work");
    stage.fill(0..600);
    let large = Message::new(" ".repeat(1 << 20) + "600");
    (0..60).for_each(|_| put(&stage.broker, &large));
    let (running, calls) = work(stage.worker()).await;

    // The large ones reach the reserve long before their calls.
    while calls.all().len() < 590 {
        sleep(MS).await;
    }
    assert_eq!(queue.consumers(), 1);
    assert!(queue.ready() >= 30, "{}", queue.ready());
    sleep(SECOND).await;
    running.stop().await;
    assert_eq!(
        sorted(calls.all()),
        Vec::from_iter((0..600).chain([600; 60]))
    );
}

#[tokio::test(start_paused = true)]
async fn a_limit_of_the_broker_costs_the_reserve_but_not_the_connection() {
    for (max_channels, max_connections, consumers) in
        [(1, None, 1), (8, None, 1), (9, None, 2), (50, Some(1), 1)]
    {
        let account = Account::with_channels(max_channels).await;
        account.counts().max_connections = max_connections;
        let client = connect(account.options()).await;
        client
            .declare(
                Topology::new()
                    .queue(QueueDeclare::new("work").durable().queue_type(Classic))
                    .passive(),
            )
            .await
            .unwrap();
        let queue = account.broker.queue("work");
        assert!((0..3000).all(|number| queue.put(number.to_string())));

        let (running, calls) = work(client.worker("work").dead_letter_failures()).await;
        sleep(2 * SECOND).await;
        assert_eq!(queue.consumers(), consumers, "{max_channels}");
        sleep(20 * SECOND).await;
        running.stop().await;
        assert_eq!(calls.all(), Vec::from_iter(0..3000));
        assert_eq!(client.metrics().reconnects, 0);
        assert!(account.counts().refusals <= 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_reserve_does_not_count_on_the_channels_of_an_earlier_one() {
    let account = Account::with_channels(20).await;
    let client = connect(account.options()).await;
    let declare = QueueDeclare::new("work").durable().queue_type(Classic);
    client
        .declare(Topology::new().queue(declare).passive())
        .await
        .unwrap();
    let queue = account.broker.queue("work");
    let (running, _) = work(client.worker("work").dead_letter_failures()).await;
    for (max_channels, consumers) in [(20, 2), (1, 1)] {
        account.counts().max_channels = max_channels;
        assert!((0..1500).all(|number| queue.put(number.to_string())));
        sleep(SECOND).await;
        assert_eq!(
            (queue.consumers(), client.metrics().reconnects),
            (consumers, 0)
        );
        sleep(20 * SECOND).await;
    }
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_reply_queue_costs_a_server_no_more_replies_than_it_has_handlers() {
    let stage = Simulated::new(Quorum).await;
    let refusals = stage.broker.on_publish("work.dead").nack().always();
    (0..50).for_each(|_| put(&stage.broker, &Message::new("").reply_to("work.dead")));
    let answer = |_| ready(Ok::<_, HandlerError>(Message::new("")));
    let server = tokio::spawn(
        stage
            .client
            .server("work")
            .prefetch(50)
            .run(answer, pending()),
    );
    sleep(35 * SECOND).await;
    refusals.release();
    sleep(35 * SECOND).await;
    let replies = stage.broker.queue("work.dead").ready();
    assert!((40..=50).contains(&replies), "{replies}");
    server.abort();
}

#[tokio::test(start_paused = true)]
async fn results_occupy_their_handlers_only_if_they_are_slow_large_or_in_an_order() {
    type Options = fn(Worker) -> Worker;
    let rows: [(Options, usize, usize); 4] = [
        (|worker| worker, 1, 50),
        // Fifteen are under way, and ten more keep their handlers.
        (|worker| worker, 1 << 20, 25),
        (|worker| worker.concurrency(1), 1, 1),
        (|worker| worker.ordered_by(|job| number(job.body())), 1, 10),
    ];
    for (options, size, expected) in rows {
        let stage = Simulated::new(Quorum).await;
        let held = stage.broker.on_publish("work.dead").hold().always();
        stage.fill(0..expected as u32 + 1);
        let results_of = move |_| {
            Ok(vec![Publication::new(
                "",
                "work.dead",
                Message::new(vec![0; size]),
            )?])
        };
        let (running, calls) = serve(options(stage.worker().prefetch(50)), results_of).await;
        sleep(SECOND / 2).await;
        assert_eq!(calls.all().len(), expected);
        held.release();
        running.abort().await;
    }

    let stage = Simulated::new(Quorum).await;
    let _held = stage.broker.on_publish("work.dead").hold().always();
    let results_of = |_| Ok(vec![Publication::new("", "work.dead", Message::new(""))?]);
    let (running, calls) = serve(stage.worker().prefetch(50), results_of).await;
    for expected in [20, 20] {
        stage.fill(0..20);
        sleep(3 * SECOND).await;
        assert_eq!(calls.all().len(), expected);
    }
    running.abort().await;
}

#[tokio::test(start_paused = true)]
async fn a_reply_occupies_its_handler_only_after_a_second() {
    let stage = Simulated::new(Quorum).await;
    let _held = stage.broker.on_publish("work.dead").hold().always();
    let calls = Seen::default();
    let noted = calls.clone();
    let answer = move |_| {
        noted.push(());
        ready(Ok::<_, HandlerError>(Message::new("")))
    };
    let server = tokio::spawn(
        stage
            .client
            .server("work")
            .prefetch(50)
            .run(answer, pending()),
    );
    for expected in [20, 20] {
        (0..20).for_each(|_| put(&stage.broker, &Message::new("").reply_to("work.dead")));
        sleep(2 * SECOND).await;
        assert_eq!(calls.all().len(), expected);
    }
    server.abort();
}
