//! Decides whether one queue takes the messages of one commit.

use amqp_codec::ShortStr;

use super::lengths::Counts;
use super::sizes::{Load, Sizes, Waiting};
use crate::client::topology::facts::{Fact, QueueFacts};
use crate::error::{Error, OneLine};

/// What a broker may count for a message beyond our size of it: its route, and a trace context.
const MAX_OVERHEAD: u64 = 1024;

pub(super) struct Room {
    pub(super) facts: QueueFacts,
    pub(super) counts: Counts,
    waiting: Waiting,
    /// See [`gates`](super::gates).
    pub(super) is_gate_open: bool,
    /// The messages of this commit that have passed so far.
    pub(super) taken: Sizes,
}

pub(super) enum NoRoom {
    CommitTooLarge,
    Length(u64),
    Bytes(Load),
    MayHideMessages,
    GateMayBeShut,
}

impl Room {
    pub(super) fn new(facts: QueueFacts, counts: Counts, waiting: Waiting) -> Self {
        Room {
            facts,
            counts,
            waiting,
            is_gate_open: false,
            taken: Sizes::default(),
        }
    }

    /// Fails unless `load` fits behind what has passed before.
    pub(super) fn check(&self, load: Load) -> Result<(), NoRoom> {
        let commit: Load = self.taken.load().plus(load);
        let before: Load = self.waiting.estimate(commit);
        let after: Load = before.plus(commit);
        if !commit.is_within(self.facts) {
            Err(NoRoom::CommitTooLarge)
        } else if self
            .facts
            .max_length
            .is_some_and(|limit| after.count > limit)
        {
            Err(NoRoom::Length(before.count))
        } else if !self.has_bytes_for(before, after) {
            Err(NoRoom::Bytes(before))
        } else if self.facts.hides_messages == Fact::Yes && self.is_nearly_full() {
            Err(NoRoom::MayHideMessages)
        } else if !self.is_gate_open {
            Err(NoRoom::GateMayBeShut)
        } else {
            Ok(())
        }
    }

    /// Whether this may be a quorum queue above 80% of a limit.
    pub(super) fn is_nearly_full(&self) -> bool {
        let all: Load = self.waiting.estimate(Load::default());
        self.is_near(all.count, self.facts.max_length)
            || self.is_near(all.bytes, self.facts.max_length_bytes)
    }

    fn has_bytes_for(&self, before: Load, after: Load) -> bool {
        let Some(limit) = self.facts.max_length_bytes else {
            return true;
        };
        if !self.is_near(before.bytes, Some(limit)) {
            return after.bytes <= limit;
        }
        // The last fifth is the margin for a wrong estimate, so it takes sizes that we know.
        let overhead: u64 = after.count.saturating_mul(MAX_OVERHEAD);
        self.waiting.unknown == 0 && after.bytes.saturating_add(overhead) <= limit
    }

    fn is_near(&self, present: u64, limit: Option<u64>) -> bool {
        limit.is_some_and(|limit| self.facts.may_still_refuse(present, limit))
    }
}

impl NoRoom {
    pub(super) fn into_error(self, queue: &ShortStr<'_>) -> Error {
        let why: String = match self {
            NoRoom::CommitTooLarge => "the commit alone exceeds its limit".to_owned(),
            NoRoom::Length(length) => format!("its length is {length}"),
            NoRoom::Bytes(Load { count, bytes, .. }) => format!(
                "its length is {count}, which may be {bytes} bytes; that is an estimate, and \
                 ClientOptions::skip_full_queue_check turns this check off"
            ),
            NoRoom::MayHideMessages => "it is above 80% of its limit, and dead letters or delayed \
                 retries may fill the rest unseen; commit again when it is shorter, or use a \
                 Publisher"
                .to_owned(),
            NoRoom::GateMayBeShut => "it is above 80% of its limit and others use it too, so it \
                 may drop them unreported; wait until it is shorter, or subscribe again"
                .to_owned(),
        };
        let queue = OneLine(queue);
        Error::other(format!(
            "the queue '{queue}' has no room for the messages: {why}"
        ))
    }
}
