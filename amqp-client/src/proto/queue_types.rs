//! What the declarations of a connection tell about the types of its queues.
//!
//! A type is forgotten when the connection deletes the queue. Others can replace a queue too, so its
//! type is in doubt once a call has found it missing, or the server has cancelled a consumer.

use std::collections::BTreeMap;

use amqp_codec::{ShortStr, queue};

use crate::declare::{QueueType, checked};

/// Beyond this number, some queue is forgotten.
const MAX_QUEUES: usize = 4096;

/// What is known about the type of a queue. With a later variant, settlements need more care.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum KnownType {
    #[default]
    Classic,
    Stream,
    ClassicOrQuorum,
    Unknown,
    /// A quorum queue that may have been replaced, most likely by another one.
    WasQuorum,
    Quorum,
}

impl KnownType {
    /// What holds if the broker accepts this declaration.
    pub(super) fn after(declare: &queue::Declare<'_>) -> KnownType {
        match checked::queue_type(declare) {
            Some(QueueType::Quorum) => KnownType::Quorum,
            // The broker does not check a passive one, and a wrong type could cost acks.
            Some(QueueType::Classic) if !declare.passive => KnownType::Classic,
            Some(QueueType::Stream) if !declare.passive => KnownType::Stream,
            Some(_) | None => KnownType::Unknown,
        }
    }

    /// Whether a consumer's first delivery has to show if the queue is a stream.
    #[inline]
    pub(super) fn is_undecided(self) -> bool {
        matches!(self, KnownType::Unknown | KnownType::WasQuorum)
    }

    /// Whether the queue gets the pauses that only a known quorum queue is worth.
    #[inline]
    pub(super) fn counts_as_quorum(self) -> bool {
        matches!(self, KnownType::WasQuorum | KnownType::Quorum)
    }

    #[inline]
    pub(super) fn may_be_quorum(self) -> bool {
        !matches!(self, KnownType::Classic | KnownType::Stream)
    }
}

pub(super) type QueueTypes = ByQueue<KnownType>;

/// A value for each of a limited number of queues.
#[derive(Debug)]
pub(super) struct ByQueue<T>(BTreeMap<ShortStr<'static>, T>);

impl<T> Default for ByQueue<T> {
    fn default() -> Self {
        ByQueue(BTreeMap::new())
    }
}

impl<T: Copy> ByQueue<T> {
    pub(super) fn get(&self, queue: &ShortStr<'_>) -> Option<T> {
        self.0.get(queue.as_bytes()).copied()
    }

    pub(super) fn set(&mut self, queue: &ShortStr<'_>, value: T) {
        if self.0.len() == MAX_QUEUES && self.get(queue).is_none() {
            self.0.pop_first();
        }
        self.0.insert(queue.clone().into_owned(), value);
    }

    pub(super) fn forget(&mut self, queue: &ShortStr<'_>) {
        self.0.remove(queue.as_bytes());
    }
}

impl QueueTypes {
    pub(super) fn type_of(&self, queue: &ShortStr<'_>) -> KnownType {
        self.get(queue).unwrap_or(KnownType::Unknown)
    }

    /// Notes that somebody may have replaced a queue.
    pub(super) fn doubt(&mut self, queue: &ShortStr<'_>) {
        match self.type_of(queue).counts_as_quorum() {
            true => self.set(queue, KnownType::WasQuorum),
            false => self.forget(queue),
        }
    }
}
