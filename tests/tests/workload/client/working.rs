//! Reads with a `Worker`, with or without batches. Its handlers publish results, and fail now and then.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::prelude::*;
use fastrand::Rng;
use tokio::time::sleep;

use super::service::{Service, until};
use crate::queues::Kind;

/// A *steady* worker has two handlers and no prefetch. With calls of this length, it has a reserve
/// before it has handled so many messages.
const STEADY_CALL: Duration = Duration::from_millis(15);
const STEADY_QUOTA: usize = 80;

pub(super) async fn run(service: &Arc<Service>, quota: usize, mut rng: Rng) -> Result<(), Error> {
    let name = &service.queue.name;
    let (id, consume) = service.begin(Consume::new(name), &mut rng);
    let is_steady = service.queue.kind != Kind::Stream && rng.u8(..3) == 0;
    let prefetch = if is_steady {
        0
    } else {
        service.random_prefetch(&mut rng)
    };
    let largest_batch = if prefetch == 0 { 30 } else { prefetch };
    let batch_size = (!is_steady && rng.bool()).then(|| rng.u16(1..=largest_batch));
    let wait = Duration::from_millis(rng.choice([0, 5, 50]).unwrap());
    let worker = service
        .program
        .client
        .worker(name)
        .consume_options(|_| consume)
        .concurrency(if is_steady {
            2
        } else {
            rng.choice([1, 4, 20]).unwrap()
        })
        .prefetch(prefetch)
        .retries(3, Duration::from_millis(10));
    let handler = Arc::new(Handler {
        service: service.clone(),
        is_steady,
        messages: AtomicUsize::new(0),
        rng: Mutex::new(rng),
    });
    let quota = if is_steady {
        quota.max(STEADY_QUOTA)
    } else {
        quota
    };
    let stop = async {
        until(|| handler.messages.load(Ordering::Relaxed) >= quota || service.should_leave()).await;
        service.end(id);
    };
    let handler = handler.clone();
    let handle = move |batch| handler.clone().call(batch);
    match batch_size {
        Some(size) => worker.run_batches(size, wait, handle, stop).await,
        None => worker.run(move |one| handle(vec![one]), stop).await,
    }
}

struct Handler {
    service: Arc<Service>,
    is_steady: bool,
    /// How many the calls have got.
    messages: AtomicUsize,
    rng: Mutex<Rng>,
}

impl Handler {
    /// Fails only for a first attempt, so that no message is parked. Such a call has no effect.
    async fn call(self: Arc<Self>, batch: Vec<Arc<Delivery>>) -> Result<(), &'static str> {
        self.messages.fetch_add(batch.len(), Ordering::Relaxed);
        let mut rng = self.rng.lock().unwrap().fork();
        let fails = |delivery: &Arc<Delivery>| delivery.attempt() == 1 && rng.u8(..20) == 0;
        if self.service.queue.kind != Kind::Stream && batch.iter().any(fails) {
            return Err("the first attempt fails");
        }
        let verdict = &self.service.program.seed.verdict;
        for delivery in &batch {
            let handling = self.handle(delivery, rng.fork());
            verdict.require(0, "a handler", handling).await;
        }
        Ok(())
    }

    async fn handle(&self, delivery: &Delivery, mut rng: Rng) -> Result<(), Error> {
        let service = &self.service;
        let id = service.receive(delivery)?;
        match rng.u8(..8) {
            _ if self.is_steady => sleep(STEADY_CALL).await,
            0 => service.program.publish_result().await?,
            1..4 => sleep(Duration::from_millis(2)).await,
            _ => {}
        }
        // Each failed delivery ends a reserve.
        let verdict = match self.is_steady && rng.u8(..10) > 0 {
            true => Verdict::Ack,
            false => service.random_verdict(&mut rng),
        };
        match verdict {
            // The worker sends the ack.
            Verdict::Ack => service.program.history().remove(&service.queue, id),
            verdict => service.settle(id, delivery, verdict),
        }
    }
}
