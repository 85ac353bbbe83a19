//! What the broker holds after batches, stops and interruptions, on each type of queue.

use std::future::pending;
use std::time::Duration;

use amqp_client::QueueType::{Quorum, Stream};
use amqp_client::prelude::*;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::database::*;
use super::simulated::{KINDS, worker_from_first};
use crate::fixtures::queue::{Queue, Stage, number, scaled, sorted};
use crate::support::*;

on_each_stage!(
    a_backlog_goes_in_full_batches_and_the_stop_takes_the_rest,
    only_the_bad_message_is_parked,
    a_stop_gives_back_what_is_behind_a_failure,
    a_stop_stores_all_but_the_bad_message,
    a_lost_connection_loses_no_message_of_a_batch,
    a_dropped_worker_leaves_its_batches_in_the_queue,
);

struct Filled {
    queue: Queue,
    client: Client,
    kind: QueueType,
}

impl Filled {
    fn worker(&self) -> Worker {
        let worker = worker_from_first(&self.client, &self.queue.name, self.kind);
        worker.retries(0, Duration::ZERO)
    }

    async fn until_delivered(&self, count: u32) {
        let has_all = || self.client.metrics().delivered >= count.into();
        until("the deliveries", has_all).await;
    }

    async fn parked(&self) -> Vec<u32> {
        let messages = self.queue.drain(".parked").await;
        sorted(messages.iter().map(|got| number(&got.body)).collect())
    }

    /// Asserts what is left in the queue. A stream keeps everything.
    async fn assert_left(&self, expected: Vec<u32>) {
        if self.kind != Stream {
            self.queue.until_ready(expected.len() as u32).await;
            let left = self.queue.rest().await;
            let left = if self.kind == Quorum {
                sorted(left)
            } else {
                left
            };
            assert_eq!(left, expected, "{:?}", self.kind);
        }
    }
}

/// Runs a test on a queue of each type, which has so many messages.
async fn on_each_queue(stage: Stage, messages: u32, test: impl AsyncFn(Filled)) {
    let tests = KINDS.map(async |kind| {
        let queue = Queue::new(stage, kind).await;
        queue.fill(0..messages).await;
        let client = queue.client_that_knows().await;
        test(Filled {
            queue,
            client,
            kind,
        })
        .await;
    });
    join_all(tests).await;
}

async fn a_backlog_goes_in_full_batches_and_the_stop_takes_the_rest(stage: Stage) {
    for (size, messages) in [(1, 20), (100, 350), scaled((2100, 2101), (10_000, 30_001))] {
        on_each_queue(stage, messages, async |filled| {
            let worker = filled.worker();
            let (database, running) = Database::serve(worker, size, Duration::MAX, succeed).await;
            filled.until_delivered(messages).await;
            running.stop().await;

            let numbers = Vec::from_iter(0..messages);
            let batches = Vec::from_iter(numbers.chunks(size.into()));
            assert_eq!(database.calls.all(), batches, "{:?}", filled.kind);
            filled.assert_left(Vec::new()).await;
        })
        .await;
    }
}

async fn only_the_bad_message_is_parked(stage: Stage) {
    on_each_queue(stage, 200, async |filled| {
        let worker = filled.worker().retries(1, Duration::from_millis(10));
        let step = async |batch| refuse(&batch, 117);
        let wait = Duration::from_millis(100);
        let (database, running) = Database::serve(worker, 100, wait, step).await;
        database.rows.at_least(199).await;
        let alone = || {
            let calls = database.calls.all().into_iter();
            calls.filter(|call| *call == [117]).count()
        };
        until("the retry", || alone() == 2).await;
        running.stop().await;

        assert_eq!(database.rows.all(), all_but(&[117], 200));
        assert_eq!((filled.parked().await, alone()), (vec![117], 2));
        filled.assert_left(Vec::new()).await;
    })
    .await;
}

