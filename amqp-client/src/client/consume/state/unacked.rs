//! Counts the unsettled deliveries of a subscription. Pure.
//!
//! The broker limits each consumer by itself. The [`Unacked`] applies the application's limit to all
//! consumers of the subscription together.

use slab::Slab;

use super::poison_guard::{Growth, PoisonGuard};
use super::prefetch::{Prefetch, PrefetchEvent};

/// Names a consumer of the subscription, from [`Unacked::add`] until [`Unacked::remove`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) struct ConsumerKey(usize);

#[derive(Debug, Default)]
pub(in crate::client) struct Unacked {
    pub(in crate::client::consume) prefetch: Prefetch,
    pub(in crate::client) guard: PoisonGuard,
    /// How many replaced consumers may keep their channels open, for messages that are too large or
    /// that the application holds.
    pub(in crate::client) spare_channels: usize,
    /// Whether a consumer may be replaced because of messages that are too large.
    pub(in crate::client) passes_oversized: bool,
    consumers: Slab<Tally>,
    /// The deliveries that the application holds, and that the broker has not taken back.
    held: u64,
    /// How many of `held` are from a failed commit, and wait for the next consumer. They do not
    /// count against the limit, because that consumer takes over only if the application reads on.
    pub(in crate::client) put_back: u64,
    /// Whether the reader waits for a settlement.
    is_awaited: bool,
}

/// The prefetch limit of a consumer, after all calls of [`Unacked::add_extra`] so far.
pub(in crate::client) struct RunningLimit {
    pub(in crate::client) deliveries: u16,
    pub(in crate::client) last_change: u64,
}

#[derive(Debug, Default)]
struct Tally {
    standing: Standing,
    prefetch: u16,
    /// What a worker has added to `prefetch` for the retries that wait.
    extra: u16,
    /// How often `extra` has changed.
    changes: u64,
    held: u64,
    abandoned: u64,
    too_large: u64,
    /// The highest delivery count among those that are too large.
    highest_too_large: Option<u64>,
    /// Whether one of them is a failed message that a worker could not copy.
    has_uncopied: bool,
    acked: u64,
}

/// What the deliveries of a consumer are worth, in the order in which that can change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Standing {
    #[default]
    Valid,
    /// Those that are too large keep out others that the application waits for.
    FullOfOversized,
    /// The broker may deliver them again.
    Interrupted,
    /// The channel has closed, and the broker has them all again.
    Closed,
}

impl Unacked {
    /// The prefetch limit for the next consumer, or 0 for none.
    pub(in crate::client) fn limit(&self) -> u16 {
        let limits = [self.prefetch.limit(), self.guard.prefetch()];
        limits.into_iter().flatten().min().unwrap_or(0)
    }

    /// Changes the limit of a running consumer. Returns the number of this change, counted from 1.
    pub(in crate::client) fn add_extra(&mut self, key: ConsumerKey, deliveries: i16) -> u64 {
        let tally: &mut Tally = &mut self.consumers[key.0];
        tally.extra = tally.extra.saturating_add_signed(deliveries);
        tally.changes += 1;
        tally.changes
    }

    pub(in crate::client) fn running_limit(&self, key: ConsumerKey) -> RunningLimit {
        let tally = &self.consumers[key.0];
        RunningLimit {
            deliveries: tally.prefetch.saturating_add(tally.extra),
            last_change: tally.changes,
        }
    }

    /// Notes that the application waits for a delivery. Returns whether that now calls for another
    /// consumer.
    pub(in crate::client) fn ask_for_more(&mut self, key: ConsumerKey) -> bool {
        let tally: &Tally = &self.consumers[key.0];
        let is_enough = |room: u64| tally.held < room && self.guard.quick_acks() < room;
        if self.room(key).is_none_or(is_enough) || self.is_full(tally) {
            return false;
        }
        if tally.too_large > 0 {
            return self.may_keep_channel(key) && self.degrade(key, Standing::FullOfOversized);
        }
        let low = tally.prefetch;
        let before = self.limit();
        self.prefetch.note(PrefetchEvent::TooLow(low));
        self.guard.prefetch_is_too_low(low, self.growth());
        self.limit() != before
    }

    fn growth(&self) -> Growth {
        let holding = self.consumers.iter().filter(|(_, tally)| tally.held > 0);
        match holding.count() <= self.spare_channels {
            true => Growth::Double,
            false => Growth::AtOnce,
        }
    }

    // ----- consumers -----

    pub(in crate::client) fn add(&mut self, prefetch: u16) -> ConsumerKey {
        ConsumerKey(self.consumers.insert(Tally {
            prefetch,
            ..Tally::default()
        }))
    }

    pub(in crate::client) fn interrupt(&mut self, key: ConsumerKey) {
        self.degrade(key, Standing::Interrupted);
    }

    /// Returns the number of abandoned deliveries that the broker has taken back.
    pub(in crate::client) fn close(&mut self, key: ConsumerKey) -> u64 {
        self.degrade(key, Standing::Closed);
        std::mem::take(&mut self.consumers[key.0].abandoned)
    }

