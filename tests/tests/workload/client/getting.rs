//! Reads with `Client::get`, and may hold more deliveries than the connection has channels.

use std::error::Error as _;

use amqp_client::prelude::*;
use fastrand::Rng;
use tokio::time::sleep;

use super::service::{IDLE, Service};
use crate::ledger::Id;
use crate::verdict::ensure;

pub(super) async fn run(service: &Service, mut quota: usize, mut rng: Rng) -> Result<(), Error> {
    let hoard = rng.choice([3, 20, 200, 200]).unwrap();
    let mut held = Vec::new();
    let mut got = Ok(None);
    while quota > 0 && got.is_ok() && !service.is_done() {
        got = get(service, &mut rng).await;
        match got.as_mut().map(Option::take) {
            Ok(Some(delivery)) => {
                quota -= 1;
                held.push((service.receive(&delivery)?, delivery));
                if held.len() < hoard && quota > 0 {
                    continue;
                }
            }
            Ok(None) | Err(_) => sleep(IDLE).await,
        }
        settle(service, &mut held, &mut rng)?;
    }
    settle(service, &mut held, &mut rng)?;
    got.map(drop)
}

/// Goes on after a dropped call, and after a message that is too large.
async fn get(service: &Service, rng: &mut Rng) -> Result<Option<Delivery>, Error> {
    let Service { program, queue, .. } = service;
    let count_drop = || {
        *program
            .history()
            .dropped_gets
            .entry(queue.clone())
            .or_default() += 1
    };
    loop {
        let get = program.client.get(&queue.name);
        match service.may_drop(rng, get, count_drop).await {
            Some(Err(error)) if error.kind() == ErrorKind::MessageTooLarge => {
                let report = error.source().unwrap().downcast_ref().unwrap();
                ensure(program.history().report(report), || format!("{error:#}"))?;
            }
            Some(got) => return got,
            None => {}
        }
    }
}

fn settle(service: &Service, held: &mut Vec<(Id, Delivery)>, rng: &mut Rng) -> Result<(), Error> {
    rng.shuffle(held);
    for (id, delivery) in held.drain(..) {
        match service.random_verdict(rng) {
            // To drop the delivery has the same effect.
            verdict @ Verdict::RequeueAsFailed if rng.bool() => {
                service.program.history().intend(id, verdict)
            }
            verdict => service.settle(id, &delivery, verdict)?,
        }
    }
    Ok(())
}
