//! What follows when the broker returns a message.
//!
//! If the record routes the message to a queue, something on its way is gone. That is repaired, and
//! later messages wait. If the record cannot tell, the message may be unroutable by design. The
//! bindings are then made again as a *precaution*, which holds up nothing unless it fails.
//!
//! An auto-delete queue that this client does not read is meant to go. Its bindings get only the
//! precaution, which does not bring the queue back.
//!
//! An assumed binding, from a passive topology, cannot be made again. So only its queue is checked.
//! If that exists, the binding is gone, perhaps on purpose, and the message is unroutable.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::Plan;
use crate::client::topology::description::Item;
use crate::client::topology::key::Key;
use crate::client::topology::repairs::Failure;
use crate::client::topology::routing::{Envelope, Match, Purpose};

/// A return does not tell whether a binding is gone, or the message matches none. In the long run,
/// returns therefore cause at most one repair of a binding in this time.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

/// The interval is longer if a message may pass so many bindings that each would have less time.
const TIME_PER_BINDING: Duration = Duration::from_millis(10);

/// How many repairs of a broken route may come ahead of their interval.
const BURST: u32 = 8;

/// What the record says about the way of a message that the broker has returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum ReturnedRoute {
    /// The message may be unroutable by design.
    NoQueue,
    /// The message should have reached a queue, so a repair may help.
    Repairable,
    /// The same, but only a check can tell whether its queue or its assumed binding is gone.
    BeingChecked,
    /// The same, but the repair of an item on its way has failed.
    NotRestored,
}

impl Plan {
    /// A temporary queue does not count, because it misses messages whenever its consumer is away.
    pub(in crate::client::topology) fn returned_route(
        &self,
        returned: &Envelope<'_>,
        now: Instant,
    ) -> ReturnedRoute {
        let mut items = Vec::new();
        if returned.exchange.is_empty() {
            items.extend(self.record.queue_named(returned.routing_key.clone()));
        } else {
            let bindings = returned.bindings(&self.record, Purpose::Return(now));
            for (binding, _) in bindings.iter().filter(|(_, found)| *found == Match::Yes) {
                items.extend(binding.ends().iter().chain([binding]).cloned());
            }
        }
        items.retain(|key| {
            let queue = key.queue().and_then(|queue| self.record.item(queue));
            !queue.is_some_and(Item::is_temporary_queue)
        });

        let has_failed = |key: &Key| {
            self.repairs
                .get(key)
                .is_some_and(|repair| repair.has_failed)
        };
        if !items.iter().any(|key| key.queue().is_some()) {
            self.assumed_route(returned)
        } else if items.iter().any(has_failed) {
            ReturnedRoute::NotRestored
        } else {
            ReturnedRoute::Repairable
        }
    }

    fn assumed_route(&self, returned: &Envelope<'_>) -> ReturnedRoute {
        let bindings = self.assumed_bindings(returned);
        let queues = bindings.iter().filter_map(Key::queue);
        let mut checks = queues.filter_map(|queue| self.repairs.get(queue));
        if checks
            .clone()
            .any(|check| check.failure == Some(Failure::Refused))
        {
            ReturnedRoute::NotRestored
        } else if checks.any(|check| !check.has_failed) {
            ReturnedRoute::BeingChecked
        } else {
            ReturnedRoute::NoQueue
        }
    }

    /// The assumed bindings that should have taken a message to a lasting queue of the record.
    fn assumed_bindings(&self, returned: &Envelope<'_>) -> Vec<Key> {
        if returned.exchange.is_empty() || !self.record.has_assumed() {
            return Vec::new();
        }
        let is_to_lasting_queue = |binding: &Key| {
            let queue = binding.queue().and_then(|queue| self.record.item(queue));
            queue.is_some_and(|queue| !queue.is_temporary_queue())
        };
        let bindings = returned.bindings(&self.record, Purpose::Publish);
        bindings
            .into_iter()
            .filter_map(|(binding, found)| (found == Match::Yes).then_some(binding))
            .filter(|binding| self.record.is_assumed(binding) && is_to_lasting_queue(binding))
            .collect()
    }

