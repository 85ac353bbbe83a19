//! A worker handles each message until it succeeds or is parked.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::Client;
use amqp_client::client::{Delivery, FailureReason, Worker};
use amqp_test_support::wait::until;
use amqp_tests::Log;
use tokio::sync::{RwLock, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::stage::*;

const DELAY: Duration = Duration::from_millis(20);

/// A handler that always fails for `bad`, and at the first attempt for `flaky`.
#[derive(Default)]
struct Handler {
    calls: Mutex<Vec<(String, u32)>>,
    /// Whoever holds this lock stops the handling of all other messages.
    gate: RwLock<()>,
}

impl Handler {
    async fn handle(self: Arc<Self>, delivery: Arc<Delivery>) -> Result<(), &'static str> {
        let (body, attempt) = (text(delivery.body()), delivery.attempt());
        self.calls.lock().unwrap().push((body.clone(), attempt));
        if body == "bad" || (body == "flaky" && attempt == 1) {
            return Err("on purpose");
        }
        drop(self.gate.read().await);
        Ok(())
    }

    fn attempts(&self, body: &str) -> Vec<u32> {
        let calls = self.calls.lock().unwrap();
        Vec::from_iter(calls.iter().filter(|it| it.0 == body).map(|it| it.1))
    }

    async fn called(&self, body: &str, times: usize) {
        let what = format!("{times} calls for {body}");
        until(&what, async || self.attempts(body).len() >= times).await;
    }
}

/// Runs a worker until `script` has ended.
async fn run<T>(worker: Worker, script: impl AsyncFnOnce(&Handler) -> T) -> (Arc<Handler>, T) {
    let (handler, (stop, stopped)) = (Arc::<Handler>::default(), oneshot::channel::<()>());
    let shared = handler.clone();
    let work = worker.run(move |it| shared.clone().handle(it), async {
        let _ = stopped.await;
    });
    let script = async {
        let _stop = stop;
        script(&handler).await
    };
    let ((), result) = tokio::join!(async { work.await.unwrap() }, script);
    (handler, result)
}

/// Closes the client, so that unacked messages show too.
async fn assert_nothing_is_left(stage: &Stage, client: &Client, queue: &str) {
    client.close().await.unwrap();
    for suffix in ["", ".retry.101", ".retry.102", ".parked"] {
        let queue = format!("{queue}{suffix}");
        assert_eq!(stage.drain(&queue).await, [""; 0], "in {queue}");
    }
}

pub(crate) async fn handle(stage: &Stage) -> Verdict {
    let ((client, queue), bodies) = (stage.with(classic).await, numbers(0..30));
    put(&client, &queue, &bodies).await;
    let (handler, ()) = run(client.worker(&queue), async |handler| {
        for body in &bodies {
            handler.called(body, 1).await;
        }
    })
    .await;
    assert_eq!(handler.calls.lock().unwrap().len(), 30);
    assert_nothing_is_left(stage, &client, &queue).await;
    Ok(())
}

pub(crate) async fn retry(stage: &Stage) -> Verdict {
    let (client, queue) = stage.with(classic).await;
    put(&client, &queue, &["flaky"]).await;
    let worker = client.worker(&queue).retries(2, DELAY);
    let (handler, ()) = run(worker, async |it| it.called("flaky", 2).await).await;
    assert_eq!(handler.attempts("flaky"), [1, 2]);
    assert_nothing_is_left(stage, &client, &queue).await;
    Ok(())
}

/// Leaves `bad` in the queue of parked messages.
async fn fail_for_good(stage: &Stage) -> (Client, String) {
    let (client, queue) = stage.with(classic).await;
    put(&client, &queue, &["bad"]).await;
    let worker = client.worker(&queue).retries(2, DELAY);
    let (handler, ()) = run(worker, async |it| it.called("bad", 3).await).await;
    assert_eq!(handler.attempts("bad"), [1, 2, 3]);
    (client, queue)
}

pub(crate) async fn park(stage: &Stage) -> Verdict {
    let (client, queue) = fail_for_good(stage).await;
    assert_eq!(stage.drain(&format!("{queue}.parked")).await, ["bad"]);
    assert_nothing_is_left(stage, &client, &queue).await;
    Ok(())
}

pub(crate) async fn replay(stage: &Stage) -> Verdict {
    let (client, queue) = fail_for_good(stage).await;
    put(&client, &format!("{queue}.parked"), &["other"]).await;
    assert_eq!(client.replay_parked(&queue).await.unwrap(), 2);
    assert_eq!(stage.drain(&queue).await, ["bad", "other"]);
    assert_nothing_is_left(stage, &client, &queue).await;
    Ok(())
}

