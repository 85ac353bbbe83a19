//! Joins the acks of a channel that wait for the same write. One frame with `multiple` costs a broker much less than a
//! frame for each delivery. A channel with a large prefetch can also *hold* its acks for a later
//! write, so that more of them are joined.
//!
//! The broker can hold a delivery as unsettled that the client does not track, such as a message
//! from a stream that the client has discarded and cannot requeue. `multiple` would ack that
//! delivery too, so such a channel sends each ack separately. See `proto/unsettled.rs`.

use std::time::{Duration, Instant};

use amqp_codec::basic;

use super::after;

/// So many acks become frames at once. The frames count towards the limit for a peer that does not read.
const MAX_WAITING: usize = 1024;

/// How long an ack is held. A timer that rounds up to milliseconds makes that five at most.
const HOLD_TIME: Duration = Duration::from_millis(4);

/// The acks that are not frames yet. They become frames before the channel's next other frame, so that the order stays.
#[derive(Debug, Default)]
pub(super) struct Acks {
    tags: Vec<u64>,
    /// Below this tag, each delivery that the broker holds as unsettled is in `tags`.
    joinable_below: u64,
    /// Whether the connection will ask for the frames at its next write.
    pub(super) is_listed: bool,
    /// Fewer acks than this are held.
    pub(super) held_below: usize,
    /// For each of `tags`, the latest known time when it was held. Is empty if none was.
    held_at: Vec<Instant>,
    /// When the held acks are due.
    due: Option<Instant>,
}

impl Acks {
    /// Adds an ack. `first_unsettled` is the lowest tag that no ack may cover.
    #[inline]
    pub(super) fn push(&mut self, tag: u64, first_unsettled: u64) {
        self.tags.push(tag);
        self.joinable_below = first_unsettled;
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.tags.is_empty()
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.tags.len() >= MAX_WAITING
    }

    #[inline]
    pub(super) fn are_held(&self) -> bool {
        self.tags.len() < self.held_below
    }

    /// Notes that the last ack is held.
    pub(super) fn hold(&mut self, now: Instant) {
        self.held_at.push(now);
    }

    #[inline]
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    #[inline]
    pub(super) fn start_deadline(&mut self, now: Instant) {
        if !self.is_empty() && self.are_held() {
            self.due.get_or_insert_with(|| after(now, HOLD_TIME));
        }
    }

    /// Takes the acks that can wait at the deadline. Those that have overtaken a running call need a
    /// frame each now, but can be joined soon. If the oldest is one of them, that call is slow.
    pub(super) fn take_early(&mut self) -> Acks {
        let is_early = |tag: &u64| *tag >= self.joinable_below;
        let mut early = Acks {
            tags: Vec::new(),
            held_at: Vec::new(),
            due: None,
            ..*self
        };
        if self.held_at.len() == self.tags.len() && !self.tags.first().is_some_and(is_early) {
            let acks = self.tags.iter().copied().zip(self.held_at.iter().copied());
            (early.tags, early.held_at) = acks.filter(|(tag, _)| is_early(tag)).unzip();
            early.due = early.held_at.first().map(|at| after(*at, HOLD_TIME));
            self.tags.retain(|tag| !is_early(tag));
        }
        early
    }

    /// Removes the acks, and returns methods that settle the same deliveries.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = basic::Ack> {
        self.due = None;
        self.held_at.clear();
        let limit: u64 = self.joinable_below;
        let joinable = self.tags.iter().copied().filter(|tag| *tag < limit);
        let multiple: bool = joinable.clone().nth(1).is_some();
        let joined: Option<basic::Ack> = joinable.max().map(|tag| ack(tag, multiple));
        let others = self.tags.drain(..).filter(move |tag| *tag >= limit);
        joined.into_iter().chain(others.map(|tag| ack(tag, false)))
    }
}

#[inline]
pub(super) fn ack(delivery_tag: u64, multiple: bool) -> basic::Ack {
    basic::Ack {
        delivery_tag,
        multiple,
        ..Default::default()
    }
}
