//! The queues and bindings that are not restored, and which messages need them.
//!
//! Such an item can stay broken for days. So it holds back only a message that the record routes
//! to it, and only while the queue could miss that message.

use super::Plan;
use crate::client::topology::description::Item;
use crate::client::topology::destinations::Destinations;
use crate::client::topology::hold_for::HoldFor;
use crate::client::topology::key::Key;
use crate::client::topology::repairs::{Failure, Repair};
use crate::client::topology::routing::{Envelope, Match};

impl Plan {
    /// The items that a message waits for as long as they are not restored.
    pub(super) fn unrestored<'a>(
        &'a self,
        message: &Envelope<'_>,
        destinations: &'a Destinations,
        hold_for: HoldFor,
    ) -> impl Iterator<Item = &'a Key> + use<'a> {
        let hold_for = match message.is_returned_without_its_queue() {
            true => HoldFor::Nothing,
            false => hold_for,
        };
        let is_needed = move |key: &Key| match (hold_for, self.repairs.is_unavailable(key)) {
            (HoldFor::Nothing, _) | (HoldFor::Missing, true) => false,
            // A guess about the route would stop all messages of the exchange.
            (HoldFor::MissingOrDown, true) => destinations.reaches(key) == Match::Yes,
            (HoldFor::Missing | HoldFor::MissingOrDown, false) => {
                destinations.reaches(key) >= Match::Maybe
            }
        };
        destinations
            .items()
            .filter(move |key| is_needed(key) && self.may_lack(key))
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
        // A temporary queue misses messages whenever its consumer is away. The old connection can
        // lock an exclusive one for minutes, and the other queues should not wait for that.
        let queue = key.queue().and_then(|queue| self.record.item(queue));
        if repair.has_failed && queue.is_some_and(Item::is_temporary_queue) {
            return false;
        }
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
