//! A worker that keeps to a third party's limits. In virtual time.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::prelude::*;
use tokio::time::{Instant, sleep};

use super::batches::simulated::{SECOND, Simulated};
use crate::fixtures::queue::{Running, Seen, number, sorted};
use crate::support::*;

const MS: Duration = Duration::from_millis(1);

/// Notes when each call begins, and with which message.
async fn work<F>(
    worker: Worker,
    handle: impl Fn(u32, usize) -> F + Send + Sync + 'static,
) -> (Running, Seen<(Duration, u32)>)
where
    F: Future<Output = Result<(), HandlerError>> + Send + 'static,
{
    let (calls, began) = (Seen::default(), Instant::now());
    let noted = calls.clone();
    let handle = move |job: Arc<Delivery>| {
        let earlier = noted.all().len();
        noted.push((began.elapsed(), number(job.body())));
        handle(number(job.body()), earlier)
    };
    (Running::spawn(|stop| worker.run(handle, stop)).await, calls)
}

fn assert_within_rate(times: &[Duration], calls: u32, period: Duration) {
    for (earlier, later) in times.iter().zip(&times[calls as usize..]) {
        assert!(*later - *earlier >= period, "{earlier:?} and {later:?}");
    }
}

fn times(calls: &Seen<(Duration, u32)>) -> Vec<Duration> {
    calls.all().iter().map(|(time, _)| *time).collect()
}

