//! When a batch goes, and what the options mean.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::Limits;
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::prelude::*;
use tokio::time::{Instant, sleep};

use super::database::*;
use super::simulated::*;
use crate::fixtures::queue::{Seen, number};
use crate::support::*;

#[tokio::test(start_paused = true)]
async fn the_wait_counts_from_the_first_message_of_a_batch() {
    // A message comes every 300 ms. Each call is the milliseconds since the first, and its size.
    let rows = [
        (SECOND, vec![(1000, 4), (2200, 1)]),
        (Duration::ZERO, Vec::from_iter((0..5).map(|n| (300 * n, 1)))),
        (Duration::MAX, vec![(61_500, 5)]),
    ];
    for kind in KINDS {
        for (wait, expected) in &rows {
            let stage = Simulated::new(kind).await;
            let calls = Seen::default();
            let record = calls.clone();
            let step = move |batch: Deliveries| {
                record.push((Instant::now(), batch.len()));
                succeed(batch)
            };
            let (_, running) = Database::serve(stage.worker(), 100, *wait, step).await;
            sleep(10 * SECOND).await;

            let began = Instant::now();
            for number in 0..5 {
                stage.fill(number..number + 1);
                sleep(Duration::from_millis(300)).await;
            }
            sleep(60 * SECOND).await;
            running.stop().await;
            let calls = calls.all().into_iter();
            let calls = calls.map(|(at, size)| ((at - began).as_millis(), size));
            assert_eq!(&Vec::from_iter(calls), expected, "{kind:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_concurrency_counts_calls_and_the_prefetch_has_one_batch_more() {
    type Options = fn(Worker) -> Worker;
    let rows: [(Options, u16, usize, usize); 5] = [
        (|worker| worker, 10, 1, 20),
        (|worker| worker.concurrency(3), 10, 3, 40),
        (|worker| worker.concurrency(3).prefetch(25), 10, 2, 25),
        (|worker| worker.prefetch(10), 10, 1, 10),
        // The prefetch is 65,535, which does not fit into a `u16` twice.
        (|worker| worker, u16::MAX, 0, 100),
    ];
    for (options, size, calls, unacked) in rows {
        let stage = Simulated::new(Classic).await;
        stage.fill(0..100);
        let worker = options(stage.worker());
        let (database, running) = Database::serve(worker, size, Duration::MAX, |_| pending()).await;
        sleep(10 * SECOND).await;
        assert_eq!(database.sizes(), vec![10; calls]);
        assert_eq!(stage.broker.queue("work").unacked(), unacked);
        assert_eq!(stage.client.metrics().unacked, unacked as u64);
        running.abort().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_hangs_through_reconnects_lets_no_more_messages_in() {
    let stage = Simulated::new(Classic).await;
    stage.fill(0..100);
    let (_, running) = Database::serve(stage.worker(), 10, SECOND, |_| pending()).await;
    for _ in 0..3 {
        sleep(60 * SECOND).await;
        assert_eq!(stage.client.metrics().delivered, 20);
        cut(&stage.broker);
    }
    assert_eq!(stage.client.metrics().reconnects, 2);
    running.abort().await;
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_is_not_in_the_topology_gets_full_batches_in_order() {
    for version in [Version::V4_0, Version::V4_3] {
        for kind in KINDS {
            let stage = Simulated::with(version, kind, |queue| queue, |options| options).await;
            let options = over_pipes(quick(ConnectOptions::new()), stage.broker.clone());
            let worker = connect(options).await.worker("work");
            let (database, running) = Database::serve(worker, 100, 3 * SECOND, succeed).await;
            sleep(SECOND).await;
            stage.fill(0..500);
            sleep(10 * SECOND).await;
            running.stop().await;

            assert_eq!(database.rows.all(), Vec::from_iter(0..500));
            assert_eq!(database.sizes(), [100; 5], "{kind:?} on {version}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn options_that_cannot_work_are_refused_before_a_queue_is_declared() {
    let stage = Simulated::new(Classic).await;
    let by_key = stage.worker().ordered_by(|message| number(message.body()));
    for (worker, size, text) in [
        (stage.worker(), 0, "at least 1"),
        (stage.worker().prefetch(99), 100, "at most the prefetch"),
        (by_key, 10, "ordered by a key"),
    ] {
        let run = worker.run_batches(size, SECOND, succeed, pending());
        let error = soon("the refusal", run).await.unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
    assert!(!stage.broker.queue("work.parked").exists());
}

/// A program may wait for the end of a channel whose sender its handler owns.
#[tokio::test(start_paused = true)]
async fn the_handler_is_dropped_when_the_worker_returns() {
    let stage = Simulated::new(Classic).await;
    let _other = consume(&stage.client, "work").await;
    let refused = stage.worker().consume_options(Consume::exclusive);
    for (worker, starts) in [(stage.worker(), true), (refused, false)] {
        let state = Arc::new(());
        let owned = state.clone();
        let handle = move |batch| {
            let _ = &owned;
            succeed(batch)
        };
        let result = worker.run_batches(10, SECOND, handle, async {}).await;
        assert_eq!((result.is_ok(), Arc::strong_count(&state)), (starts, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn closing_the_client_sends_the_batch_that_is_being_collected() {
    for kind in KINDS {
        let stage = Simulated::new(kind).await;
        stage.fill(0..30);
        let (database, running) =
            Database::serve(stage.worker(), 100, Duration::MAX, succeed).await;
        sleep(10 * SECOND).await;
        stage.client.close().await.unwrap();
        running.ended().await;
        assert_eq!(database.calls.all(), [Vec::from_iter(0..30)]);
        assert!(kind == QueueType::Stream || stage.ready("work").is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_queue_does_not_leave_a_batch_waiting() {
    for kind in KINDS {
        let stage = Simulated::new(kind).await;
        stage.fill(0..30);
        let (database, running) =
            Database::serve(stage.worker(), 100, Duration::MAX, succeed).await;
        sleep(10 * SECOND).await;
        stage.broker.queue("work").delete();
        sleep(10 * SECOND).await;
        stage.fill(30..230);
        sleep(10 * SECOND).await;
        assert!(database.rows.all().contains(&130), "{kind:?}");
        running.stop().await;
        assert!(database.rows.all().ends_with(&Vec::from_iter(30..230)));
    }
}

/// What can keep a prefetch below the size of a batch.
#[derive(Debug, Default, Clone, Copy)]
struct Hindrance {
    /// How often the first 200 messages have failed before.
    failures: u32,
    /// Whether some messages fail once, and wait in the worker.
    has_retries: bool,
    oversized: u32,
    is_single_active: bool,
    prefetch: u16,
    channels: u16,
}

#[tokio::test(start_paused = true)]
async fn a_batch_without_a_deadline_never_waits_for_messages_that_cannot_come() {
    let none = Hindrance::default();
    #[rustfmt::skip]
    let rows = [
        none,
        Hindrance { failures: 1, ..none },
        Hindrance { failures: 2, ..none },
        Hindrance { failures: 10, ..none },
        Hindrance { failures: 1, prefetch: 100, ..none },
        Hindrance { failures: 1, has_retries: true, ..none },
        Hindrance { failures: 10, has_retries: true, ..none },
        Hindrance { channels: 1, ..none },
        Hindrance { channels: 2, ..none },
        Hindrance { channels: 2, failures: 1, ..none },
        Hindrance { channels: 4, failures: 1, ..none },
        Hindrance { oversized: 150, ..none },
        Hindrance { oversized: 150, is_single_active: true, ..none },
        Hindrance { oversized: 1, is_single_active: true, prefetch: 100, ..none },
    ];
    for version in [Version::V4_0, Version::V4_3] {
        for hindrance in rows {
            let handled = handled_despite(version, hindrance).await;
            assert!(
                handled > 500,
                "{handled} of 600 on {version}: {hindrance:?}"
            );
        }
    }
}

async fn handled_despite(version: Version, hindrance: Hindrance) -> usize {
    let arguments = |queue: QueueDeclare| match hindrance.is_single_active {
        true => queue.single_active_consumer(),
        false => queue,
    };
    let settings = |options: ConnectOptions| {
        let options = options.limits(Limits::default().message_bytes(1000));
        options.channel_max(hindrance.channels)
    };
    let stage = Simulated::with(version, Quorum, arguments, settings).await;
    for _ in 0..hindrance.oversized {
        stage.broker.queue("work").put(vec![0; 2000]);
    }
    stage.fill(0..600);
    for _ in 0..hindrance.failures {
        let options = over_pipes(quick(ConnectOptions::new()), stage.broker.clone());
        let other = connect(options).await;
        let subscription = other.consume(Consume::new("work").prefetch(200)).await;
        sleep(SECOND).await;
        stage.broker.clients().last().unwrap().cut();
        drop((subscription, other));
        sleep(SECOND).await;
    }

    let mut worker = stage.worker().prefetch(hindrance.prefetch);
    if hindrance.has_retries {
        worker = worker.dead_letter_failures().retries(1, SECOND);
    }
    let step = move |batch: Deliveries| async move {
        let fails = |message: &Delivery| number(message.body()) % 50 == 7 && message.attempt() == 1;
        match hindrance.has_retries && batch.iter().any(|message| fails(message)) {
            true => Err("the first attempt fails".into()),
            false => Ok(()),
        }
    };
    let (database, running) = Database::serve(worker, 100, Duration::MAX, step).await;
    let began = Instant::now();
    while database.rows.all().len() <= 500 && began.elapsed() < 200 * SECOND {
        sleep(SECOND).await;
    }
    let handled = database.distinct_rows().len();
    running.stop().await;
    handled
}
