//! Reads, without the client under test, what quorum queues have dropped or still have.

use amqp_client::Error;
use amqp_codec::basic;

use super::program::Program;
use super::service::until;
use super::wire::{delivery_count, headers, message_id};
use crate::audit;
use crate::queues::{DEAD_LETTERS, Feature, Kind, Queue};
use crate::verdict::ensure;

/// Runs until a message is dropped without a cause.
pub(super) async fn read_dead_letters(program: &Program) -> Result<(), Error> {
    let seed = &program.seed;
    let mut raw = audit::consume(seed.address, &seed.vhost, DEAD_LETTERS, Kind::Classic).await;
    loop {
        let properties = raw.expect_content::<basic::Deliver>(1).await.properties;
        let id = message_id(&properties);
        let Feature::DeliveryLimit(limit) = seed.ledger.queue_of(id).feature else {
            unreachable!("no other queue has a dead-letter exchange");
        };
        let mut history = program.history();
        if !history.message(id).is_rejected {
            let headers = headers(&properties);
            ensure(
                headers.get_str("x-first-death-reason") != Some("rejected"),
                || format!("message {id} was rejected, but not by the program"),
            )?;
            history.judge_failures(id, u64::from(limit) + 1, None)?;
        }
        seed.ledger.remove(id);
    }
}

/// Takes the place of the audit for a quorum queue, whose messages may yet become dead letters.
pub(super) async fn read_queue(program: &Program, queue: &Queue) -> Result<(), Error> {
    let seed = &program.seed;
    let is_complete = || seed.ledger.owed_by(queue).is_empty();
    if queue.kind != Kind::Quorum || is_complete() {
        return Ok(());
    }
    let mut raw = audit::consume(seed.address, &seed.vhost, &queue.name, queue.kind).await;
    loop {
        let message = tokio::select! {
            message = raw.expect_content::<basic::Deliver>(1) => message,
            () = until(is_complete) => break,
        };
        let id = message_id(&message.properties);
        program
            .history()
            .judge_failures(id, delivery_count(&message.properties), None)?;
        seed.ledger.remove(id);
    }
    // The end of this consumer fails its messages, which is not the client's doing.
    program.history().audited.insert(queue.clone());
    Ok(())
}
