//! The exchanges and queues that were gone, until they are back with their bindings. Before that,
//! the broker would confirm a message and drop it. A stream that has not started counts as gone.

use std::collections::HashSet;

use super::Plan;
use crate::client::topology::description::Item;
use crate::client::topology::key::Key;

impl Plan {
    /// Notes that the broker may lack an exchange or queue, and finds the exchanges that route to it.
    pub(super) fn miss(&mut self, key: &Key) {
        let (mut senders, mut pending) = (HashSet::new(), vec![key]);
        while let Some(key) = pending.pop() {
            if senders.insert(key.clone()) {
                let ends = self.record.bindings_of(key).map(Key::ends);
                pending.extend(ends.filter_map(<[Key]>::first));
            }
        }
        self.missed.insert(key.clone(), senders);
    }

    /// Whether a message for this exchange or queue should wait for a repair.
    pub(in crate::client::topology) fn is_repairing(&mut self, key: &Key) -> bool {
        self.forget_repaired();
        let is_refused = |key| self.repairs.get(key).is_some_and(|it| it.is_refused);
        self.missed.iter().any(|(missed, senders)| {
            let may_reach: bool =
                senders.contains(key) || key.queue().is_none() && self.holds_all_exchanges(missed);
            may_reach && !is_refused(missed)
        })
    }

    /// A passive topology has no bindings, so any exchange may route to its starting stream.
    fn holds_all_exchanges(&self, missed: &Key) -> bool {
        self.repairs
            .get(missed)
            .is_some_and(|repair| repair.is_starting)
            && self.record.item(missed).is_some_and(Item::is_passive)
    }

    /// Whether a binding of one of these exchanges and queues is about to be restored. One that has
    /// failed counts only if that was for an end which is coming back.
    pub(in crate::client::topology) fn is_rebinding(&self, ends: &HashSet<Key>) -> bool {
        let is_untried = |key: &Key| {
            let repair = self.repairs.get(key);
            repair.is_some_and(|repair| !repair.has_failed && !repair.is_precaution)
        };
        self.repairs.iter().any(|(binding, repair)| {
            let is_under_way: bool = !repair.is_waiting() && !repair.is_given_up;
            let is_coming_back =
                |end: &Key| is_untried(end) || is_under_way && self.missed.contains_key(end);
            binding.ends().iter().any(|end| ends.contains(end))
                && (is_untried(binding) || binding.ends().iter().any(is_coming_back))
        })
    }

    pub(super) fn forget_repaired(&mut self) {
        let is_coming = |key| self.repairs.get(key).is_some_and(|it| !it.is_refused);
        // A binding fails for as long as its queue is missing, and is made when that is back.
        let is_awaited = |key| is_coming(key) || Key::queue(key).is_some_and(is_coming);
        self.missed.retain(|key, _| match self.repairs.get(key) {
            // One broken queue must not stop the publishes for all others.
            Some(repair) => key.queue().is_none() || !repair.has_failed || repair.is_starting,
            None => self.record.bindings_of(key).any(is_awaited),
        });
    }
}
