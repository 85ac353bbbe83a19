//! Reads with a `Worker`, whose handlers publish results, and fail now and then.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::prelude::*;
use fastrand::Rng;
use tokio::time::sleep;

use super::service::{Service, until};
use crate::queues::Kind;

pub(super) async fn run(service: &Arc<Service>, quota: usize, mut rng: Rng) -> Result<(), Error> {
    let name = &service.queue.name;
    let (id, consume) = service.begin(Consume::new(name), &mut rng);
    let worker = service
        .program
        .client
        .worker(name)
        .consume_options(|_| consume)
        .concurrency(rng.choice([1, 4, 20]).unwrap())
        .prefetch(service.random_prefetch(&mut rng))
        .retries(3, Duration::from_millis(10));
    let handler = Arc::new(Handler {
        service: service.clone(),
        calls: AtomicUsize::new(0),
        rng: Mutex::new(rng),
    });
    let stop = async {
        until(|| handler.calls.load(Ordering::Relaxed) >= quota || service.should_leave()).await;
        service.end(id);
    };
    let handler = handler.clone();
    worker
        .run(move |delivery| handler.clone().call(delivery), stop)
        .await
}

struct Handler {
    service: Arc<Service>,
    calls: AtomicUsize,
    rng: Mutex<Rng>,
}

impl Handler {
    /// Fails only a first attempt, so that no message is parked.
    async fn call(self: Arc<Self>, delivery: Arc<Delivery>) -> Result<(), &'static str> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let mut rng = self.rng.lock().unwrap().fork();
        if self.service.queue.kind != Kind::Stream && delivery.attempt() == 1 && rng.u8(..20) == 0 {
            return Err("the first attempt fails");
        }
        let verdict = &self.service.program.seed.verdict;
        verdict
            .require(0, "a handler", self.handle(&delivery, rng))
            .await;
        Ok(())
    }

    async fn handle(&self, delivery: &Delivery, mut rng: Rng) -> Result<(), Error> {
        let service = &self.service;
        let id = service.receive(delivery)?;
        match rng.u8(..8) {
            0 => service.program.publish_result().await?,
            1..4 => sleep(Duration::from_millis(2)).await,
            _ => {}
        }
        match service.random_verdict(&mut rng) {
            // The worker sends the ack.
            Verdict::Ack => service.program.history().remove(&service.queue, id),
            verdict => service.settle(id, delivery, verdict),
        }
    }
}
