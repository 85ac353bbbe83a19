//! Finds a cause for each failed delivery that a quorum queue has counted.
//!
//! A cause is an act of the program on that message, or the end of a reader that may have had it.
//! The proxy does not see the messages that a queue was just sending to a reader when it ended.

use std::time::Instant;

use amqp_client::Error;

use super::history::{Cancel, History, Journey, Reader, ReaderId, Stage};
use crate::ledger::Id;
use crate::queues::{Kind, Queue};

impl History {
    /// The broker says that the message has failed so often, in a delivery to `receiver`, or to a
    /// reader outside the client.
    pub(super) fn judge_failures(
        &mut self,
        id: Id,
        failures: u64,
        receiver: Option<ReaderId>,
    ) -> Result<(), Error> {
        let queue = self.ledger.queue_of(id);
        let is_judged = queue.kind == Kind::Quorum
            && !self.met_deletion(&queue, id)
            && !self.met_outage(&queue.name)
            && !self.audited.contains(&queue);
        while is_judged && explained(self.message(id)) < failures {
            if let Some(reader) = self.find_reader(&queue, &self.messages[&id], receiver) {
                self.message(id).charged.insert(reader);
            } else if let Some(gets @ 1..) = self.dropped_gets.get_mut(&queue) {
                *gets -= 1;
                self.message(id).dropped_gets += 1;
            } else {
                return Err(self.too_many_failures(&queue, id, failures));
            }
        }
        let message = self.message(id);
        message.failures = failures;
        message.seen = Some(Instant::now());
        message.holders.extend(receiver);
        Ok(())
    }

    /// A reader whose end explains one more failure.
    fn find_reader(
        &self,
        queue: &Queue,
        message: &Journey,
        receiver: Option<ReaderId>,
    ) -> Option<ReaderId> {
        let holders = message.last_holders();
        let since = message.seen.filter(|_| message.copies.len() == 1);
        let holders_that_ended = holders
            .iter()
            .copied()
            .filter(|id| self.fails_held(&self.readers[*id], message));
        // The last holder can be sent the message anew only after it has given the message back.
        let was_given_back = message.copies.len() > 1 || explained(message) > message.failures;
        let others = (0..self.readers.len())
            .filter(|id| self.readers[*id].queue == queue.name && Some(*id) != receiver)
            .filter(|id| was_given_back || !holders.contains(id))
            .filter(|id| self.fails_in_flight(&self.readers[*id], since));
        holders_that_ended
            .chain(others)
            .find(|id| !message.charged.contains(id))
    }

    /// Whether the reader has a reason to fail a message that it has received.
    fn fails_held(&self, reader: &Reader, message: &Journey) -> bool {
        let is_ended_by_program = match self.stage(reader) {
            Some(Stage::Running) => false,
            Some(Stage::Ended) => self.counts_requeues,
            None => message.is_too_large && self.is_closing,
        };
        is_ended_by_program || self.is_cut(reader)
    }

    /// Whether the reader has a reason to fail a message that was sent to it after `since`, and
    /// has not arrived.
    fn fails_in_flight(&self, reader: &Reader, since: Option<Instant>) -> bool {
        let is_cancelled = match reader.cancel {
            Cancel::NotSent => false,
            Cancel::Sent => true,
            Cancel::Answered(at) => Some(at) >= since,
        };
        // Nothing shows when a queue learns of a cut, so a cut has no end in time.
        self.is_cut(reader) || (is_cancelled && self.counts_requeues)
    }

    fn too_many_failures(&self, queue: &Queue, id: Id, failures: u64) -> Error {
        let message = &self.messages[&id];
        // Before 4.3, a requeue that is missed costs no more than one that is not.
        if !self.counts_requeues || message.removals > 0 {
            self.allow_for_slow_queue(message.last_holders());
        }
        let (queue, causes) = (&queue.name, explained(message));
        let fault = format!("message {id} of {queue} has {failures} failures for {causes} causes");
        self.unexplained(id, fault)
    }
}

fn explained(message: &Journey) -> u64 {
    message.failed_by_program + message.charged.len() as u64 + message.dropped_gets
}
