//! Workers, from their start to their stop.

use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use amqp_client::prelude::*;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::trial::{Trial, number, timed};

const BATCH_SIZE: u16 = 250;
const BATCH_WAIT: Duration = Duration::from_millis(5);
const OUTAGE: Duration = Duration::from_millis(200);

/// The first start, at which the worker also creates its retry queue and its parked queue.
pub(super) async fn worker(trial: &Trial) -> Duration {
    succeed(trial, trial.client.worker(&trial.queue)).await
}

/// A later start, at which those queues exist.
pub(super) async fn restart(trial: &Trial) -> Duration {
    run(trial, trial.near.worker(&trial.queue), || Ok(())).await;
    worker(trial).await
}

/// Each message has a key of its own, so none has to wait for another.
pub(super) async fn ordered_by(trial: &Trial) -> Duration {
    let worker = trial.client.worker(&trial.queue);
    succeed(trial, worker.ordered_by(|message| number(message.body()))).await
}

async fn succeed(trial: &Trial, worker: Worker) -> Duration {
    let time = run(trial, worker, || Ok(())).await;

    expect_moved(trial, Moved::default()).await;
    time
}

pub(super) async fn batches(trial: &Trial) -> Duration {
    trial.fill(&trial.queue).await;
    let (handled, stop) = stop_after(trial.size);
    let handle = move |batch: Vec<Arc<Delivery>>| {
        handled.send_modify(|count| *count += batch.len());
        ready(Ok::<_, HandlerError>(()))
    };
    let worker = trial.client.worker(&trial.queue);
    let running = worker.run_batches(BATCH_SIZE, BATCH_WAIT, handle, stop);
    let time = timed(async { running.await.unwrap() }).await;

    expect_moved(trial, Moved::default()).await;
    time
}

/// Each message fails once, and moves to the retry queue.
pub(super) async fn retry(trial: &Trial) -> Duration {
    let worker = trial.client.worker(&trial.queue);
    let time = run(trial, worker, || Err("failed".into())).await;

    let moved = Moved {
        retried: trial.size,
        parked: 0,
    };
    expect_moved(trial, moved).await;
    time
}

/// Each message fails for good, and moves to the parked queue.
pub(super) async fn park(trial: &Trial) -> Duration {
    let worker = trial.client.worker(&trial.queue);
    let time = run(trial, worker, || Err(HandlerError::permanent("failed"))).await;

    let moved = Moved {
        retried: 0,
        parked: trial.size,
    };
    expect_moved(trial, moved).await;
    time
}

/// The first calls report an outage. The time counts from the first call that succeeds, because
/// the pauses before that call do not depend on the link.
pub(super) async fn outage(trial: &Trial) -> Duration {
    trial.fill(&trial.queue).await;
    let (handled, stop) = stop_after(trial.size);
    let first_call = OnceLock::new();
    let first_success = Arc::new(OnceLock::new());
    let recovered = first_success.clone();
    let handle = move |_| {
        if first_call.get_or_init(Instant::now).elapsed() < OUTAGE {
            return ready(Err(HandlerError::unavailable("down")));
        }
        recovered.get_or_init(Instant::now);
        handled.send_modify(|count| *count += 1);
        ready(Ok(()))
    };
    let worker = trial.client.worker(&trial.queue);
    worker.run(handle, stop).await.unwrap();
    let time = first_success.get().unwrap().elapsed();

    expect_moved(trial, Moved::default()).await;
    time
}

/// Fills the queue, and runs the worker until its handler has given `result` for each message.
async fn run(trial: &Trial, worker: Worker, result: fn() -> Result<(), HandlerError>) -> Duration {
    trial.fill(&trial.queue).await;
    let (handled, stop) = stop_after(trial.size);
    let handle = move |_| {
        handled.send_modify(|count| *count += 1);
        ready(result())
    };
    timed(async { worker.run(handle, stop).await.unwrap() }).await
}

/// Returns a counter, and a future that ends when the counter has reached `messages`.
fn stop_after(messages: usize) -> (watch::Sender<usize>, impl Future<Output = ()>) {
    let (handled, mut counts) = watch::channel(0);
    let stop = async move {
        counts.wait_for(|count| *count >= messages).await.unwrap();
    };
    (handled, stop)
}

#[derive(Default)]
struct Moved {
    retried: usize,
    parked: usize,
}

/// Also shows that the worker has declared its queues, and marks them for the clean-up.
async fn expect_moved(trial: &Trial, moved: Moved) {
    trial.name("retry.0");
    trial.name("retry.100");
    trial.expect_left(0).await;

    let retry_queue = trial.name("retry.101");
    trial.expect_length(&retry_queue, moved.retried).await;
    let parked_queue = trial.name("parked");
    trial.expect_length(&parked_queue, moved.parked).await;
}