/// The first batch fails, and the stop comes during the call for its first half. The second half
/// then fails too, as does each part of it.
async fn a_stop_gives_back_what_is_behind_a_failure(stage: Stage) {
    on_each_queue(stage, 200, async |filled| {
        let (open, gate) = watch::channel(false);
        let step = move |batch| {
            let mut gate = gate.clone();
            async move {
                if numbers(&batch).iter().any(|number| *number >= 50) {
                    return fail(batch).await;
                }
                gate.wait_for(|is_open| *is_open).await?;
                Ok(())
            }
        };
        let (database, running) = Database::serve(filled.worker(), 100, Duration::MAX, step).await;
        database.calls.at_least(2).await;
        filled.until_delivered(200).await;
        let stopping = running.stop();
        open.send_replace(true);
        stopping.await;

        // On a busy machine, the search may run out of time.
        let sizes = database.sizes();
        assert!(
            [100, 50, 50, 25, 12, 6, 3, 1, 2].starts_with(&sizes) && sizes.len() >= 3,
            "{sizes:?}"
        );
        assert_eq!(database.rows.all(), Vec::from_iter(0..50));
        let parked = if filled.kind == Stream { 50..200 } else { 0..0 };
        assert_eq!(filled.parked().await, Vec::from_iter(parked));
        filled.assert_left(Vec::from_iter(50..200)).await;
        assert_eq!(filled.client.metrics().losses, 0);
    })
    .await;
}

async fn a_stop_stores_all_but_the_bad_message(stage: Stage) {
    on_each_queue(stage, 100, async |filled| {
        let step = async |batch| refuse(&batch, 77);
        let (database, running) = Database::serve(filled.worker(), 250, Duration::MAX, step).await;
        filled.until_delivered(100).await;
        running.stop().await;

        assert_eq!(database.rows.all(), all_but(&[77], 100));
        assert_eq!(filled.parked().await, [77]);
        filled.assert_left(Vec::new()).await;
    })
    .await;
}

/// The connection breaks while the worker collects, in a call, or in the search for a bad message.
async fn a_lost_connection_loses_no_message_of_a_batch(stage: Stage) {
    for (backlog, calls_before) in [(30, 0), (300, 1), (300, 2)] {
        on_each_queue(stage, backlog, async |filled| {
            let (open, gate) = watch::channel(false);
            let step = move |batch| {
                let mut gate = gate.clone();
                async move {
                    if calls_before == 2 {
                        refuse(&batch, 70)?;
                    }
                    gate.wait_for(|is_open| *is_open).await?;
                    refuse(&batch, 70)
                }
            };
            let worker = filled.worker();
            let (database, running) = Database::serve(worker, 100, Duration::MAX, step).await;
            filled.until_delivered(30).await;
            database.calls.at_least(calls_before).await;
            let cut = || filled.queue.proxy.cut_all(amqp_tests::proxy::Ending::Reset);
            reconnected(&filled.client, cut).await;
            open.send_replace(true);

            // Without a deadline, less than one batch stays behind.
            filled.queue.fill(backlog..400).await;
            let expected = all_but(&[70], 300);
            until("the rows", || {
                database.distinct_rows().starts_with(&expected)
            })
            .await;
            running.stop().await;
            assert_eq!(filled.parked().await, [70]);
            let duplicates = database.rows.all().len() - database.distinct_rows().len();
            assert!(duplicates <= 100, "{duplicates} on {:?}", filled.kind);
        })
        .await;
    }
}

async fn a_dropped_worker_leaves_its_batches_in_the_queue(stage: Stage) {
    on_each_queue(stage, 300, async |filled| {
        let worker = filled.worker();
        let (database, running) = Database::serve(worker, 100, Duration::MAX, |_| pending()).await;
        database.calls.at_least(1).await;
        running.abort().await;

        filled.assert_left(Vec::from_iter(0..300)).await;
        assert!(filled.parked().await.is_empty());
        assert_eq!(database.sizes(), [100]);
    })
    .await;
}
