//! Refuses a delay queue whose target is server-named.
//!
//! The target is a routing key in the arguments of the delay queue. The broker does not know a
//! local name, and arguments cannot follow a name that changes, so no message would ever arrive.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::description::Item;
use super::description::safe_queues::delay_queue_name;
use super::key::Key;
use super::record::Record;
use crate::error::Error;

#[derive(Debug, Clone, Copy, thiserror::Error)]
enum Conflict {
    #[error(
        "the target of a delay queue cannot be server-named, because its messages would never \
         arrive: give the target a name"
    )]
    TargetIsServerNamed,
    #[error(
        "a delay queue has this local name as its target, and its messages would never arrive: \
         give the queue a name"
    )]
    LocalNameIsTarget,
}

#[derive(Default)]
pub(super) struct DelayTargets {
    /// Spares a client without delay queues the search of its record.
    has_delay_queues: bool,
}

impl DelayTargets {
    /// Takes the queues that are refused out of a declaration, together with their bindings.
    pub(super) fn take_refused(
        &mut self,
        items: &mut Vec<(Key, Arc<Item>)>,
        record: &Record,
    ) -> Vec<(Arc<Item>, Error)> {
        let mut conflicts = self.new_delay_queues(items, record);
        conflicts.extend(self.new_targets(items, record));

        let mut refused = Vec::new();
        items.retain(|(key, item)| {
            let conflict = key.queue().and_then(|queue| conflicts.get(queue));
            refused.extend(conflict.map(|conflict| (item.clone(), Error::other(*conflict))));
            conflict.is_none()
        });
        refused
    }

    /// Finds the delay queues among `items` whose targets are server-named.
    fn new_delay_queues(
        &mut self,
        items: &[(Key, Arc<Item>)],
        record: &Record,
    ) -> HashMap<Key, Conflict> {
        let mut delay_queues = items
            .iter()
            .filter_map(|(key, item)| Some((key, delay_target(item)?)))
            .peekable();
        if delay_queues.peek().is_none() {
            return HashMap::new();
        }
        self.has_delay_queues = true;

        // A passive check does not replace what the record has.
        let declared: HashMap<&Key, &Item> = items
            .iter()
            .filter(|(_, item)| !item.is_passive())
            .map(|(key, item)| (key, &**item))
            .collect();
        let find = |key: &Key| declared.get(key).copied().or_else(|| record.item(key));
        delay_queues
            .filter(|(_, target)| find(target).is_some_and(Item::is_server_named))
            .map(|(key, _)| (key.clone(), Conflict::TargetIsServerNamed))
            .collect()
    }

    /// Finds the server-named queues among `items` that are the targets of earlier delay queues.
    /// If the record has a queue with that name already, the messages go to that queue.
    fn new_targets(&self, items: &[(Key, Arc<Item>)], record: &Record) -> HashMap<Key, Conflict> {
        let server_named: HashSet<&Key> = items
            .iter()
            .filter(|(key, item)| item.is_server_named() && record.item(key).is_none())
            .map(|(key, _)| key)
            .collect();
        if server_named.is_empty() || !self.has_delay_queues {
            return HashMap::new();
        }

        record
            .keys()
            .iter()
            .filter_map(|key| delay_target(record.item(key)?))
            .filter(|target| server_named.contains(target))
            .map(|target| (target, Conflict::LocalNameIsTarget))
            .collect()
    }
}

/// Returns the target, if the item declares a queue of `Topology::delay_queue`. Other queues with
/// such a dead-letter key may never have a dead letter, so they are not refused.
fn delay_target(item: &Item) -> Option<Key> {
    let Item::Queue { local, declare, .. } = item else {
        return None;
    };
    let target = item.dead_letter_key()?;
    let milliseconds = declare.method.arguments.get_i64("x-message-ttl")?;
    let name = delay_queue_name(&target.to_string_lossy(), milliseconds.try_into().ok()?);
    (local.as_bytes() == name.as_bytes() && !item.is_passive()).then_some(Key::Queue(target))
}
