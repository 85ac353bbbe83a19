//! Reads with `consume_tx`, and commits batches with their results. Now and then a result goes to
//! an exchange that does not exist.

use amqp_client::Overflow;
use amqp_client::prelude::*;
use amqp_tests::Version;
use fastrand::Rng;
use tokio::time::timeout;

use super::service::{IDLE, Service, removes};
use crate::ledger::Id;
use crate::queues::Kind;
use crate::verdict::ensure;

type Deliveries = Vec<(Id, TxDelivery)>;

pub(super) async fn run(service: &Service, quota: usize, mut rng: Rng) -> Result<(), Error> {
    let prefetch = service.random_prefetch(&mut rng);
    let consume = Consume::new(&service.queue.name).prefetch(prefetch);
    let (id, mut consume) = service.begin(consume, &mut rng);
    // Such a queue raises the prefetch with each requeue that reaches the delivery limit
    // (`rabbit_fifo:return`). With a small budget, the excess would stall the answer to a commit.
    if service.program.seed.version == Version::V3_10 && service.queue.kind == Kind::Quorum {
        consume = consume.budget(64 << 20, Overflow::default());
    }
    let start = service.program.client.consume_tx(consume);
    let started = service.may_drop(&mut rng, start, || service.end(id));
    let Some(mut subscription) = started.await.transpose()? else {
        return Ok(());
    };
    // Each commit waits for the disk, so small batches get less work.
    let mut commits = 0..30;
    // Each refusal lengthens the delay before its delivery comes again.
    let mut refusals = 0..2;
    let (mut taken, mut failed_commits) = (0, 0);
    while taken < quota && commits.next().is_some() {
        let size = rng.choice([1, 5, 20, 120]).unwrap();
        let batch = collect(service, &mut subscription, size).await?;
        if batch.is_empty() {
            break;
        }
        check_prefetch(&batch, prefetch.into())?;
        taken += batch.len();
        if rng.u8(..5) == 0 && refusals.next().is_some() {
            commit_to_missing_exchange(service, batch, &mut rng).await?;
        } else if let Some(error) = commit(service, batch, &mut rng).await? {
            failed_commits += 1;
            let cuts = service.program.history().cuts();
            ensure(failed_commits <= cuts || service.was_disturbed(), || {
                format!("{error:#}")
            })?;
        }
    }
    service.end(id);
    Ok(())
}

/// Returns no delivery only if the reader should leave.
async fn collect(
    service: &Service,
    subscription: &mut TxSubscription,
    size: usize,
) -> Result<Deliveries, Error> {
    let mut batch = Vec::new();
    while batch.len() < size {
        match timeout(IDLE, subscription.next()).await {
            Ok(Some(delivery)) => batch.push((service.receive(&delivery)?, delivery)),
            Ok(None) => {
                return Err(Error::other(format!(
                    "it ended: {:?}",
                    subscription.error()
                )));
            }
            Err(_) if batch.is_empty() && !service.should_leave() => {}
            Err(_) => break,
        }
    }
    Ok(batch)
}

/// A `TxSubscription` does not tell its interruptions, but each one changes the channel.
fn check_prefetch(batch: &Deliveries, prefetch: usize) -> Result<(), Error> {
    let channels: Vec<_> = batch
        .iter()
        .map(|(_, delivery)| delivery.tag().channel())
        .collect();
    let held = channels
        .chunk_by(PartialEq::eq)
        .map(<[_]>::len)
        .max()
        .unwrap_or(0);
    ensure(prefetch == 0 || held <= prefetch, || {
        format!("the program holds {held} deliveries with a prefetch of {prefetch}")
    })
}

/// This must cost no message a failed delivery.
async fn commit_to_missing_exchange(
    service: &Service,
    mut batch: Deliveries,
    rng: &mut Rng,
) -> Result<(), Error> {
    let program = &service.program;
    let (_, result) = program.seed.ledger.message(&program.results, 16);
    let (_, culprit) = rng.choice(&mut batch).unwrap();
    culprit
        .publish("missing", "", result)
        .map_err(Error::other)?;
    let acks = batch
        .into_iter()
        .map(|(_, delivery)| (delivery, Verdict::Ack));
    match TxDelivery::commit_all(acks).await {
        Err(CommitError::NotCommitted(_)) => Ok(()),
        Err(_) if program.history().cuts() > 0 => Ok(()),
        other => Err(Error::other(format!(
            "a commit to a missing exchange: {other:?}"
        ))),
    }
}

/// Returns the error of the commit, if it has one.
async fn commit(
    service: &Service,
    batch: Deliveries,
    rng: &mut Rng,
) -> Result<Option<CommitError>, Error> {
    let Service { program, queue, .. } = service;
    let ledger = &program.seed.ledger;
    let ids: Vec<Id> = batch.iter().map(|(id, _)| *id).collect();
    let (mut settlements, mut results, mut removed) = (Vec::new(), Vec::new(), Vec::new());
    for (id, mut delivery) in batch {
        let verdict = service.random_verdict(rng);
        program.history().intend(id, verdict);
        // To drop the delivery requeues it too.
        if verdict == Verdict::Requeue && rng.bool() {
            continue;
        }
        let (result, message) = ledger.message(&program.results, 16);
        delivery
            .publish("", &program.results.name, message)
            .map_err(Error::other)?;
        results.push(result);
        removed.extend(removes(verdict).then_some(id));
        settlements.push((delivery, verdict));
    }
    let requeue_all = || {
        for id in ids {
            program.history().intend(id, Verdict::Requeue);
        }
    };
    let commit = TxDelivery::commit_all(settlements);
    let outcome = service.may_drop(rng, commit, requeue_all).await;
    match &outcome {
        Some(Ok(_)) => {
            results.into_iter().for_each(|id| ledger.confirm(id));
            for id in removed {
                program.history().remove(queue, id)?;
            }
        }
        Some(Err(CommitError::NotCommitted(_) | CommitError::NotSent(_))) => {}
        // The acks may have taken effect.
        Some(Err(_)) | None => removed.into_iter().for_each(|id| ledger.remove(id)),
    }
    Ok(outcome.and_then(Result::err))
}
