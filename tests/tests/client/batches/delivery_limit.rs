//! One message that ends the connection or the process does not take others to the delivery limit.

use std::future::pending;
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::QueueType::Quorum;
use amqp_client::prelude::*;
use amqp_tests::proxy::Ending;
use futures_util::future::join_all;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::database::*;
use super::simulated::*;
use crate::consuming::queue::{Queue, Running, Stage, number, sorted};
use crate::support::*;

on_each_stage!(
    a_message_that_crashes_the_process_is_the_only_dead_letter,
    a_stop_after_a_failure_counts_once,
);

async fn a_stop_after_a_failure_counts_once(stage: Stage) {
    let queue = Queue::with(stage, Quorum, |queue| queue.delivery_limit(1)).await;
    queue.fill(0..90).await;
    let client = queue.client_that_knows().await;
    let worker = client.worker(&queue.name).dead_letter_failures();
    let step = async |batch| refuse(&batch, 70);
    let (_, running) = Database::serve(worker, 100, Duration::MAX, step).await;
    until("the deliveries", || client.metrics().delivered == 90).await;
    running.stop().await;

    // The first message is from the consumer of the low start. The broker keeps no order between a
    // requeue on that channel and a cancel on the next, so that message can count twice.
    queue.until_ready_in(89..=90).await;
    assert!(sorted(queue.rest().await).ends_with(&Vec::from_iter(1..90)));
}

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

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Crash,
    Cut,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    bad: &'static [u32],
    /// `None` stands for `run`.
    size: Option<u16>,
    concurrency: u16,
    prefetch: u16,
    limit: Option<u32>,
    is_declared: bool,
    is_single_active: bool,
}

const BACKLOG: u32 = 210;
const LATER: u32 = 20;

const USUAL: Case = Case {
    bad: &[5],
    size: Some(10),
    concurrency: 1,
    prefetch: 0,
    limit: None,
    is_declared: true,
    is_single_active: false,
};

#[tokio::test(start_paused = true)]
async fn only_bad_messages_reach_the_limit_and_full_batches_come_back() {
    use Fault::*;
    #[rustfmt::skip]
    let rows = [
        (&[Crash, Cut][..], USUAL),
        (&[Crash, Cut], Case { bad: &[0], ..USUAL }),
        (&[Crash, Cut], Case { bad: &[9], ..USUAL }),
        (&[Crash, Cut], Case { bad: &[15], ..USUAL }),
        (&[Crash, Cut], Case { bad: &[2, 3, 15, 19], limit: Some(8), ..USUAL }),
        (&[Crash, Cut], Case { concurrency: 3, ..USUAL }),
        (&[Crash, Cut], Case { limit: Some(2), ..USUAL }),
        (&[Crash, Cut], Case { limit: Some(4), ..USUAL }),
        (&[Cut], Case { is_single_active: true, ..USUAL }),
    ];
    for version in [Version::V4_0, Version::V4_3] {
        for (faults, case) in rows {
            for fault in faults {
                let (database, dead) = play(version, *fault, case).await;
                let context = format!("{fault:?} on {version}: {case:?}");
                assert_eq!(dead, case.bad, "{context}");
                assert_eq!(
                    database.distinct_rows(),
                    all_but(case.bad, BACKLOG + LATER),
                    "{context}"
                );
                assert!(database.sizes().ends_with(&[10, 10]), "{context}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn after_two_crashes_a_message_goes_alone() {
    let (database, _) = play(Version::V4_3, Fault::Crash, USUAL).await;
    let calls = database.calls.all().into_iter();
    let shared = calls.filter(|call| call.len() > 1 && call.contains(&5));
    assert_eq!(shared.count(), 2);
}

/// The guide says so.
#[tokio::test(start_paused = true)]
async fn without_the_guard_a_crash_takes_good_messages_with_it() {
    #[rustfmt::skip]
    let rows = [
        (Case { size: None, prefetch: 200, ..USUAL }, 199..=199),
        (Case { is_declared: false, ..USUAL }, 10..=19),
        (Case { is_single_active: true, ..USUAL }, 10..=19),
    ];
    for (case, lost) in rows {
        let (database, _) = play(Version::V4_3, Fault::Crash, case).await;
        let missing = BACKLOG + LATER - 1 - database.distinct_rows().len() as u32;
        assert!(lost.contains(&missing), "{missing}: {case:?}");
    }
}

/// Plays the fault whenever a handler gets a bad message of the backlog, and then adds more.
/// Returns the database and the dead letters.
async fn play(version: Version, fault: Fault, case: Case) -> (Database, Vec<u32>) {
    let arguments = |mut queue: QueueDeclare| {
        if case.is_single_active {
            queue = queue.single_active_consumer();
        }
        case.limit
            .into_iter()
            .fold(queue, QueueDeclare::delivery_limit)
    };
    let stage = Simulated::with(version, Quorum, arguments, |options| options).await;
    stage.fill(0..BACKLOG);

    let database = Database::default();
    'processes: loop {
        let client = connect(over_pipes(
            quick(ConnectOptions::new()),
            stage.broker.clone(),
        ))
        .await;
        if case.is_declared {
            let queue = QueueDeclare::new("work")
                .durable()
                .queue_type(Quorum)
                .passive();
            let topology = Topology::new().queue(arguments(queue));
            client.declare(topology).await.unwrap();
        }
        let (step, mut reached) = hang_at(case.bad);
        let handle = database.handler(step);
        let worker = client.worker("work").time_limit(2 * SECOND);
        let worker = worker.concurrency(case.concurrency).prefetch(case.prefetch);
        let running = match case.size {
            Some(size) => {
                Running::spawn(|stop| worker.run_batches(size, SECOND, handle, stop)).await
            }
            None => Running::spawn(|stop| worker.run(move |one| handle(vec![one]), stop)).await,
        };

        while timeout(20 * SECOND, reached.recv()).await.is_ok() {
            // The broker fills the prefetch meanwhile.
            sleep(SECOND).await;
            cut(&stage.broker);
            if fault == Fault::Crash {
                running.abort().await;
                continue 'processes;
            }
        }
        stage.fill(BACKLOG..BACKLOG + LATER);
        sleep(SECOND).await;
        running.stop().await;
        return (database, sorted(stage.ready("work.dead")));
    }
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
