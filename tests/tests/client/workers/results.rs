//! A handler that returns the messages to publish.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::prelude::*;
use tokio::time::{Instant, sleep};

use super::batches::simulated::{KINDS, SECOND, Simulated};
use crate::fixtures::queue::{Queue, Running, Seen, Stage, number, sorted};
use crate::support::*;

on_each_stage!(
    a_full_queue_holds_up_only_its_own_results,
    a_stop_gives_the_messages_of_a_key_back_in_order
);

const VERSIONS: [Version; 2] = [Version::V4_0, Version::V4_3];

pub(super) type Results = Result<Vec<Publication>, HandlerError>;

fn result(queue: &str, number: u32) -> Publication {
    Publication::new("", queue, Message::new(number.to_string())).unwrap()
}

pub(super) fn rejecting(queue: QueueDeclare) -> QueueDeclare {
    queue.max_length(1).overflow(QueueOverflow::RejectPublish)
}

/// Starts a worker whose handler maps the number of a message to its results. Notes each call.
pub(super) async fn serve(
    worker: Worker,
    results_of: impl Fn(u32) -> Results + Send + Sync + 'static,
) -> (Running, Seen<u32>) {
    let calls = Seen::default();
    let noted = calls.clone();
    let handle = move |job: Arc<Delivery>| {
        noted.push(number(job.body()));
        ready(results_of(number(job.body())))
    };
    let running = Running::spawn(|stop| worker.run_with_results(handle, stop));
    (running.await, calls)
}

/// Adds the queue `next`, and `full`, which has no room until it is purged.
async fn with_targets(stage: Simulated) -> Simulated {
    let classic = |name| QueueDeclare::new(name).durable().queue_type(Classic);
    let topology = Topology::new().queue(classic("next"));
    let topology = topology.queue(rejecting(classic("full")));
    stage.client.declare(topology).await.unwrap();
    assert!(stage.broker.queue("full").put("99"));
    stage
}

async fn a_full_queue_holds_up_only_its_own_results(stage: Stage) {
    let jobs = Queue::new(stage, Quorum).await;
    let next = Queue::new(stage, Quorum).await;
    let full = Queue::with(stage, Classic, rejecting).await;
    full.fill(99..100).await;
    jobs.fill(0..20).await;

    let client = jobs.client().await;
    let names = [next.name.clone(), full.name.clone()];
    let results_of = move |number| {
        let targets = names.iter().take(if number == 0 { 2 } else { 1 });
        Ok(Vec::from_iter(targets.map(|queue| result(queue, number))))
    };
    let (running, calls) = serve(client.worker(&jobs.name).concurrency(2), results_of).await;
    next.until_ready(20).await;
    until("repeats", || client.metrics().retries > 2).await;

    full.operator.queue_purge(&full.name).await.unwrap();
    full.until_ready(1).await;
    running.stop().await;
    assert_eq!(sorted(calls.all()), Vec::from_iter(0..20));
    assert_eq!(sorted(next.rest().await), Vec::from_iter(0..20));
    assert_eq!(full.rest().await, [0]);
    assert!(jobs.rest().await.is_empty());
}

/// The acks of the last calls fetch further messages, which RabbitMQ must not put in front.
async fn a_stop_gives_the_messages_of_a_key_back_in_order(stage: Stage) {
    let jobs = Queue::with(stage, Quorum, |queue| queue.delivery_limit(20)).await;
    jobs.fill(0..300).await;
    let client = jobs.client_that_knows().await;
    let calls = Seen::default();
    let noted = calls.clone();
    let (stopping, signal) = tokio::sync::watch::channel(());
    let handle = move |job: Arc<Delivery>| {
        noted.push(number(job.body()));
        let mut signal = signal.clone();
        async move {
            let _ = signal.changed().await;
            sleep(SECOND / 10).await;
            Ok::<_, HandlerError>(None)
        }
    };
    let stop = async {
        calls.at_least(5).await;
        drop(stopping);
    };
    let worker = client.worker(&jobs.name).prefetch(100);
    let worker = worker.ordered_by(|job| number(job.body()) % 5);
    worker.run_with_results(handle, stop).await.unwrap();

    let handled = calls.all().len() as u32;
    assert_eq!(sorted(calls.all()), Vec::from_iter(0..handled));
    jobs.until_ready(300 - handled).await;
    let rest = jobs.rest().await;
    match stage.version {
        // It shuffles what goes back together, so the worker handles all that it has taken.
        amqp_tests::Version::V3_10 => assert_eq!(sorted(rest), Vec::from_iter(handled..300)),
        _ => assert_eq!(rest, Vec::from_iter(5..300)),
    }
}

