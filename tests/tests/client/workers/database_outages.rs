//! A handler that says `unavailable` while its database is down.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::prelude::*;
use amqp_tests::Log;
use tokio::time::{Instant, sleep};
use tracing::Level;

use super::batches::simulated::{KINDS, SECOND, Simulated};
use crate::fixtures::queue::{Queue, Running, Seen, number, sorted};
use crate::support::*;

const VERSIONS: [Version; 2] = [Version::V4_0, Version::V4_3];
const WAYS: [Way; 3] = [Way::Alone, Way::OrderedByParity, Way::Batches];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    Alone,
    OrderedByParity,
    Batches,
}

#[derive(Clone, Default)]
struct Database {
    is_down: Arc<AtomicBool>,
    /// The size of each call that has found the database down.
    refused: Seen<usize>,
    rows: Seen<u32>,
    attempts: Seen<u32>,
}

impl Database {
    fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::SeqCst);
    }

    async fn store(self, batch: Vec<Arc<Delivery>>) -> Result<(), HandlerError> {
        sleep(SECOND / 100).await;
        if self.is_down.load(Ordering::SeqCst) {
            self.refused.push(batch.len());
            return Err(HandlerError::unavailable("connection refused"));
        }
        for message in batch {
            self.rows.push(number(message.body()));
            self.attempts.push(message.attempt());
        }
        Ok(())
    }

    async fn serve(&self, worker: Worker, way: Way) -> Running {
        let database = self.clone();
        let worker = match way {
            Way::Alone => worker,
            Way::OrderedByParity => worker.ordered_by(|message| number(message.body()) % 2),
            Way::Batches => {
                let handle = move |batch| database.clone().store(batch);
                return Running::spawn(|stop| worker.run_batches(10, SECOND / 2, handle, stop))
                    .await;
            }
        };
        let handle = move |message| database.clone().store(vec![message]);
        Running::spawn(|stop| worker.run(handle, stop)).await
    }

    fn distinct_rows(&self) -> Vec<u32> {
        let mut rows = sorted(self.rows.all());
        rows.dedup();
        rows
    }
}

fn assert_nothing_has_failed(client: &Client, database: &Database) {
    let metrics = client.metrics();
    assert_eq!(
        (metrics.retried, metrics.parked, metrics.rejected),
        (0, 0, 0)
    );
    assert!(database.attempts.all().iter().all(|&attempt| attempt == 1));
}

