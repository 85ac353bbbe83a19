//! How the rest of the broker refers to queues and deliveries.

/// Identifies a queue from its declaration to its deletion. If it is declared again, it has a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct QueueId(pub(super) u64);

impl QueueId {
    /// The id that no queue has.
    pub(super) const NONE: Self = Self(0);
}

/// What a channel keeps of a delivery. The message stays with its queue, which can take it back.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) queue: QueueId,
    /// The queue's number for the consumer or the basic.get.
    pub(super) holder: u64,
    /// The queue's number for the delivery.
    pub(super) ticket: u64,
    /// A fault has delayed this delivery already, so that none strikes until the message is requeued.
    pub(crate) was_delayed: bool,
}

impl Held {
    /// For a message that is in no queue. Settling it has no effect.
    pub(crate) const OF_NO_QUEUE: Self = Self {
        queue: QueueId::NONE,
        holder: 0,
        ticket: 0,
        was_delayed: false,
    };
}

/// How a delivery ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settlement {
    Acked,
    /// basic.nack without requeue.
    Dropped,
    /// basic.reject without requeue.
    Rejected,
    /// basic.nack with requeue, or basic.recover.
    Returned,
    /// basic.reject with requeue.
    Failed,
    /// Its channel has ended.
    Abandoned,
}