#[derive(Debug, Clone, Copy)]
enum Obstacle {
    FullQueue,
    Alarm,
    QueueDown,
}

impl Obstacle {
    fn begin(self, stage: &Simulated) -> &'static str {
        match self {
            Obstacle::FullQueue => return "full",
            Obstacle::Alarm => stage.broker.block("low on memory"),
            Obstacle::QueueDown => _ = stage.broker.queue("next").make_unavailable(),
        }
        "next"
    }

    fn end(self, stage: &Simulated) {
        match self {
            Obstacle::FullQueue => _ = stage.broker.queue("full").purge(),
            Obstacle::Alarm => stage.broker.unblock(),
            Obstacle::QueueDown => _ = stage.broker.queue("next").make_available(),
        }
    }
}

const OBSTACLES: [Obstacle; 3] = [Obstacle::FullQueue, Obstacle::Alarm, Obstacle::QueueDown];

#[tokio::test(start_paused = true)]
async fn a_wait_uses_no_attempt_and_keeps_the_id_and_health_says_so() {
    for (kind, obstacle) in KINDS
        .map(|kind| OBSTACLES.map(|each| (kind, each)))
        .concat()
    {
        let row = format!("{obstacle:?} on {kind:?}");
        let stage = with_targets(Simulated::new(kind).await).await;
        let target = obstacle.begin(&stage);
        // Only the first message has a result.
        let results_of = move |number| Ok(Vec::from_iter((number == 0).then(|| result(target, 0))));
        let worker = stage.worker().time_limit(SECOND).retries(0, SECOND);
        let (running, calls) = serve(worker, results_of).await;
        stage.fill(0..30);

        sleep(100 * SECOND).await;
        let health = stage.client.health().to_string();
        assert!(
            health.contains(&format!("for the queue '{target}'")),
            "{row}: {health}"
        );
        assert_eq!(stage.broker.queue("work").unacked(), 1, "{row}");

        obstacle.end(&stage);
        sleep(40 * SECOND).await;
        assert_eq!(stage.client.health().not_ready(), [], "{row}");
        assert_eq!(stage.broker.queue("work").unacked(), 0, "{row}");
        assert_eq!(sorted(calls.all()), Vec::from_iter(0..30), "{row}");
        let stored = stage.broker.queue(target).messages();
        let mut ids = Vec::from_iter(stored.iter().map(|each| each.properties().message_id));
        ids.dedup();
        assert!(matches!(ids[..], [Some(_)]), "{row}: {ids:?}");
        assert_eq!(stage.client.metrics().parked, 0, "{row}");
        running.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_fails_publishes_nothing() {
    let stage = with_targets(Simulated::new(Quorum).await).await;
    stage.fill(0..7);
    let handle = async |job: Arc<Delivery>| {
        let number = number(job.body());
        match number {
            0 => return Err("no stock"),
            1 => std::panic::resume_unwind(Box::new("a bug")),
            2 => pending().await,
            3 => _ = job.reject(),
            4 => _ = job.ack(),
            _ => {}
        }
        Ok([0, 1].into_iter().map(move |index| match (number, index) {
            (5, 1) => std::panic::resume_unwind(Box::new("a bug in the iterator")),
            _ => result("next", number),
        }))
    };
    let worker = stage.worker().time_limit(SECOND).retries(0, SECOND);
    let run = worker.run_with_results(handle, sleep(5 * SECOND));
    run.await.unwrap();
    assert_eq!(sorted(stage.ready("next")), [4, 4, 6, 6]);
    assert_eq!(sorted(stage.ready("work.parked")), [0, 1, 2, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_bad_result_fails_its_message_and_is_named() {
    let to = |exchange, key, message| Publication::new(exchange, key, message).unwrap();
    let long_id = message("0").message_id("x".repeat(256));
    let long_header = message("0").header("note", "x".repeat(200_000));
    // Only a fault that the client finds is retried, because no other result is stored then.
    for (bad, name, is_retried) in [
        (to("", "next", long_id), "queue 'next'", true),
        (to("", "next", long_header), "queue 'next'", true),
        (to("", "nowhere", message("0")), "queue 'nowhere'", false),
        (
            to("missing", "a", message("0")),
            "exchange 'missing'",
            false,
        ),
        (
            to("", "next", message("0").user_id("another")),
            "406",
            false,
        ),
    ] {
        for has_others in [false, true] {
            let stage = with_targets(Simulated::new(Quorum).await).await;
            let bad = bad.clone();
            let results_of = move |number| {
                let good = (has_others || number > 0).then(|| result("next", number));
                let bad = (number == 0).then(|| bad.clone());
                Ok(good.into_iter().chain(bad).collect())
            };
            let (running, calls) = serve(stage.worker().retries(1, SECOND), results_of).await;
            stage.fill(0..5);
            sleep(35 * SECOND).await;
            running.stop().await;

            let parked = stage.broker.queue("work.parked").messages();
            assert_eq!(stage.ready("work.parked"), [0], "{name}");
            let headers = parked[0].headers();
            let error = headers.get_str("x-error").unwrap();
            assert!(error.contains(name), "{error}");
            assert_eq!(calls.all().len(), 5 + usize::from(is_retried), "{name}");
            let stored = stage.ready("next");
            assert!((1..5).all(|number| stored.contains(&number)), "{name}");
            assert!(!(is_retried && stored.contains(&0)), "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_sends_the_results_of_running_calls_and_ends_only_the_waiting() {
    for (kind, obstacle) in KINDS
        .map(|kind| OBSTACLES.map(|each| (kind, each)))
        .concat()
    {
        // During an alarm, a stream's message cannot be parked either.
        if matches!((kind, obstacle), (Stream, Obstacle::Alarm)) {
            continue;
        }
        let row = format!("{obstacle:?} on {kind:?}");
        let stage = with_targets(Simulated::new(kind).await).await;
        let target = obstacle.begin(&stage);
        stage.fill(0..2);
        let handle = move |job: Arc<Delivery>| async move {
            if number(job.body()) == 0 {
                return Ok::<_, &str>([result(target, 0)]);
            }
            sleep(11 * SECOND).await;
            Ok([result("work.dead", 1)])
        };

        let began = Instant::now();
        let run = stage.worker().run_with_results(handle, sleep(10 * SECOND));
        run.await.unwrap();
        assert!(began.elapsed() < 20 * SECOND, "{row}");
        let (sent, left): (&[u32], &[u32]) = match obstacle {
            Obstacle::Alarm => (&[], &[0, 1]),
            Obstacle::FullQueue | Obstacle::QueueDown => (&[1], &[0]),
        };
        let keeper = if kind == Stream {
            "work.parked"
        } else {
            "work"
        };
        assert_eq!(stage.ready("work.dead"), sent, "{row}");
        assert_eq!(sorted(stage.ready(keeper)), left, "{row}");
        assert_eq!(stage.client.metrics().losses, 0, "{row}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_result_holds_up_its_key_alone() {
    let stage = with_targets(Simulated::new(Quorum).await).await;
    stage.fill(0..10);
    let worker = stage.worker().ordered_by(|job| number(job.body()) % 2);
    let target = |number| if number == 2 { "full" } else { "next" };
    let (running, _) = serve(worker, move |number| {
        Ok(vec![result(target(number), number)])
    })
    .await;
    sleep(60 * SECOND).await;
    assert_eq!(sorted(stage.ready("next")), [0, 1, 3, 5, 7, 9]);

    stage.broker.queue("full").purge();
    sleep(20 * SECOND).await;
    assert_eq!(stage.ready("next")[6..], [4, 6, 8]);
    running.stop().await;
}

/// The result waits in the publisher, for the connection that the broker has just cut.
#[tokio::test(start_paused = true)]
async fn no_result_is_sent_for_a_delivery_that_the_broker_has_taken_back() {
    for delay in [Duration::ZERO, SECOND] {
        let stage = with_targets(Simulated::new(Quorum).await).await;
        stage.fill(0..1);
        let broker = stage.broker.clone();
        let handle = move |job: Arc<Delivery>| {
            let broker = broker.clone();
            async move {
                if job.redelivered() {
                    return Ok::<_, &str>([result("next", 2)]);
                }
                cut(&broker);
                if !delay.is_zero() {
                    sleep(delay).await;
                }
                Ok([result("next", 1)])
            }
        };
        let run = stage.worker().run_with_results(handle, sleep(60 * SECOND));
        run.await.unwrap();
        assert_eq!(stage.ready("next"), [2], "{delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_high_prefetch_puts_no_more_waiting_messages_at_risk() {
    let low_limit = |queue: QueueDeclare| queue.delivery_limit(3);
    let stage = Simulated::with(Version::V4_3, Quorum, low_limit, |options| options);
    let stage = with_targets(stage.await).await;
    stage.fill(0..50);
    let results_of = |number| Ok(vec![result("full", number)]);
    let (running, _) = serve(stage.worker().prefetch(100), results_of).await;
    for _ in 0..8 {
        sleep(3 * SECOND).await;
        cut(&stage.broker);
    }
    running.stop().await;
    assert_eq!(stage.ready("work.dead").len(), 0);

    // A stop parks the waiting messages of a stream.
    let stage = with_targets(Simulated::new(Stream).await).await;
    stage.fill(0..50);
    let (running, _) = serve(stage.worker().prefetch(100), results_of).await;
    sleep(10 * SECOND).await;
    running.stop().await;
    assert_eq!(stage.ready("work.parked").len(), 10);
}

#[tokio::test(start_paused = true)]
async fn interruptions_take_no_waiting_message_to_its_delivery_limit() {
    // With 3 of these messages, others go on. With 30, they occupy each handler.
    for (version, stuck) in VERSIONS
        .map(|version| [(version, 3), (version, 30)])
        .concat()
    {
        for obstacle in [Obstacle::FullQueue, Obstacle::Alarm] {
            let row = format!("{obstacle:?} for {stuck} on {version:?}");
            let stage = Simulated::with(version, Quorum, |queue| queue, |options| options);
            let stage = with_targets(stage.await).await;
            let target = obstacle.begin(&stage);
            let results_of = move |number| {
                Ok(Vec::from_iter(
                    (number < 100).then(|| result(target, number)),
                ))
            };
            let (running, calls) = serve(stage.worker(), results_of).await;
            stage.fill(0..stuck);
            for _ in 0..30 {
                sleep(90 * SECOND).await;
                cut(&stage.broker);
            }

            stage.fill(100..101);
            sleep(20 * SECOND).await;
            let (has_room, most_dropped) = match obstacle {
                // No copy can be saved, so each interruption counts against one message.
                Obstacle::Alarm => (false, 1),
                _ => (stuck == 3, 0),
            };
            assert!(!has_room || calls.all().contains(&100), "{row}");
            let dropped = stage.ready("work.dead");
            assert!(dropped.len() <= most_dropped, "{row}: {dropped:?}");
            assert_eq!(stage.client.metrics().parked, 0, "{row}");
            running.abort().await;
        }
    }
}
