//! The exchanges and queues that were gone, until they are back with their bindings. Before that,
//! the broker would confirm a message and drop it. A stream that has not started counts as gone.

use std::collections::HashSet;

use super::Plan;
use crate::client::topology::key::Key;

pub(super) struct Missed {
    /// The item itself, and the exchanges that route to it.
    senders: HashSet<Key>,
    /// Where the search for a binding that is not back begins: at the one that it has last found.
    /// Each message causes a search, which must not pass the restored bindings again.
    search_from: Key,
}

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
        let search_from = key.clone();
        self.missed.insert(
            key.clone(),
            Missed {
                senders,
                search_from,
            },
        );

        // A stream that has not started still has its bindings.
        if !self.repairs.is_starting(key) {
            self.record.doubt(key);
        }
    }

    /// Whether this exchange or queue, or one behind it, is coming back. A stream behind the
    /// exchange does not count.
    pub(in crate::client::topology) fn is_repairing(&mut self, key: &Key) -> bool {
        self.forget_repaired();
        let is_refused = |key| self.repairs.get(key).is_some_and(|it| it.is_refused);
        self.missed.iter().any(|(missed, Missed { senders, .. })| {
            let may_reach: bool =
                missed == key || senders.contains(key) && !self.repairs.is_starting(missed);
            may_reach && !is_refused(missed)
        })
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
        let is_starting = |key| self.repairs.is_starting(key);
        // A stream that has not started holds up its own messages, not all of its exchange.
        let holds_up = |key| is_awaited(key) && !Key::queue(key).is_some_and(is_starting);
        self.missed
            .retain(|key, missed| match self.repairs.get(key) {
                // One broken queue must not stop the publishes for all others.
                Some(repair) => {
                    key.queue().is_none() || !repair.has_failed || repair.starting_since.is_some()
                }
                None => {
                    let mut bindings = self.record.bindings_from(key, &missed.search_from);
                    let found = bindings.find(|binding| holds_up(*binding));
                    found
                        .inspect(|binding| missed.search_from.clone_from(binding))
                        .is_some()
                }
            });
    }
}
