//! What the operator does to the client: cut a connection, or delete a queue.

use std::time::Duration;

use amqp_client::{Error, QueueDelete};
use amqp_tests::Version;
use amqp_tests::proxy::Ending;
use fastrand::Rng;
use tokio::time::timeout;

use super::history::ReaderId;
use super::program::Program;
use super::service::until;
use crate::ledger::Id;
use crate::queues::{Kind, Queue, Usage};
use crate::set_aside::Reason;

/// The time that the broker gets to cancel. If it is too short, a good seed is set aside.
const CANCEL: Duration = Duration::from_secs(1);

/// Many seeds have no fault, so that nothing is excused in them.
pub(super) async fn cause(program: &Program, mut rng: Rng, is_over: impl Fn() -> bool) {
    let seed = &program.seed;
    if seed.verdict.outage.is_some() {
        return;
    }
    let queues = program.queues.iter();
    let mut disposable: Vec<_> = queues
        .filter(|queue| queue.usage == Usage::Disposable)
        .collect();
    for _ in 0..rng.choice([0, 0, 1, 2, 4]).unwrap() {
        // The pace is that of the services, so that a slow machine gets no more faults.
        let due = seed.ledger.delivered() + rng.usize(..120).saturating_sub(20);
        until(|| seed.ledger.delivered() >= due || is_over()).await;
        if is_over() {
            return;
        }
        // Once for each queue: 3.10 never answers a declaration whose stream is deleted meanwhile.
        match disposable.pop_if(|_| rng.u8(..3) > 0) {
            Some(queue) => {
                let delete = delete(program, queue, rng.fork());
                seed.verdict.attempt(0, "the operator", delete).await;
            }
            None => cut(program, rng.fork()).await,
        }
    }
}

async fn cut(program: &Program, mut rng: Rng) {
    let links = program.seed.proxy.links().into_iter().enumerate();
    let open: Vec<_> = links.filter(|(_, link)| !link.has_ended()).collect();
    let Some((connection, link)) = rng.choice(open) else {
        return;
    };
    program.history().cut(connection);
    link.cut(rng.choice([Ending::Close, Ending::Reset]).unwrap());
    until(|| link.has_ended()).await;

    // A queue goes on sending to a consumer without acks until it learns of the cut.
    let history = program.history();
    for queue in &program.queues {
        if history
            .readers_without_acks(queue)
            .any(|reader| history.is_cut(reader))
        {
            program.seed.ledger.excuse(queue);
        }
    }
}

/// Deletes the queue. The client has to declare it again, unless the operator is faster.
async fn delete(program: &Program, queue: &Queue, mut rng: Rng) -> Result<(), Error> {
    let seed = &program.seed;
    let channel = seed.operator.connection.open_channel().await?;
    program
        .history()
        .deleted
        .insert(queue.name.clone(), Id::MAX);
    channel.queue_delete(QueueDelete::new(&queue.name)).await?;
    seed.ledger.excuse_so_far(queue);
    let next = seed.ledger.next_id();
    program.history().deleted.insert(queue.name.clone(), next);
    let consumers = program.history().consumers(queue);
    if rng.bool() {
        channel.queue_declare(queue.declaration()).await?;
    }
    if seed.version == Version::V3_10 && queue.kind != Kind::Classic {
        expect_cancels(program, &consumers).await;
    }
    Ok(())
}

/// If a queue is back at once, 3.10 may subscribe its consumers again instead of cancelling them,
/// and then discards their deliveries (`rabbit_channel:handle_consuming_queue_down_or_eol`).
async fn expect_cancels(program: &Program, consumers: &[ReaderId]) {
    let have_ended = || {
        let history = program.history();
        let mut readers = consumers.iter().map(|id| &history.readers[*id]);
        readers.all(|reader| reader.is_cancelled_by_broker || history.is_cut(reader))
    };
    if timeout(CANCEL, until(have_ended)).await.is_err() {
        program.seed.verdict.set_aside(Reason::ConsumerNotCancelled);
    }
}