#[tokio::test(start_paused = true)]
async fn an_outage_costs_few_calls_and_no_attempt_and_keeps_the_order() {
    for kind in KINDS {
        for way in WAYS {
            let log = Log::of_this_thread(Level::INFO);
            let row = format!("{way:?} on {kind:?}");
            let stage = Simulated::new(kind).await;
            let database = Database::default();
            let running = database.serve(stage.worker(), way).await;
            stage.fill(0..200);
            database.rows.at_least(20).await;

            database.set_down(true);
            sleep(120 * SECOND).await;
            let health = stage.client.health().to_string();
            assert!(health.contains("connection refused"), "{row}: {health}");
            let refused = database.refused.all();
            assert!((24..100).contains(&refused.len()), "{row}: {refused:?}");
            let size = if way == Way::Batches { 10 } else { 1 };
            assert!(refused.iter().all(|&each| each == size), "{row}");

            database.set_down(false);
            sleep(10 * SECOND).await;
            let rows = database.rows.all();
            assert_eq!(sorted(rows.clone()), Vec::from_iter(0..200), "{row}");
            let with_parity = |parity| rows.iter().filter(move |&row| row % 2 == parity);
            match way {
                Way::Alone => {}
                Way::OrderedByParity => {
                    assert!(with_parity(0).is_sorted() && with_parity(1).is_sorted());
                }
                Way::Batches => assert!(rows.is_sorted(), "{row}: {rows:?}"),
            }
            assert_eq!(stage.client.health().not_ready(), [], "{row}");
            assert_nothing_has_failed(&stage.client, &database);
            running.stop().await;
            let lines = ["WARN", "is unavailable", "is available again"];
            assert_eq!(lines.map(|line| log.count(line)), [1; 3], "{}", log.text());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_of_the_message_ends_the_outage_and_counts() {
    let stage = Simulated::new(Quorum).await;
    stage.fill(0..5);
    let back = Instant::now() + 30 * SECOND;
    let handle = move |message: Arc<Delivery>| async move {
        match number(message.body()) {
            _ if Instant::now() < back => Err(HandlerError::unavailable("down")),
            0 => Err(HandlerError::permanent("bad")),
            _ => Ok(()),
        }
    };
    let stop = sleep(40 * SECOND);
    stage.worker().run(handle, stop).await.unwrap();
    assert_eq!(stage.ready("work.parked"), [0]);
    assert!(stage.ready("work").is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_log_names_each_message_that_is_repeated_once() {
    let log = Log::of_this_thread(Level::INFO);
    let stage = Simulated::new(Quorum).await;
    let publisher = stage.client.publisher();
    for id in ["first", "second", "third"] {
        let order = Message::new(id).message_id(id);
        publisher.publish("", "work", order).await.unwrap();
    }

    // At its time limit, the first message leaves its role to the second.
    let began = Instant::now();
    let handle = move |order: Arc<Delivery>| async move {
        if order.body() == b"first" && began.elapsed() > 10 * SECOND {
            sleep(3600 * SECOND).await;
        }
        Err::<(), _>(HandlerError::unavailable("down"))
    };
    let worker = stage.worker().time_limit(SECOND).retries(1, 3600 * SECOND);
    worker.run(handle, sleep(60 * SECOND)).await.unwrap();

    let text = log.text();
    let repeats = Vec::from_iter(text.lines().filter(|line| line.contains("repeats")));
    assert!(
        matches!(repeats[..], [one, other] if one.contains("first") && other.contains("second")),
        "{text}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_call_that_hangs_ends_no_outage() {
    let stage = Simulated::new(Quorum).await;
    stage.fill(0..20);
    let began = Instant::now();
    let handle = move |_| async move {
        match began.elapsed().as_secs() {
            0..5 => return Err(HandlerError::unavailable("down")),
            5..60 => sleep(3600 * SECOND).await,
            _ => {}
        }
        Ok(())
    };
    let worker = stage.worker().time_limit(10 * SECOND);
    let _running = Running::spawn(|stop| worker.run(handle, stop)).await;
    for _ in 0..5 {
        sleep(11 * SECOND).await;
        assert!(!stage.client.health().is_ready());
    }
    assert!((1..=5).contains(&stage.client.metrics().retried));

    sleep(30 * SECOND).await;
    assert_eq!(stage.client.health().not_ready(), []);
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_an_outage_at_once_and_keeps_the_messages() {
    for (kind, keeper) in [(Classic, "work"), (Quorum, "work"), (Stream, "work.parked")] {
        for way in WAYS {
            let row = format!("{way:?} on {kind:?}");
            let stage = Simulated::new(kind).await;
            stage.fill(0..10);
            let database = Database::default();
            database.set_down(true);
            let running = database.serve(stage.worker(), way).await;
            sleep(60 * SECOND).await;

            let stopped = Instant::now();
            running.stop().await;
            assert!(stopped.elapsed() < SECOND, "{row}");
            stage.client.flush().await.unwrap();
            assert_eq!(sorted(stage.ready(keeper)), Vec::from_iter(0..10), "{row}");
            assert_eq!(stage.client.health().not_ready(), [], "{row}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn consumer_timeouts_in_an_outage_cost_no_message() {
    const TIMEOUT: Duration = Duration::from_secs(60);
    for version in VERSIONS {
        for way in WAYS {
            for workers in [1, 3] {
                let row = format!("{workers} times {way:?} on {version}");
                let timing_out = |queue: QueueDeclare| queue.consumer_timeout(TIMEOUT);
                let stage = Simulated::with(version, Quorum, timing_out, |options| options).await;
                stage.fill(0..5);
                let database = Database::default();
                database.set_down(true);
                let mut running = Vec::new();
                for _ in 0..workers {
                    running.push(database.serve(stage.worker(), way).await);
                }
                for _ in 0..30 {
                    sleep(TIMEOUT).await;
                    assert!(!stage.client.health().is_ready(), "{row}");
                }

                database.set_down(false);
                sleep(10 * SECOND).await;
                assert_eq!(database.distinct_rows(), Vec::from_iter(0..5), "{row}");
                assert_nothing_has_failed(&stage.client, &database);
                assert!(stage.ready("work.dead").is_empty(), "{row}");
                // A worker whose messages the others have taken waits for one more.
                sleep(20 * SECOND).await;
                assert_eq!(stage.client.health().not_ready(), [], "{row}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_with_a_single_channel_goes_on_at_once_after_an_interrupted_outage() {
    for version in VERSIONS {
        let stage = Simulated::with(version, Quorum, |queue| queue, |options| options).await;
        stage.fill(0..20);
        let options = ClientOptions::new(ConnectOptions::new().channel_max(1));
        let client = connect(over_pipes(options, stage.broker.clone())).await;
        let database = Database::default();
        database.set_down(true);
        let worker = client.worker("work").dead_letter_failures();
        let _running = database.serve(worker, Way::Alone).await;
        sleep(2 * SECOND).await;
        cut(&stage.broker);
        sleep(5 * SECOND).await;

        database.set_down(false);
        sleep(10 * SECOND).await;
        assert_eq!(database.distinct_rows(), Vec::from_iter(0..20), "{version}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_call_after_an_outage_leaves_the_worker_its_consumer() {
    let stage = Simulated::new(Classic).await;
    stage.fill(0..2);
    let (back, rows) = (Instant::now() + SECOND, Seen::default());
    let stored = rows.clone();
    let handle = move |message: Arc<Delivery>| {
        let stored = stored.clone();
        async move {
            if Instant::now() < back {
                return Err(HandlerError::unavailable("down"));
            }
            stored.push(number(message.body()));
            if stored.all().len() == 2 {
                sleep(3600 * SECOND).await;
            }
            Ok(())
        }
    };
    let _running = Running::spawn(|stop| stage.worker().run(handle, stop)).await;
    sleep(10 * SECOND).await;
    cut(&stage.broker);
    stage.fill(2..3);
    sleep(60 * SECOND).await;
    assert!(rows.all().contains(&2));
}

/// RabbitMQ 4.0 counts each timeout, and the third would be too many for the limit.
#[tokio::test]
async fn an_outage_outlasts_the_consumer_timeout_on_v4_0() {
    let queue = Queue::timing_out(amqp_tests::Version::V4_0.into()).await;
    let limited = format!("{}-limited", queue.name);
    let client = queue.client().await;
    let topology = Topology::new().work_queue(QueueDeclare::new(&limited).delivery_limit(2));
    client.declare(topology).await.unwrap();
    for number in 0..20 {
        let message = Message::new(number.to_string());
        queue.publish("", &limited, message).await;
    }

    let database = Database::default();
    database.set_down(true);
    let running = database.serve(client.worker(&limited), Way::Alone).await;
    sleep(14 * SECOND).await;
    database.set_down(false);
    until("all rows", || database.distinct_rows().len() == 20).await;
    running.stop().await;
    assert_nothing_has_failed(&client, &database);
    assert!(queue.drain("-limited.dead").await.is_empty());
}
