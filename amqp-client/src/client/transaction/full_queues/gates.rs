//! Whether a quorum queue that has room still drops the messages of a channel.
//!
//! The queue keeps a *gate* for each channel that has published to it (`rabbit_fifo`). It shuts
//! them all when it goes over its limit, and opens them when it is down to 80% of it. A channel
//! whose first message comes in between finds its gate open. No frame shows any of this to a
//! transaction, and the queue can go over its limit and back between two of our questions. Where
//! several publishers race for the last room, stopping at 80% also keeps them below the limit.
//!
//! ```text
//!            first commit          above 80%, and others have been at work
//!   (none) ---------------> Open -------------------------------------------> MayBeShut
//!                             ^                                                   |
//!                             +------------------ 80% or less --------------------+
//! ```

use amqp_codec::ShortStr;

use super::lengths::Counts;
use super::room::Room;
use super::{ByQueue, MAX_QUEUES};

/// The gates of one channel, or of several that count as one.
#[derive(Default)]
pub(in crate::client::transaction) struct Gates {
    /// The queue that the channel consumes.
    consumed: Option<ShortStr<'static>>,
    gates: ByQueue<Gate>,
    /// Whether the channel has published to more queues than `gates` has.
    has_forgotten: bool,
}

#[derive(Clone, Copy)]
enum Gate {
    /// It was open when the queue had this length, and we have added so many messages since.
    Open {
        length: u64,
        added: u64,
    },
    MayBeShut,
}

impl Gates {
    pub(in crate::client::transaction) fn of_consumer(queue: ShortStr<'static>) -> Self {
        Gates {
            consumed: Some(queue),
            ..Gates::default()
        }
    }

    /// Notes the broker's answer about a queue, and returns whether its gate counts as open.
    pub(super) fn observe(&mut self, queue: &ShortStr<'static>, room: &Room) -> bool {
        if self.is_blank(queue, room.counts) {
            return true;
        }
        let Some(gate) = self.gates.get_mut(queue) else {
            return !self.has_forgotten || !room.is_nearly_full();
        };
        *gate = gate.next(room, self.consumed.as_ref() == Some(queue));
        matches!(gate, Gate::Open { .. })
    }

    pub(super) fn note_commit(&mut self, queue: &ShortStr<'static>, room: &Room) {
        if self.gates.len() > MAX_QUEUES {
            self.gates.clear();
            self.has_forgotten = true;
        }
        if !self.is_blank(queue, room.counts) || !self.gates.contains_key(queue) {
            let (length, added): (u64, u64) = (room.counts.length, room.taken.load().count);
            self.gates
                .insert(queue.clone(), Gate::Open { length, added });
        }
    }

    /// RabbitMQ answers with zeros if the leader is slow, which leaves out even our own consumer.
    /// The true length would then look like the work of another publisher.
    fn is_blank(&self, queue: &ShortStr<'static>, counts: Counts) -> bool {
        self.consumed.as_ref() == Some(queue) && counts == Counts::default()
    }
}

impl Gate {
    fn next(self, room: &Room, is_consumed: bool) -> Gate {
        let now: Counts = room.counts;
        if !room.is_nearly_full() {
            return Gate::Open {
                length: now.length,
                added: 0,
            };
        }
        let Gate::Open { length, added } = self else {
            return self;
        };
        let is_explained: bool = if is_consumed {
            // Waiting would never end, because these very commits work the queue off. Each of its
            // consumers may have one like ours under way, whose results arrive before its acks.
            let peak: u64 = length.saturating_add(added.saturating_mul(now.consumers.max(1)));
            now.length <= peak && room.facts.max_length.is_none_or(|limit| peak <= limit)
        } else {
            // A consumer can hide what others have added, but it also ends the wait.
            now.consumers == 0 && now.length == length.saturating_add(added)
        };
        if is_explained { self } else { Gate::MayBeShut }
    }
}
