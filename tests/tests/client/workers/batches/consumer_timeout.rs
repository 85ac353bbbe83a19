//! Batches from a queue whose consumer timeout is not far above the time of a call.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::QueueType::Quorum;
use amqp_client::prelude::*;
use futures_util::FutureExt;
use tokio::time::sleep;

use super::database::*;
use super::simulated::*;
use crate::support::*;

const VERSIONS: [Version; 2] = [Version::V4_0, Version::V4_3];
const TIMEOUT: Duration = Duration::from_secs(100);

async fn with_timeout(version: Version, arguments: fn(QueueDeclare) -> QueueDeclare) -> Simulated {
    let arguments = |queue| arguments(queue).consumer_timeout(TIMEOUT);
    Simulated::with(version, Quorum, arguments, |options| options).await
}

/// A client whose topology says nothing of the queue.
async fn stranger(stage: &Simulated) -> Client {
    connect(over_pipes(
        quick(ConnectOptions::new()),
        stage.broker.clone(),
    ))
    .await
}

/// Handles 100 messages in batches of 10. Call number `n` takes `percents[n]` of the timeout, and
/// the last of these applies to all further calls.
async fn store_slowly(stage: &Simulated, worker: Worker, percents: &'static [u32]) -> Database {
    stage.fill(0..100);
    let calls = AtomicUsize::new(0);
    let step = move |_| {
        let call = calls.fetch_add(1, Ordering::Relaxed);
        sleep(TIMEOUT / 100 * percents[call.min(percents.len() - 1)]).map(Ok)
    };
    let (database, running) = Database::serve(worker, 10, SECOND / 2, step).await;
    sleep(30 * TIMEOUT).await;
    running.stop().await;
    assert_eq!(database.distinct_rows(), Vec::from_iter(0..100));
    assert!(stage.ready("work").is_empty() && stage.ready("work.dead").is_empty());
    database
}

#[tokio::test(start_paused = true)]
async fn with_a_stated_timeout_no_batch_is_done_twice() {
    for version in VERSIONS {
        for (concurrency, percents) in [
            (1, &[40][..]),
            (1, &[60]),
            (1, &[95]),
            (1, &[1, 1, 1, 60]),
            (3, &[60]),
        ] {
            let stage = with_timeout(version, |queue| queue).await;
            let worker = stage.worker().concurrency(concurrency);
            let rows = store_slowly(&stage, worker, percents).await.rows.all();
            let row = format!("{concurrency} at {percents:?} % on {version}: {rows:?}");
            assert_eq!(rows.len(), 100, "{row}");
            assert!(concurrency > 1 || rows.is_sorted(), "{row}");
        }
    }
}

/// Before RabbitMQ 4.3, the message of the low start comes on top of the prefetch.
#[tokio::test(start_paused = true)]
async fn with_a_prefetch_of_one_batch_no_batch_is_done_twice() {
    for version in VERSIONS {
        let stage = with_timeout(version, |queue| queue).await;
        let database = store_slowly(&stage, stage.worker().prefetch(10), &[60]).await;
        assert_eq!(database.rows.all(), Vec::from_iter(0..100), "{version}");
    }
}

#[tokio::test(start_paused = true)]
async fn with_an_unknown_timeout_or_a_single_active_consumer_one_batch_is_done_twice() {
    for version in VERSIONS {
        for percents in [&[60][..], &[95], &[1, 1, 1, 60]] {
            let stage = with_timeout(version, |queue| queue).await;
            let worker = stranger(&stage).await.worker("work");
            let rows = store_slowly(&stage, worker, percents).await.rows.all();
            assert_eq!(rows.len(), 110, "{percents:?} % on {version}");

            let stage = with_timeout(version, QueueDeclare::single_active_consumer).await;
            let rows = store_slowly(&stage, stage.worker(), percents)
                .await
                .rows
                .all();
            assert_eq!(
                rows.len(),
                110,
                "single active at {percents:?} % on {version}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_spare_batch_stays_with_quick_calls_a_chosen_prefetch_or_a_lost_connection() {
    for version in VERSIONS {
        for (seconds, prefetch, is_cut) in [(25, 0, false), (31, 20, false), (25, 0, true)] {
            let stage = with_timeout(version, |queue| queue).await;
            stage.fill(0..200);
            let step = move |_| async move {
                sleep(seconds * SECOND).await;
                Ok(())
            };
            let worker = stage.worker().prefetch(prefetch);
            let (database, running) = Database::serve(worker, 10, SECOND, step).await;
            sleep(110 * SECOND).await;
            if is_cut {
                cut(&stage.broker);
            }
            sleep(200 * SECOND).await;

            let row = format!("{seconds} s, {prefetch}, {is_cut} on {version}");
            assert_eq!(stage.broker.queue("work").unacked(), 20, "{row}");
            running.stop().await;
            assert!(
                is_cut || database.rows.all().is_sorted_by(|a, b| a < b),
                "{row}"
            );
        }
    }
}

/// The search takes nine time limits, and the broker takes the batch back after five.
#[tokio::test(start_paused = true)]
async fn a_search_that_outlasts_the_timeout_finds_the_bad_message() {
    for version in VERSIONS {
        let stage = with_timeout(version, |queue| queue).await;
        stage.fill(0..600);
        let step = async |batch| {
            if refuse(&batch, 0).is_err() {
                pending::<()>().await;
            }
            Ok(())
        };
        let worker = stage.worker().time_limit(TIMEOUT / 5).retries(0, SECOND);
        let (database, running) = Database::serve(worker, 250, SECOND, step).await;
        sleep(20 * TIMEOUT).await;
        running.stop().await;

        assert_eq!(database.distinct_rows(), all_but(&[0], 600), "{version}");
        assert_eq!(stage.ready("work.parked"), [0], "{version}");
    }
}
