use std::sync::Arc;
use std::time::Instant;

use super::letter::Letter;

/// A message in one queue.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) letter: Arc<Letter>,
    /// The place in the queue. A requeued message returns to it.
    pub(super) place: u64,
    pub(super) expires: Option<Instant>,
    /// How often the message was delivered and requeued.
    pub(super) deliveries: u32,
    /// A fault has delayed this delivery already, so that none strikes until the message is requeued.
    pub(crate) was_delayed: bool,
}

/// Identifies a queue from its declaration to its deletion. If it is declared again, it has a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct QueueId(pub(super) u64);

impl QueueId {
    /// The id that no queue has.
    pub(super) const NONE: Self = Self(0);
}

/// A message that was delivered but not settled, and its queue.
#[derive(Debug)]
pub(crate) struct Held {
    pub(super) queue: QueueId,
    pub(crate) entry: Entry,
}

impl Held {
    /// For a message that is in no queue. Settling it has no effect.
    pub(super) fn of_no_queue(letter: Arc<Letter>) -> Self {
        Self {
            queue: QueueId::NONE,
            entry: Entry {
                letter,
                place: 0,
                expires: None,
                deliveries: 0,
                was_delayed: false,
            },
        }
    }

    /// For another copy of the message.
    pub(crate) fn copy(&self) -> Self {
        Self::of_no_queue(Arc::clone(&self.entry.letter))
    }
}
