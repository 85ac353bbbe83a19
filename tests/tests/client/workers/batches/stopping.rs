//! What a stop does to the messages that a worker for batches has received.

use std::pin::pin;
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::QueueType::{Classic, Quorum};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::database::*;
use super::simulated::*;
use crate::fixtures::queue::{Queue, Stage, sorted};
use crate::support::*;

on_each_stage!(a_stop_after_a_failure_counts_once);

async fn a_stop_after_a_failure_counts_once(stage: Stage) {
    let queue = Queue::with(stage, Quorum, |queue| queue.delivery_limit(1)).await;
    queue.fill(0..90).await;
    let client = queue.client_that_knows().await;
    let worker = client.worker(&queue.name).dead_letter_failures();
    let (_, running) = Database::serve(worker, 100, Duration::MAX, fail).await;
    until("the deliveries", || client.metrics().delivered == 90).await;
    running.stop().await;

    // The first message is from the consumer of the low start. The broker keeps no order between a
    // requeue on that channel and a cancel on the next, so that message can count twice.
    queue.until_ready_in(89..=90).await;
    assert!(sorted(queue.rest().await).ends_with(&Vec::from_iter(1..90)));
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_fails_at_the_signal_before_the_worker_sees_it_costs_no_attempt() {
    for rejects in [false, true] {
        let stage = Simulated::new(Classic).await;
        stage.fill(0..500);
        let (signal, mut stop) = watch::channel(());
        let seen = stop.clone();
        let handle = move |batch| {
            let mut seen = seen.clone();
            async move {
                let _ = seen.changed().await;
                fail(batch).await
            }
        };
        let worker = match rejects {
            true => stage.worker().dead_letter_failures(),
            false => stage.worker(),
        };
        let stop = async { _ = stop.changed().await };
        let mut run = pin!(worker.run_batches(250, SECOND, handle, stop));
        assert!(timeout(10 * SECOND, &mut run).await.is_err());

        // Nobody polls `run` for a while, as if its thread were slow.
        drop(signal);
        sleep(SECOND).await;
        run.await.unwrap();
        assert_eq!(stage.ready("work"), Vec::from_iter(0..500), "{rejects}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_search_after_a_stop_ends_in_time() {
    let stage = Simulated::new(Classic).await;
    stage.fill(0..100);
    let step = async |batch| {
        sleep(SECOND * 3 / 4).await;
        refuse(&batch, 99)
    };
    let (database, running) = Database::serve(stage.worker(), 250, Duration::MAX, step).await;
    sleep(SECOND).await;

    let began = Instant::now();
    running.stop().await;
    assert_eq!(began.elapsed().as_secs(), 2);
    assert_eq!(database.rows.all(), Vec::from_iter(0..50));
    assert_eq!(stage.ready("work"), Vec::from_iter(50..100));
}

/// No later call shows that the last message is bad, so it waits for a run in which one does.
#[tokio::test(start_paused = true)]
async fn a_job_that_runs_for_a_fixed_time_gets_past_a_bad_message() {
    let stage = Simulated::new(Quorum).await;
    let database = Database::default();
    for (numbers, stored, left) in [(0..50, 50, vec![49]), (50..100, 100, vec![])] {
        stage.fill(numbers);
        let handle = database.handler(async |batch| refuse(&batch, 49));
        let worker = stage.worker().retries(0, SECOND);
        let job = worker.run_batches(250, 60 * SECOND, handle, sleep(SECOND));
        job.await.unwrap();

        assert_eq!(database.rows.all(), all_but(&[49], stored));
        assert_eq!(stage.ready("work"), left);
    }
    assert_eq!(stage.ready("work.parked"), [49]);
}

/// A message that goes back to a quorum queue can lose its place, and can count as failed.
#[tokio::test(start_paused = true)]
async fn the_last_acks_of_a_stop_fetch_no_message() {
    for version in [Version::V4_0, Version::V4_3] {
        let stage = Simulated::with(version, Quorum, |queue| queue, |options| options).await;
        stage.fill(0..200);
        let database = Database::default();
        let step = async |batch: Deliveries| {
            sleep(SECOND / 10).await;
            assert!(!batch.iter().any(|message| message.redelivered()));
            Ok(())
        };
        for _ in 0..4 {
            let (handle, stop) = (database.handler(step), sleep(SECOND * 45 / 100));
            let run = stage.worker().run_batches(10, SECOND, handle, stop);
            run.await.unwrap();
        }
        assert_eq!(database.rows.all(), Vec::from_iter(0..200), "{version}");
    }
}
