//! One message that ends the connection or the process does not take others to the delivery limit.

use std::future::pending;
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::QueueType::Quorum;
use amqp_client::prelude::*;
use amqp_tests::proxy::Ending;
use futures_util::future::join_all;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::database::*;
use super::simulated::*;
use crate::fixtures::queue::{Queue, Running, Stage, number, sorted};
use crate::support::*;

on_each_stage!(a_message_that_crashes_the_process_is_the_only_dead_letter,);

/// A crash is a lost connection, after which a new client begins without any knowledge.
async fn a_message_that_crashes_the_process_is_the_only_dead_letter(stage: Stage) {
    let rows = [(4, vec![5]), (6, vec![0, 19, 20, 39])];
    join_all(rows.map(async |(limit, bad)| {
        let dead_letters = Queue::new(stage, QueueType::Classic).await;
        let arguments = |queue: QueueDeclare| {
            let queue = queue.delivery_limit(limit).dead_letter_exchange("");
            queue.dead_letter_routing_key(&dead_letters.name)
        };
        let queue = Queue::with(stage, Quorum, arguments).await;
        queue.fill(0..200).await;

        let database = Database::default();
        let expected = all_but(&bad, 200);
        loop {
            let client = queue.client_that_knows().await;
            let (step, mut reached) = hang_at(&bad);
            let worker = client.worker(&queue.name).dead_letter_failures();
            let wait = Duration::from_millis(200);
            let handle = database.handler(step);
            let running = Running::spawn(|stop| worker.run_batches(20, wait, handle, stop)).await;
            let is_done = async {
                until("the rows", || database.distinct_rows() == expected).await;
                dead_letters.until_ready(bad.len() as u32).await;
            };
            tokio::select! {
                _ = reached.recv() => {}
                () = is_done => break running.stop().await,
            }
            queue.proxy.cut_all(Ending::Reset);
            running.abort().await;
        }

        let dead = dead_letters.drain("").await;
        assert_eq!(
            sorted(dead.iter().map(|got| number(&got.body)).collect()),
            bad
        );
        let sizes = database.sizes();
        assert!(sizes[sizes.len() - 3..].contains(&20), "{sizes:?}");
    }))
    .await;
}

/// A step that reports a bad message, and then hangs.
fn hang_at(
    bad: &[u32],
) -> (
    impl Fn(Deliveries) -> Call + use<>,
    mpsc::UnboundedReceiver<()>,
) {
    let (report, reached) = mpsc::unbounded_channel();
    let bad = bad.to_vec();
    let step = move |batch: Deliveries| -> Call {
        if !numbers(&batch).iter().any(|number| bad.contains(number)) {
            return Box::pin(succeed(batch));
        }
        let _ = report.send(());
        Box::pin(pending())
    };
    (step, reached)
}

#[tokio::test(start_paused = true)]
async fn the_low_start_is_not_passed_on_to_the_next_subscription() {
    let stage = Simulated::new(Quorum).await;
    let (_, running) = Database::serve(stage.worker(), 100, SECOND, succeed).await;
    running.stop().await;

    stage.fill(0..200);
    let _subscription = consume(&stage.client, "work").await;
    sleep(SECOND).await;
    assert_eq!(stage.broker.queue("work").unacked(), 100);
}

async fn timing_out(version: Version) -> Simulated {
    let arguments = |queue: QueueDeclare| queue.consumer_timeout(60 * SECOND);
    Simulated::with(version, Quorum, arguments, |options| options).await
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_is_longer_than_the_consumer_timeout_still_ends() {
    for version in [Version::V4_0, Version::V4_3] {
        let stage = timing_out(version).await;
        stage.fill(0..30);
        let (database, running) = Database::serve(stage.worker(), 100, 420 * SECOND, succeed).await;
        sleep(1800 * SECOND).await;
        assert!(stage.client.metrics().redelivered > 0);
        assert_eq!(database.distinct_rows(), Vec::from_iter(0..30), "{version}");
        running.stop().await;
        assert!(stage.ready("work").is_empty());
    }
}

/// Each call is far shorter than the consumer timeout, but the calls for a batch are not.
#[tokio::test(start_paused = true)]
async fn a_database_that_hangs_for_many_consumer_timeouts_loses_nothing() {
    for version in [Version::V4_0, Version::V4_3] {
        let stage = timing_out(version).await;
        stage.fill(0..300);
        let back = Instant::now() + 3300 * SECOND;
        let step = move |batch| async move {
            match Instant::now() < back {
                true => pending().await,
                false => succeed(batch).await,
            }
        };
        let worker = stage.worker().time_limit(18 * SECOND);
        let worker = worker.retries(1000, 60 * SECOND);
        let (database, running) = Database::serve(worker, 100, SECOND, step).await;
        sleep(4000 * SECOND).await;
        running.stop().await;
        assert!(stage.client.metrics().redelivered > 0);
        assert_eq!(
            database.distinct_rows(),
            Vec::from_iter(0..300),
            "{version}"
        );
    }
}
