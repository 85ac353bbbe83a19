//! Which steps must wait for which. A step starts after those with lower ids that it depends on, so there are no cycles.
//!
//! Steps run concurrently, but those for one item keep their order, and a binding waits for its
//! source and its destination.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use super::key::Key;

pub(super) type Id = u64;

#[derive(Default)]
pub(super) struct Order {
    steps: BTreeMap<Id, Entry>,
    /// The steps for each item.
    lines: Index,
    /// The steps for the bindings of each exchange or queue.
    bindings: Index,
}

struct Entry {
    key: Key,
    /// For a deletion, the steps of its call that come first.
    deletes_after: Option<Range<Id>>,
    followers: Vec<Id>,
}

#[derive(Default)]
struct Index(HashMap<Key, BTreeSet<Id>>);

impl Order {
    /// Adds a step that comes after all others. Returns whether it may start.
    pub(super) fn add(&mut self, id: Id, key: &Key, deletes_after: Option<Range<Id>>) -> bool {
        self.lines.insert(key, id);
        for end in key.ends() {
            self.bindings.insert(end, id);
        }
        let entry = Entry {
            key: key.clone(),
            deletes_after,
            followers: Vec::new(),
        };
        self.steps.insert(id, entry);
        self.is_free(id)
    }

    /// Removes a step. Returns those that may start now.
    pub(super) fn remove(&mut self, id: Id) -> Vec<Id> {
        let Some(entry) = self.steps.remove(&id) else {
            return Vec::new();
        };
        self.lines.remove(&entry.key, id);
        for end in entry.key.ends() {
            self.bindings.remove(end, id);
        }
        let followers = entry.followers.into_iter();
        followers.filter(|id| self.is_free(*id)).collect()
    }

    /// The steps for an item, in their order.
    pub(super) fn line(&self, key: &Key) -> impl Iterator<Item = Id> + use<'_> {
        self.lines.0.get(key).into_iter().flatten().copied()
    }

    /// Whether there is a step for an item or for one of its bindings.
    pub(super) fn concerns(&self, key: &Key) -> bool {
        self.lines.0.contains_key(key) || self.bindings.0.contains_key(key)
    }

    /// Makes a step that has started wait once more. `leader` may come later, but must not wait for this step.
    pub(super) fn follow(&mut self, id: Id, leader: Id) {
        if let Some(leader) = self.steps.get_mut(&leader) {
            leader.followers.push(id);
        }
    }

    /// Returns whether a step may start. If not, makes it follow the step that it waits for.
    fn is_free(&mut self, id: Id) -> bool {
        let Some(Entry {
            key, deletes_after, ..
        }) = self.steps.get(&id)
        else {
            return false;
        };
        let keys = || [key].into_iter().chain(key.ends());
        let leader = keys()
            .find_map(|key| self.lines.before(key, id))
            .or_else(|| {
                let of_call = self.steps.range(deletes_after.clone()?).next_back();
                (of_call.map(|(id, _)| *id)).or_else(|| self.bindings.before(key, id))
            });
        match leader.and_then(|leader| self.steps.get_mut(&leader)) {
            Some(leader) => leader.followers.push(id),
            None => return true,
        }
        false
    }
}

impl Index {
    fn insert(&mut self, key: &Key, id: Id) {
        self.0.entry(key.clone()).or_default().insert(id);
    }

    fn remove(&mut self, key: &Key, id: Id) {
        if (self.0.get_mut(key)).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            self.0.remove(key);
        }
    }

    /// The last step before `id`. Waiting for the last one means that each step is looked at only a few times.
    fn before(&self, key: &Key, id: Id) -> Option<Id> {
        self.0.get(key)?.range(..id).next_back().copied()
    }
}
