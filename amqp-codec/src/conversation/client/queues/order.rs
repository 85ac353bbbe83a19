//! The order that section 4.7 of the specification promises: that of messages with one priority on
//! one path through the broker.
//!
//! A broker may set a message aside for a consumer, find that consumer gone, and put the message
//! back without `redelivered`. Others may have overtaken it by then.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::conversation::client::mistake::Mistake;
use crate::conversation::client::routes::Name;
use crate::conversation::network::ChannelId;

/// How a message came into the broker.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Path {
    pub(super) channel: ChannelId,
    /// How many channels had that id before.
    pub(super) incarnation: usize,
    pub(super) exchange: Name,
    pub(super) priority: Option<u8>,
}

/// A consumer, or `None` for the gets, of which only one is under way at a time.
pub(super) type Reader = Option<(ChannelId, Name)>;

#[derive(Default)]
struct Queue {
    /// The position and the id of the latest message that each reader got from each path.
    latest: BTreeMap<(Path, Reader), (usize, Name)>,
    /// A consumer ended when this many messages were published.
    exempt: usize,
}

#[derive(Default)]
pub(in crate::conversation::client) struct Order {
    /// The position of each message among all publishes, from 1, and its path.
    published: BTreeMap<Name, (usize, Path)>,
    queues: BTreeMap<Name, Queue>,
    given_up: BTreeSet<Name>,
}

impl Order {
    pub(super) fn publish(&mut self, id: Name, path: Path) {
        self.published.insert(id, (self.published.len() + 1, path));
    }

    /// The client ends a consumer, and waits for the answer before its next get or publish.
    pub(in crate::conversation::client) fn end_consumer(&mut self, queue: &Name) {
        let queue: &mut Queue = self.queues.entry(queue.clone()).or_default();
        queue.latest.clear();
        queue.exempt = self.published.len();
    }

    /// A consumer ends, and nothing will show when.
    pub(in crate::conversation::client) fn give_up(&mut self, queue: &Name) {
        self.given_up.insert(queue.clone());
    }

    /// Judges the first delivery of a message from a queue.
    pub(super) fn judge(&mut self, id: Name, name: Name, reader: Reader) -> Result<(), Mistake> {
        let Some((position, path)) = self.published.get(&id).cloned() else {
            return Ok(());
        };
        let queue: &mut Queue = self.queues.entry(name.clone()).or_default();
        if self.given_up.contains(&name) || (reader.is_some() && position <= queue.exempt) {
            return Ok(());
        }
        match queue.latest.insert((path, reader), (position, id.clone())) {
            Some((later, other)) if later > position => Err(Mistake::Overtaken(id, other, name)),
            _ => Ok(()),
        }
    }
}