#[tokio::test(start_paused = true)]
async fn no_period_has_more_calls_and_the_wait_uses_no_attempt() {
    for (calls, period, count) in [
        (1, 2 * SECOND, 40),
        (30, SECOND, 100),
        (700, 200 * MS, 2000),
    ] {
        let stage = Simulated::new(Quorum).await;
        stage.fill(0..count);
        let worker = stage.worker().rate_limit(calls, period).time_limit(MS);
        let (running, seen) = work(worker, |_, _| ready(Ok(()))).await;
        sleep(period * count / calls * 103 / 100 + 20 * MS).await;
        running.stop().await;

        assert_eq!(seen.all().len(), count as usize);
        assert_within_rate(&times(&seen), calls, period);
        assert_eq!(stage.client.metrics().retried, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn retries_and_the_calls_of_an_outage_count() {
    for kind in [Quorum, Stream] {
        let stage = Simulated::new(kind).await;
        stage.fill(0..5);
        let worker = stage.worker().rate_limit(1, SECOND).retries(5, MS);
        let (running, seen) = work(worker, |_, earlier| {
            ready(match earlier {
                0..5 => Err("busy".into()),
                5..10 => Err(HandlerError::unavailable("down")),
                _ => Ok(()),
            })
        })
        .await;
        sleep(60 * SECOND).await;
        running.stop().await;
        assert_eq!(seen.all().len(), 15);
        assert_within_rate(&times(&seen), 1, SECOND);
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_and_each_half_are_one_call_and_few_batches_wait() {
    let stage = Simulated::new(Quorum).await;
    stage.fill(0..40);
    let (seen, began) = (Seen::default(), Instant::now());
    let noted = seen.clone();
    let handle = move |jobs: Vec<Arc<Delivery>>| {
        noted.push((began.elapsed(), jobs.len() as u32));
        ready(if noted.all().len() == 1 {
            Err("no")
        } else {
            Ok(())
        })
    };
    let worker = stage.worker().rate_limit(1, 50 * SECOND).concurrency(5);
    let running = Running::spawn(|stop| worker.run_batches(4, SECOND, handle, stop)).await;
    sleep(SECOND).await;
    assert_eq!(stage.broker.queue("work").unacked(), 8);

    sleep(200 * SECOND).await;
    running.stop().await;
    assert_within_rate(&times(&seen), 1, 50 * SECOND);
    let sizes = Vec::from_iter(seen.all().into_iter().map(|(_, size)| size));
    assert_eq!(sorted(sizes[..4].to_vec()), [2, 2, 4, 4]);
    let handled: u32 = sizes[1..].iter().sum();
    assert_eq!(stage.ready("work").len() as u32, 40 - handled);
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_the_wait_and_loses_nothing_even_under_a_limit_of_0() {
    for (version, kind, is_ordered) in [
        (Version::V4_3, Classic, true),
        (Version::V4_3, Quorum, true),
        (Version::V4_3, Quorum, false),
        (Version::V4_0, Quorum, false),
    ] {
        let limit = |queue: QueueDeclare| match (kind, is_ordered) {
            (Quorum, false) => queue.delivery_limit(0),
            _ => queue,
        };
        let stage = Simulated::with(version, kind, limit, |options| options).await;
        stage.fill(0..30);
        let mut worker = stage.worker().rate_limit(1, 10 * SECOND);
        if is_ordered {
            worker = worker.ordered_by(|job| number(job.body()) % 2);
        }
        let (running, seen) = work(worker, |_, _| ready(Ok(()))).await;
        sleep(15 * SECOND).await;
        let began = Instant::now();
        running.stop().await;

        assert!(began.elapsed() < SECOND);
        assert_eq!(seen.all().len(), 2);
        let mut rest = stage.ready("work");
        if !is_ordered {
            rest = sorted([rest, stage.ready("work.dead")].concat());
        }
        assert_eq!(rest, Vec::from_iter(2..30), "{version:?} {kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_message_waits_until_the_consumer_timeout() {
    for prefetch in [0, 100] {
        let timeout = |queue: QueueDeclare| queue.argument("x-consumer-timeout", 10_000);
        let stage = Simulated::with(Version::V4_3, Quorum, timeout, |options| options).await;
        stage.fill(0..30);
        let worker = stage.worker().rate_limit(1, 2 * SECOND).prefetch(prefetch);
        let (running, seen) = work(worker, |_, _| ready(Ok(()))).await;
        sleep(61 * SECOND).await;
        running.stop().await;
        assert_eq!(
            (seen.all().len(), stage.client.metrics().delivered),
            (30, 30)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_the_broker_has_taken_back_leaves_its_turn_to_the_next() {
    let stage = Simulated::new(Classic).await;
    stage.fill(0..10);
    let worker = stage.worker().rate_limit(1, 10 * SECOND);
    let (running, seen) = work(worker, |_, _| ready(Ok(()))).await;
    sleep(SECOND).await;
    cut(&stage.broker);
    sleep(91 * SECOND).await;
    running.stop().await;
    let numbers = seen.all().into_iter().map(|(_, number)| number);
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter(0..10));
}

#[tokio::test(start_paused = true)]
async fn a_rate_without_a_call_in_time_is_refused() {
    let stage = Simulated::new(Quorum).await;
    for (calls, period) in [(0, SECOND), (1, Duration::ZERO), (1, Duration::MAX)] {
        let worker = || stage.worker().rate_limit(calls, period);
        let alone = worker().run(|_| ready(Ok::<_, String>(())), pending());
        let batches = worker().run_batches(2, SECOND, |_| ready(Ok::<_, String>(())), pending());
        for error in [alone.await.unwrap_err(), batches.await.unwrap_err()] {
            assert!(format!("{error:#}").contains("a rate limit"), "{error:#}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_call_begins_in_a_pause_that_the_handler_has_asked_for() {
    // The pauses of the first calls, which take a second more each, and when the next call begins.
    let cases: [(&[u64], u64); 4] = [
        (&[30], 31),
        (&[u64::MAX], 601),
        (&[30, 5], 31),
        (&[5, 0, 40], 43),
    ];
    for (pauses, expected) in cases {
        let stage = Simulated::new(Quorum).await;
        stage.fill(0..20);
        let worker = stage.worker().concurrency(pauses.len() as u16);
        let (running, seen) = work(worker, move |_, earlier| async move {
            let Some(pause) = pauses.get(earlier) else {
                return Ok(());
            };
            sleep(SECOND * (earlier as u32 + 1)).await;
            let pause = Duration::from_secs(*pause);
            Err(HandlerError::unavailable_for(pause, "too many requests"))
        })
        .await;
        sleep(10 * SECOND).await;
        // The pause outlasts the messages that wait for it.
        cut(&stage.broker);
        sleep(700 * SECOND).await;
        running.stop().await;

        assert_eq!(times(&seen)[pauses.len()].as_secs(), expected, "{pauses:?}");
        assert_eq!(seen.all().len(), 20 + pauses.len());
        assert_eq!(stage.client.metrics().retried, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn messages_that_wait_for_the_rate_keep_to_a_pause_too() {
    let stage = Simulated::new(Quorum).await;
    stage.fill(0..5);
    let (running, seen) = work(stage.worker().rate_limit(1, SECOND), |_, earlier| {
        ready(match earlier {
            0 | 1 => Err(HandlerError::unavailable_for(30 * SECOND, "later")),
            _ => Ok(()),
        })
    })
    .await;
    sleep(70 * SECOND).await;
    running.stop().await;
    let seconds = times(&seen).into_iter().map(|time| time.as_secs());
    assert_eq!(Vec::from_iter(seconds), [0, 30, 60, 61, 62, 63, 64]);
}

#[tokio::test(start_paused = true)]
async fn the_messages_that_wait_in_an_outage_take_no_turns_from_its_probe() {
    let stage = Simulated::new(Quorum).await;
    stage.fill(0..20);
    let worker = stage.worker().rate_limit(1, 2 * SECOND);
    let (running, seen) = work(worker, |_, earlier| {
        ready(match earlier {
            1 => Err(HandlerError::unavailable_for(3 * SECOND, "later")),
            3 => Err(HandlerError::unavailable("down")),
            _ => Ok(()),
        })
    })
    .await;
    sleep(12 * SECOND).await;
    running.stop().await;
    let seconds = times(&seen).into_iter().map(|time| time.as_secs());
    assert_eq!(Vec::from_iter(seconds), [0, 2, 5, 7, 9, 11]);
}
