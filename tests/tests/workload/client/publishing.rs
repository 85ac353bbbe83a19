//! Fills the queue of a service, in each way that `Client` confirms or commits.

use std::time::{Duration, Instant};

use amqp_client::prelude::*;
use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::program::MESSAGE_BYTES;
use super::service::Service;
use crate::ledger::Id;
use crate::outage::{CONFIRM_DEADLINE, Outage};
use crate::queues::{Queue, Usage};
use crate::verdict::ensure;

/// A service does a fixed amount of work, so that it checks as much on a slow machine.
const MESSAGES: usize = 150;

#[derive(Debug, Clone, Copy)]
enum Way {
    Plain,
    Ordered,
    Batch,
    OrderedBatch,
    Transaction,
}

const WAYS: [Way; 5] = [
    Way::Plain,
    Way::Ordered,
    Way::Batch,
    Way::OrderedBatch,
    Way::Transaction,
];

pub(super) async fn run(service: &Service, mut rng: Rng) -> Result<(), Error> {
    let mut sizes = sizes(&service.queue, &mut rng);
    let longest_pause = rng.choice([0, 20, 100]).unwrap();
    let began = Instant::now();
    let mut failed_calls = 0;
    while !sizes.is_empty() {
        let burst = rng.choice([1, 10, 30, 60]).unwrap().min(sizes.len());
        let messages = sizes.drain(..burst).map(|size| message(service, size));
        let (ids, messages): (Vec<_>, Vec<_>) = messages.unzip();
        let way = rng.choice(WAYS).unwrap();
        let send = send(service, way, &ids, messages);
        if let Some(Err(error)) = service.may_drop(&mut rng, send, || {}).await {
            // These two make one attempt, so each cut can fail one call.
            let tries_once = matches!(way, Way::Batch | Way::Transaction);
            failed_calls += 1;
            let cuts = service.program.history().cuts();
            ensure(
                tries_once && (failed_calls <= cuts || service.met_outage()),
                || format!("{way:?}: {error:#}"),
            )?;
        }
        sleep(Duration::from_millis(rng.u64(..=longest_pause))).await;
        if let Some(outage) = service.outage().filter(|_| service.awaits_end_of_outage()) {
            sizes.resize(MESSAGES / 2, 16);
            pace(outage, began.elapsed()).await;
        }
    }
    Ok(())
}

/// Publishes little while the outage lasts, but meets each of its steps with a burst. The pauses
/// grow, so that a slow machine does not also leave its readers a long backlog.
async fn pace(outage: &Outage, elapsed: Duration) {
    let pause = Duration::from_secs(1).max(elapsed / 4);
    let _ = timeout(pause, outage.phase.subscribe().changed()).await;
}

fn sizes(queue: &Queue, rng: &mut Rng) -> Vec<usize> {
    let mut sizes = vec![rng.choice([16, 1024, 4096]).unwrap(); MESSAGES];
    sizes[rng.usize(..MESSAGES)] = MESSAGE_BYTES;
    // A message for a deleted queue is returned, which closes the channel if it is too large.
    if queue.usage == Usage::Disposable {
        return sizes;
    }
    for _ in 0..rng.choice([0, 0, 1, 3]).unwrap() {
        sizes[rng.usize(..MESSAGES)] = MESSAGE_BYTES + rng.choice([1, 200_000]).unwrap();
    }
    sizes
}

fn message(service: &Service, size: usize) -> (Id, Message) {
    service.step();
    let (id, message) = service.program.seed.ledger.message(&service.queue, size);
    service.program.history().message(id).is_too_large = size > MESSAGE_BYTES;
    (id, message)
}

async fn send(
    service: &Service,
    way: Way,
    ids: &[Id],
    messages: Vec<Message>,
) -> Result<(), Error> {
    let Service { program, queue, .. } = service;
    let publisher = match service.may_be_silenced() {
        true => program.publisher().deadline(CONFIRM_DEADLINE),
        false => program.publisher(),
    };
    let publisher = match way {
        Way::Ordered | Way::OrderedBatch => publisher.ordered(),
        Way::Plain | Way::Batch | Way::Transaction => publisher,
    };
    let outcomes = match way {
        Way::Plain | Way::Ordered => {
            let publish = |message| publisher.publish("", &queue.name, message);
            join_all(messages.into_iter().map(publish)).await
        }
        Way::Batch | Way::OrderedBatch => {
            let mut batch = publisher.batch();
            for message in messages {
                batch.add("", &queue.name, message);
            }
            batch.finish().await
        }
        Way::Transaction => {
            return match commit(service, ids, messages).await {
                Err(_) if program.history().met_deletion(queue, ids[0]) => Ok(()),
                committed => committed,
            };
        }
    };
    let mut outcomes = ids.iter().zip(outcomes);
    outcomes.try_for_each(|(id, outcome)| judge(service, way, *id, outcome))
}

/// Passes on a failure, unless a deletion, an outage or a short deadline explains it.
fn judge(
    service: &Service,
    way: Way,
    id: Id,
    outcome: Result<Published, PublishFailure>,
) -> Result<(), Error> {
    let Err(failure) = outcome else {
        service.program.seed.ledger.confirm(id);
        return Ok(());
    };
    let is_excused = match failure.reason {
        // A queue that is away nacks, and a retry could break the order. If an earlier attempt was
        // cut off, the outcome stays unknown.
        FailureReason::Rejected
        | FailureReason::Unknown(_)
        | FailureReason::NotSent(NotSentReason::EarlierFailed)
            if matches!(way, Way::Ordered | Way::OrderedBatch) && service.met_outage() =>
        {
            true
        }
        // A quorum queue that is declared again nacks while it starts.
        FailureReason::Rejected
        | FailureReason::Unroutable { .. }
        | FailureReason::NotSent(NotSentReason::EarlierFailed) => service.was_deleted(),
        _ => service.program.history().met_deletion(&service.queue, id),
    };
    ensure(is_excused || service.may_be_silenced(), || {
        format!("message {id}: {failure:#}")
    })
}

async fn commit(service: &Service, ids: &[Id], messages: Vec<Message>) -> Result<(), Error> {
    let mut transaction = service.program.client.transaction();
    for message in messages {
        let publish = transaction.publish("", &service.queue.name, message.mandatory());
        publish.await.map_err(Error::other)?;
    }
    if !transaction.commit().await?.returned.is_empty() {
        return ensure(service.was_deleted(), || "a message is returned".into());
    }
    for id in ids {
        service.program.seed.ledger.confirm(*id);
    }
    Ok(())
}
