//! The bytes in a queue. The broker tells only its length, but we know the sizes of our messages.

use std::collections::BTreeMap;

use crate::client::topology::facts::QueueFacts;
use crate::declare::QueueType;
use crate::message::Message;

/// The totals of some messages for one queue.
#[derive(Default, Clone, Copy)]
pub(super) struct Load {
    pub(super) count: u64,
    pub(super) bytes: u64,
    pub(super) largest: u64,
}

/// The sizes of some messages. Those of `n` bytes in all have at most about `√(2n)` entries.
#[derive(Default)]
pub(super) struct Sizes {
    count_by_size: BTreeMap<u64, u64>,
    count: u64,
    bytes: u64,
}

/// The messages that may wait in a queue.
#[derive(Default)]
pub(super) struct Backlog {
    own: Sizes,
    /// How many more there are than we have sent.
    unknown: u64,
    /// The size of our largest message since the queue was last seen empty.
    largest: u64,
}

/// The totals of a [`Backlog`].
#[derive(Clone, Copy)]
pub(super) struct Waiting {
    own: Load,
    pub(super) unknown: u64,
    largest: u64,
}

impl Load {
    pub(super) fn plus(self, other: Load) -> Load {
        Load {
            count: self.count.saturating_add(other.count),
            bytes: self.bytes.saturating_add(other.bytes),
            largest: self.largest.max(other.largest),
        }
    }

    pub(super) fn is_within(self, facts: QueueFacts) -> bool {
        facts.max_length.is_none_or(|limit| self.count <= limit)
            && facts
                .max_length_bytes
                .is_none_or(|limit| self.bytes <= limit)
    }
}

impl Sizes {
    pub(super) fn add_message(&mut self, message: &Message, facts: QueueFacts) {
        let size: usize = match facts.queue_type {
            // Only a limit in bytes needs the sizes, and bounds their number.
            _ if facts.max_length_bytes.is_none() => 0,
            // A classic queue counts only the bodies.
            Some(QueueType::Classic) => message.body().len(),
            _ => message.body().len() + message.encoded_properties().encoded_len(),
        };
        self.add(size as u64, 1);
    }

    pub(super) fn add_all(&mut self, other: &Sizes) {
        for (size, count) in &other.count_by_size {
            self.add(*size, *count);
        }
    }

    pub(super) fn load(&self) -> Load {
        Load {
            count: self.count,
            bytes: self.bytes,
            largest: self.count_by_size.keys().next_back().copied().unwrap_or(0),
        }
    }

    fn add(&mut self, size: u64, count: u64) {
        *self.count_by_size.entry(size).or_default() += count;
        self.count += count;
        self.bytes += size * count;
    }

    fn keep_largest(&mut self, count: u64) {
        while self.count > count
            && let Some((size, present)) = self.count_by_size.pop_first()
        {
            self.count -= present;
            self.bytes -= size * present;
            if self.count < count {
                self.add(size, count - self.count);
            }
        }
    }
}

impl Backlog {
    pub(super) fn add(&mut self, sent: &Sizes) {
        self.own.add_all(sent);
        self.largest = self.largest.max(sent.load().largest);
    }

    /// Notes the length that the broker has told. With priorities and requeues, the messages that
    /// have left need not be the oldest, so the smallest are taken to be gone.
    pub(super) fn resize(&mut self, length: u64) -> Waiting {
        self.own.keep_largest(length.saturating_sub(self.unknown));
        self.unknown = length - self.own.count;
        if length == 0 {
            self.forget_estimate();
        }
        Waiting {
            own: self.own.load(),
            unknown: self.unknown,
            largest: self.largest,
        }
    }

    pub(super) fn forget_estimate(&mut self) {
        self.largest = 0;
    }
}

impl Waiting {
    /// Each message of unknown size counts as much as our largest, which may be in `commit`.
    pub(super) fn estimate(self, commit: Load) -> Load {
        let largest: u64 = self.largest.max(commit.largest);
        self.own.plus(Load {
            count: self.unknown,
            bytes: self.unknown.saturating_mul(largest),
            largest,
        })
    }
}