    /// Returns whether a repair has begun.
    pub(in crate::client::topology) fn check_route(
        &mut self,
        returned: &Envelope<'_>,
        now: Instant,
    ) -> bool {
        self.check_declared_route(returned, now) | self.check_assumed_route(returned, now)
    }

    fn check_assumed_route(&mut self, returned: &Envelope<'_>, now: Instant) -> bool {
        let is_recent = |checked: &Instant| now < *checked + REPAIR_INTERVAL;
        let mut bindings = self.assumed_bindings(returned);
        bindings.retain(|binding| !self.assumed_checks.get(binding).is_some_and(is_recent));
        if bindings.is_empty() {
            return false;
        }

        self.assumed_checks.retain(|_, checked| is_recent(checked));
        for binding in bindings {
            if let Some(queue) = binding.queue()
                && self.repairs.get(queue).is_none()
                && self.check(queue)
                && let Some(check) = self.repairs.get_mut(queue)
            {
                check.is_precaution = true;
            }
            self.assumed_checks.insert(binding, now);
        }
        true
    }

    fn check_declared_route(&mut self, returned: &Envelope<'_>, now: Instant) -> bool {
        if returned.exchange.is_empty() {
            self.record.forget_foreign_type(returned.routing_key);
            let queue: Option<Key> = self.record.queue_named(returned.routing_key.clone());
            return queue
                .is_some_and(|queue| !self.is_unread_auto_delete(&queue) && self.check(&queue));
        }
        let mut bindings: Vec<(Key, Match)> = returned.bindings(&self.record, Purpose::Return(now));
        for (binding, found) in &mut bindings {
            if binding
                .queue()
                .is_some_and(|queue| self.is_unread_auto_delete(queue))
            {
                *found = Match::Maybe;
            }
        }
        let should_arrive: bool = bindings
            .iter()
            .any(|(binding, found)| *found == Match::Yes && binding.queue().is_some());
        let count: u32 = bindings.len().try_into().unwrap_or(u32::MAX);
        let interval: Duration = REPAIR_INTERVAL.max(TIME_PER_BINDING * count);
        bindings.retain_mut(|(binding, found)| {
            if !should_arrive {
                *found = Match::Maybe;
            }
            let ahead: u32 = if *found == Match::Yes { BURST } else { 0 };
            self.take_turn(binding, interval, ahead, now)
        });
        // The exchange that has returned the message exists.
        let origin = Key::Exchange(returned.exchange.clone());
        let broken = bindings.iter().filter(|(_, found)| *found == Match::Yes);
        let ends: BTreeSet<&Key> = broken.flat_map(|(binding, _)| binding.ends()).collect();
        for end in ends.into_iter().filter(|end| **end != origin) {
            // Messages also wait for the binding of an end that is not in the record.
            if !self.check(end) {
                self.miss(end);
            }
        }
        for (binding, found) in &bindings {
            self.repair(binding);
            if let Some(repair) = self.repairs.get_mut(binding) {
                repair.is_precaution = *found != Match::Yes;
            }
        }
        !bindings.is_empty()
    }

    /// Whether this is a queue that would fill without a reader if the client made it again.
    pub(super) fn is_unread_auto_delete(&self, key: &Key) -> bool {
        matches!(key, Key::Queue(_))
            && self.record.item(key).is_some_and(Item::is_auto_delete)
            && !self.readers.contains_key(key)
    }

    /// Returns whether a binding may be repaired now, and counts that repair.
    fn take_turn(&mut self, binding: &Key, interval: Duration, ahead: u32, now: Instant) -> bool {
        if let Some(source) = binding.ends().first()
            && let Some(outgoing) = self.record.outgoing_mut(source)
            && outgoing.is_precaution_due(now)
        {
            outgoing.next_precaution = Some(now + interval);
        }
        let Some(node) = self.record.get_mut(binding) else {
            return false;
        };
        let turn: Instant = node.next_check.map_or(now, |turn| turn.max(now));
        let is_due: bool = turn <= now + interval * ahead && self.repairs.get(binding).is_none();
        if is_due {
            node.next_check = Some(turn + interval);
        }
        is_due
    }
}
