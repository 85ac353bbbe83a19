//! The queues and bindings that are not restored, and which messages need them.
//!
//! Such an item can stay broken for days. So it holds back only a message that the record routes
//! to it, and only while the queue could miss that message.
//!
//! The broker's last answer decides which ways to publish wait:
//!
//! | the answer | what it shows | who waits |
//! |---|---|---|
//! | the queue is missing | The broker would confirm a message without that queue. | all but `FireAndForget` |
//! | the queue is down | The broker would nack, and each retry would leave a copy in the other queues. | those that can send a message again after a nack |
//! | the queue has other arguments | The queue exists. | nobody |
//! | access is refused | Nothing, because the broker checks permissions first. | nobody, unless the item was missed or is not durable |

use std::time::Duration;

use tokio::time::Instant;

use super::{Effect, Plan};
use crate::client::topology::description::Item;
use crate::client::topology::destinations::Destinations;
use crate::client::topology::hold_for::HoldFor;
use crate::client::topology::key::Key;
use crate::client::topology::repairs::{Failure, Repair};
use crate::client::topology::routing::{Envelope, Match};

/// The least time between two reports that messages miss one item.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

impl Plan {
    /// The items that a message waits for as long as they are not restored.
    pub(super) fn unrestored<'a>(
        &'a self,
        message: &Envelope<'_>,
        destinations: &'a Destinations,
        hold_for: HoldFor,
    ) -> impl Iterator<Item = &'a Key> + use<'a> {
        // A temporary queue misses messages whenever its consumer is away. The old connection can
        // lock an exclusive one for minutes, and the other queues should not wait for that.
        let is_exempt = |key: &Key| {
            let queue = key.queue().and_then(|queue| self.record.item(queue));
            queue.is_some_and(Item::is_temporary_queue)
                && self
                    .repairs
                    .get(key)
                    .is_some_and(|repair| repair.has_failed)
        };
        self.lacking(message, destinations, hold_for)
            .filter(move |key| !is_exempt(key))
    }

    /// The items on the way of a message that the broker may lack.
    fn lacking<'a>(
        &'a self,
        message: &Envelope<'_>,
        destinations: &'a Destinations,
        hold_for: HoldFor,
    ) -> impl Iterator<Item = &'a Key> + use<'a> {
        let hold_for = match hold_for {
            HoldFor::Missing | HoldFor::MissingOrDown
                if message.is_returned_without_its_queue() =>
            {
                HoldFor::Nothing
            }
            _ => hold_for,
        };
        let is_needed = move |key: &Key| match (hold_for, self.repairs.is_unavailable(key)) {
            (HoldFor::Nothing, _) | (HoldFor::Missing | HoldFor::MissingOrReturning, true) => false,
            // A guess about the route would stop all messages of the exchange.
            (HoldFor::MissingOrDown, true) => destinations.reaches(key) == Match::Yes,
            (HoldFor::Missing | HoldFor::MissingOrReturning | HoldFor::MissingOrDown, false) => {
                destinations.reaches(key) >= Match::Maybe
            }
        };
        destinations
            .items()
            .filter(move |key| is_needed(key) && self.may_lack(key))
    }

    /// Reports the items that a message has missed, because it was sent without waiting for them.
    pub(in crate::client::topology) fn report_left_out(
        &mut self,
        message: &Envelope<'_>,
        now: Instant,
    ) {
        let destinations = Destinations::of(message, &self.record);
        let missed = self.lacking(message, &destinations, HoldFor::MissingOrDown);
        for item in Vec::from_iter(missed.cloned()) {
            // A queue and its bindings share one report.
            let end = item.ends().last().unwrap_or(&item);
            let has_failed = self
                .repairs
                .get(&item)
                .is_some_and(|repair| repair.has_failed);
            let is_due = |at: Instant| now >= at + REPORT_INTERVAL;
            let reporter = if self.repairs.get(end).is_some() {
                end
            } else {
                &item
            };
            // Behind a slow item, the first attempt can come after the client is ready.
            if (has_failed || self.is_untried(&item))
                && let Key::Queue(name) | Key::Exchange(name) = end
                && let Some(repair) = self.repairs.get_mut(reporter)
                && repair.loss_reported_at.is_none_or(is_due)
            {
                repair.loss_reported_at = Some(now);
                self.effects.push(Effect::LeftOut(name.clone()));
            }
        }
    }

    /// Tries the bindings of an exchange or queue that cannot be declared. Only their answers tell
    /// whether messages get there.
    pub(super) fn rebind(&mut self, end: &Key) {
        let bindings = self.record.bindings_of(end);
        let untried = bindings.filter(|binding| self.repairs.get(binding).is_none());
        for binding in untried.cloned().collect::<Vec<_>>() {
            self.repair(&binding);
        }
    }

    /// Whether this part of a route may be missing or down, while the other queues get a message.
    fn may_lack(&self, key: &Key) -> bool {
        let Some(repair) = self.repairs.get(key) else {
            return false;
        };
        if self.counts_as_present(key, repair) {
            return false;
        }

        match key {
            // The broker refuses a publish to a missing exchange, and a binding to one.
            Key::Exchange(_) => false,
            Key::Binding(_) => repair.has_failed || !repair.is_precaution,
            // RabbitMQ also binds a queue whose node is down.
            Key::Queue(_) if repair.failure == Some(Failure::Down) => true,
            // A binding that is in order shows that its queue exists.
            Key::Queue(_) => self
                .record
                .bindings_of(key)
                .all(|binding| self.repairs.get(binding).is_some()),
        }
    }

    /// Whether the last attempt has failed in a way that leaves no reason to doubt the item.
    fn counts_as_present(&self, key: &Key, repair: &Repair) -> bool {
        match repair.failure {
            Some(Failure::Differs) => true,
            // The broker checks the permission before it looks for the item.
            Some(Failure::Denied) => self.record.get(key).is_some_and(|node| !node.may_be_gone),
            Some(Failure::Down | Failure::Temporary | Failure::Refused) | None => false,
        }
    }
}