/// The queue is full when a retry is due.
pub(crate) async fn full_queue(stage: &Stage) -> Verdict {
    let (client, queue) = stage.with(short).await;
    put(&client, &queue, &["flaky"]).await;
    let worker = client.worker(&queue).concurrency(1).prefetch(1);
    let worker = worker.retries(1, Duration::from_secs(1));
    let (_, verdict) = run(worker, async |handler| {
        let gate = handler.gate.write().await;
        handler.called("flaky", 1).await;
        let (once, mut taken) = (client.publisher().attempts(1), Vec::new());
        for body in numbers(0..20) {
            match once.publish("", &*queue, message(&body)).await {
                Ok(_) => taken.push(body),
                Err(it) => assert!(matches!(it.reason, FailureReason::Rejected), "{it:#}"),
            }
            sleep(Duration::from_millis(100)).await;
        }
        drop(gate);
        for body in &taken {
            handler.called(body, 1).await;
        }
        let retry = async {
            while handler.attempts("flaky").len() < 2 {
                sleep(Duration::from_millis(100)).await;
            }
        };
        let retry = timeout(LONGEST_WAIT, retry).await;
        retry.expect("the retry comes");
        if taken.len() < 20 {
            Ok(())
        } else {
            Err(NO_LIMIT)
        }
    })
    .await;
    assert_nothing_is_left(stage, &client, &queue).await;
    verdict
}

/// Retries that wait do not keep a worker from other messages, and a stop loses none of them.
pub(crate) async fn waiting_retries(stage: &Stage) -> Verdict {
    let (client, queue) = stage.with(classic).await;
    put(&client, &queue, &["bad"; 8]).await;
    put(&client, &queue, &["good"]).await;
    let worker = client.worker(&queue).concurrency(2);
    let worker = worker.retries(1, Duration::from_secs(600));
    let (handler, health) = run(worker, async |handler| {
        let end = Instant::now() + stage.patience;
        while handler.attempts("good").is_empty() && Instant::now() < end {
            sleep(DELAY).await;
        }
        client.health().to_string()
    })
    .await;
    client.close().await.unwrap();
    let mut left = stage.drain(&queue).await;
    left.extend(stage.drain(&format!("{queue}.retry.101")).await);
    left.retain(|it| it == "bad");
    assert_eq!(left, ["bad"; 8]);
    match handler.attempts("good").len() {
        0 if health.contains("no room for more retries") => Err(Lacks(
            "waiting retries count towards the prefetch, as health says",
        )),
        0 => panic!("the worker stands still, but its health is: {health}"),
        _ => Ok(()),
    }
}

/// Lets `bad` fail until it is parked. Neither a retry nor a replay may add it to the stream again.
async fn fail_on_stream(stage: &Stage, client: &Client, queue: &str) {
    let (handler, ()) = run(client.worker(queue).retries(3, DELAY), async |handler| {
        // The worker gets only what is published after its start.
        until("the worker to start", async || {
            put(client, queue, &["hello"]).await;
            sleep(DELAY).await;
            !handler.attempts("hello").is_empty()
        })
        .await;
        put(client, queue, &["bad"]).await;
        handler.called("bad", 4).await;
    })
    .await;
    assert_eq!(handler.attempts("bad"), [1, 2, 3, 4]);
    let stranger = stage.client().await;
    let refusal = stranger.replay_parked(queue).await.unwrap_err();
    assert!(refusal.to_string().contains("stream"), "{refusal:#}");
    assert_eq!(stage.arrivals(&format!("{queue}.parked")).await, ["bad"]);
    let stored = stage.read_stream(queue).await.unwrap_or_default();
    assert_eq!(stored.iter().filter(|it| *it == "bad").count(), 1);
}

pub(crate) async fn stream(stage: &Stage) -> Verdict {
    stage.has_streams().await?;
    let (client, queue) = stage.with(crate::stage::stream).await;
    fail_on_stream(stage, &client, &queue).await;
    Ok(())
}

/// The stream is not in the client's topology.
pub(crate) async fn foreign_stream(stage: &Stage) -> Verdict {
    stage.has_streams().await?;
    let (client, queue) = (stage.client().await, stage.name("work"));
    stage.plant(crate::stage::stream(&queue), "old").await;
    fail_on_stream(stage, &client, &queue).await;
    Ok(())
}

pub(crate) async fn dead_letter_failures(stage: &Stage) -> Verdict {
    let (client, queue, dead) = stage.with_dead_letter_queue().await;
    put(&client, &queue, &["bad"]).await;
    let log = Log::of_this_thread(tracing::Level::WARN);
    let worker = client.worker(&queue).dead_letter_failures();
    run(worker, async |it| it.called("bad", 1).await).await;
    let parks = log.count("parks its failures") > 0;
    let place = if parks {
        format!("{queue}.parked")
    } else {
        dead
    };
    assert_eq!(stage.arrivals(&place).await, ["bad"]);
    assert_nothing_is_left(stage, &client, &queue).await;
    match parks {
        true => Err(Lacks(
            "the worker does not know that the broker dead-letters, so it parks",
        )),
        false => Ok(()),
    }
}