    pub(in crate::client) fn remove(&mut self, key: ConsumerKey) {
        self.consumers.remove(key.0);
    }

    /// Returns `false` if the consumer has come that far already.
    fn degrade(&mut self, key: ConsumerKey, standing: Standing) -> bool {
        let tally: &mut Tally = &mut self.consumers[key.0];
        let before: Standing = tally.standing;
        tally.standing = before.max(standing);
        if before < Standing::Interrupted && standing >= Standing::Interrupted {
            self.held -= tally.held;
            tally.too_large = 0;
        }
        before < standing
    }

    pub(in crate::client) fn is_full_of_oversized(&self, key: ConsumerKey) -> bool {
        self.consumers[key.0].standing == Standing::FullOfOversized
    }

    /// Whether the consumer has messages that are too large, and a channel can be spared for them.
    pub(in crate::client) fn may_keep_channel(&self, key: ConsumerKey) -> bool {
        let keeping = self
            .consumers
            .iter()
            .filter(|(_, tally)| tally.too_large > 0);
        let can_spare = self.passes_oversized && keeping.count() <= self.spare_channels;
        self.is_full_of_oversized(key) || (self.consumers[key.0].too_large > 0 && can_spare)
    }

    /// The part of a consumer's limit that the application can use. `None` without a limit.
    pub(in crate::client) fn room(&self, key: ConsumerKey) -> Option<u64> {
        let tally: &Tally = &self.consumers[key.0];
        let limit: u64 = tally.prefetch.saturating_add(tally.extra).into();
        (tally.prefetch > 0).then(|| limit.saturating_sub(tally.abandoned + tally.too_large))
    }

    /// The valid deliveries that the application holds.
    pub(in crate::client) fn held(&self) -> u64 {
        self.held
    }

    pub(in crate::client) fn held_of(&self, key: ConsumerKey) -> u64 {
        self.consumers[key.0].held
    }

    /// The valid deliveries that the application holds of the other consumers.
    pub(in crate::client) fn held_of_others(&self, key: ConsumerKey) -> u64 {
        self.held.saturating_sub(self.held_of(key))
    }

    pub(in crate::client) fn has_acked(&self, key: ConsumerKey) -> bool {
        self.consumers[key.0].acked > 0
    }

    // ----- deliveries -----

    fn is_full(&self, current: &Tally) -> bool {
        let limit: u16 = self.prefetch.requested;
        let held: u64 = self.held.saturating_sub(self.put_back);
        limit > 0 && held >= limit.saturating_add(current.extra).into()
    }

    /// Counts one more delivery as held, unless the application holds as many as it has asked for,
    /// or as the guard allows.
    #[inline]
    pub(in crate::client) fn hold(&mut self, key: ConsumerKey) -> bool {
        let tally: &Tally = &self.consumers[key.0];
        if self.is_full(tally) || !self.guard.admits_more() {
            self.is_awaited = true;
            return false;
        }
        self.held += u64::from(tally.standing < Standing::Interrupted);
        self.consumers[key.0].held += 1;
        true
    }

    /// Undoes [`hold`](Self::hold). Returns whether the reader has waited for that.
    #[inline]
    pub(in crate::client) fn release(&mut self, key: ConsumerKey) -> bool {
        let tally: &mut Tally = &mut self.consumers[key.0];
        tally.held -= 1;
        self.held -= u64::from(tally.standing < Standing::Interrupted);
        std::mem::take(&mut self.is_awaited)
    }

    /// Counts an ack that has come in time.
    #[inline]
    pub(in crate::client) fn count_ack(&mut self, key: ConsumerKey) {
        self.consumers[key.0].acked += 1;
    }

    /// Counts a delivery that was dropped unsettled. Returns whether the broker still waits for it.
    pub(in crate::client) fn abandon(&mut self, key: ConsumerKey) -> bool {
        let tally: &mut Tally = &mut self.consumers[key.0];
        let is_unacked: bool = tally.standing < Standing::Closed;
        tally.abandoned += u64::from(is_unacked);
        is_unacked
    }

    pub(in crate::client) fn highest_too_large(&self, key: ConsumerKey) -> Option<u64> {
        self.consumers[key.0].highest_too_large
    }

    pub(in crate::client) fn count_too_large(&mut self, key: ConsumerKey, delivery_count: u64) {
        let tally: &mut Tally = &mut self.consumers[key.0];
        tally.highest_too_large = tally.highest_too_large.max(Some(delivery_count));
        tally.too_large += u64::from(tally.standing < Standing::Interrupted);
    }

    /// Counts a failed message that a worker could not copy, as one that is too large.
    pub(in crate::client) fn count_uncopied(&mut self, key: ConsumerKey, delivery_count: u64) {
        self.count_too_large(key, delivery_count);
        self.consumers[key.0].has_uncopied = true;
    }

    pub(in crate::client) fn holds_uncopied(&self) -> bool {
        let holds = |tally: &Tally| tally.has_uncopied && tally.standing < Standing::Interrupted;
        self.consumers.iter().any(|(_, tally)| holds(tally))
    }
}
