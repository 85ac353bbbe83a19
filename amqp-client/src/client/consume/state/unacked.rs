//! Counts the unsettled deliveries of a subscription.
//!
//! The broker limits each consumer by itself. [`Unacked`] applies the application's limit to all
//! consumers of the subscription together, except to those of a worker's reserve.

use slab::Slab;

use super::poison_guard::{Growth, PoisonGuard};
use super::prefetch::{Prefetch, PrefetchEvent};
use super::who_acks::WhoAcks;

/// Names a consumer of the subscription, from [`Unacked::add`] until [`Unacked::remove`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::consume) struct ConsumerKey(usize);

#[derive(Debug, Default)]
pub(super) struct Unacked {
    pub(super) prefetch: Prefetch,
    pub(super) guard: PoisonGuard,
    replacements: Replacements,
    consumers: Slab<Tally>,
    /// The deliveries that the application holds, and that count against its limit.
    held: u64,
    /// How many of `held` are from a failed commit, and wait for the next consumer. They do not
    /// count against the limit, because that consumer takes over only if the application reads on.
    pub(super) put_back: u64,
    /// Whether the reader waits for a settlement.
    is_awaited: bool,
}

/// How far a subscription may go in replacing its consumers.
#[derive(Debug, Default)]
pub(in crate::client::consume) struct Replacements {
    /// How many replaced consumers may keep their channels open, for messages that are too large or
    /// that the application holds.
    pub(in crate::client::consume) spare_channels: usize,
    /// Whether a consumer may be replaced because of messages that are too large.
    pub(in crate::client::consume) passes_oversized: bool,
}

/// The prefetch limit of a consumer, after all calls of [`Unacked::add_extra`] so far.
pub(in crate::client::consume) struct RunningLimit {
    pub(in crate::client::consume) deliveries: u16,
    pub(in crate::client::consume) last_change: u64,
}

#[derive(Debug, Default)]
struct Tally {
    standing: Standing,
    /// Whether the reader takes deliveries from this consumer of a reserve.
    is_on_call: bool,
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
    /// They are valid, but come on top of the application's limit.
    Reserve,
    /// The broker may deliver them again.
    Interrupted,
    /// The channel has closed, and the broker has them all again.
    Closed,
}

impl Unacked {
    pub(super) fn new(prefetch: u16, acks: WhoAcks) -> Self {
        Unacked {
            prefetch: Prefetch::new(prefetch),
            guard: PoisonGuard::new(acks),
            ..Unacked::default()
        }
    }

    pub(super) fn allow(&mut self, replacements: Replacements) {
        self.replacements = replacements;
    }

    /// The prefetch limit for the next consumer, or 0 for none.
    pub(super) fn limit(&self) -> u16 {
        let limits = [self.prefetch.limit(), self.guard.prefetch()];
        limits.into_iter().flatten().min().unwrap_or(0)
    }

    /// Changes the limit of a running consumer. Returns the number of this change, counted from 1.
    pub(super) fn add_extra(&mut self, key: ConsumerKey, deliveries: i16) -> u64 {
        let tally: &mut Tally = &mut self.consumers[key.0];
        tally.extra = tally.extra.saturating_add_signed(deliveries);
        tally.changes += 1;
        tally.changes
    }

    pub(super) fn running_limit(&self, key: ConsumerKey) -> RunningLimit {
        let tally = &self.consumers[key.0];
        RunningLimit {
            deliveries: tally.prefetch.saturating_add(tally.extra),
            last_change: tally.changes,
        }
    }

    /// Notes that the application waits for a delivery. Returns whether that now calls for another
    /// consumer.
    pub(super) fn ask_for_more(&mut self, key: ConsumerKey) -> bool {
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
        self.prefetch.handle(PrefetchEvent::TooLow(low));
        self.guard.prefetch_is_too_low(low, self.growth());
        self.limit() != before
    }

    fn growth(&self) -> Growth {
        let holding = self.consumers.iter().filter(|(_, tally)| tally.held > 0);
        match holding.count() <= self.replacements.spare_channels {
            true => Growth::Double,
            false => Growth::AtOnce,
        }
    }

    // ----- consumers -----

    pub(super) fn add(&mut self, prefetch: u16) -> ConsumerKey {
        ConsumerKey(self.consumers.insert(Tally {
            prefetch,
            ..Tally::default()
        }))
    }

    /// Makes a consumer part of the reserve, from which the reader takes deliveries.
    pub(super) fn add_to_reserve(&mut self, key: ConsumerKey) {
        self.degrade(key, Standing::Reserve);
        self.consumers[key.0].is_on_call = true;
    }

    /// The reader takes no more from the reserve.
    pub(super) fn dismiss_reserve(&mut self) {
        for (_, tally) in &mut self.consumers {
            tally.is_on_call = false;
        }
    }

    #[inline]
    pub(super) fn is_on_call(&self, key: ConsumerKey) -> bool {
        self.consumers[key.0].is_on_call
    }

    pub(super) fn holds_from_reserve(&self) -> bool {
        let holds = |tally: &Tally| tally.standing == Standing::Reserve && tally.held > 0;
        self.consumers.iter().any(|(_, tally)| holds(tally))
    }

    pub(super) fn interrupt(&mut self, key: ConsumerKey) {
        self.degrade(key, Standing::Interrupted);
    }

    /// Returns the number of abandoned deliveries that the broker has taken back.
    pub(super) fn close(&mut self, key: ConsumerKey) -> u64 {
        self.degrade(key, Standing::Closed);
        std::mem::take(&mut self.consumers[key.0].abandoned)
    }

    pub(super) fn remove(&mut self, key: ConsumerKey) {
        self.consumers.remove(key.0);
    }

    /// Returns `false` if the consumer has come that far already.
    fn degrade(&mut self, key: ConsumerKey, standing: Standing) -> bool {
        let tally: &mut Tally = &mut self.consumers[key.0];
        let before: Standing = tally.standing;
        tally.standing = before.max(standing);
        if before < Standing::Reserve && standing >= Standing::Reserve {
            self.held -= tally.held;
        }
        if standing >= Standing::Interrupted {
            tally.too_large = 0;
        }
        before < standing
    }

    pub(super) fn is_full_of_oversized(&self, key: ConsumerKey) -> bool {
        self.consumers[key.0].standing == Standing::FullOfOversized
    }

    /// Whether the consumer has messages that are too large, and a channel can be spared for them.
    pub(super) fn may_keep_channel(&self, key: ConsumerKey) -> bool {
        let keeping = self
            .consumers
            .iter()
            .filter(|(_, tally)| tally.too_large > 0);
        let can_spare = self.replacements.passes_oversized
            && keeping.count() <= self.replacements.spare_channels;
        self.is_full_of_oversized(key) || (self.consumers[key.0].too_large > 0 && can_spare)
    }

    /// The part of a consumer's limit that the application can use. `None` without a limit.
    pub(super) fn room(&self, key: ConsumerKey) -> Option<u64> {
        let tally: &Tally = &self.consumers[key.0];
        let limit: u64 = tally.prefetch.saturating_add(tally.extra).into();
        (tally.prefetch > 0).then(|| limit.saturating_sub(tally.abandoned + tally.too_large))
    }

    /// The valid deliveries that the application holds.
    pub(super) fn held(&self) -> u64 {
        self.held
    }

    pub(super) fn held_of(&self, key: ConsumerKey) -> u64 {
        self.consumers[key.0].held
    }

    /// The valid deliveries that the application holds of the other consumers.
    pub(super) fn held_of_others(&self, key: ConsumerKey) -> u64 {
        self.held.saturating_sub(self.held_of(key))
    }

    pub(super) fn has_acked(&self, key: ConsumerKey) -> bool {
        self.consumers[key.0].acked > 0
    }

    // ----- deliveries -----

    fn is_full(&self, current: &Tally) -> bool {
        let limit: u16 = self.prefetch.requested();
        let held: u64 = self.held.saturating_sub(self.put_back);
        limit > 0 && held >= limit.saturating_add(current.extra).into()
    }

    /// Counts one more delivery as held, unless the application holds as many as it has asked for,
    /// or as the guard allows.
    #[inline]
    pub(super) fn hold(&mut self, key: ConsumerKey) -> bool {
        let tally: &Tally = &self.consumers[key.0];
        if (self.is_full(tally) && !tally.is_on_call) || !self.guard.admits_more() {
            self.is_awaited = true;
            return false;
        }
        self.held += u64::from(tally.standing < Standing::Reserve);
        self.consumers[key.0].held += 1;
        true
    }

    /// Undoes [`hold`](Self::hold). Returns whether the reader has waited for that.
    #[inline]
    pub(super) fn release(&mut self, key: ConsumerKey) -> bool {
        let tally: &mut Tally = &mut self.consumers[key.0];
        tally.held -= 1;
        self.held -= u64::from(tally.standing < Standing::Reserve);
        std::mem::take(&mut self.is_awaited)
    }

    /// Counts an ack that has come in time.
    #[inline]
    pub(super) fn count_ack(&mut self, key: ConsumerKey) {
        self.consumers[key.0].acked += 1;
    }

    /// Counts a delivery that was dropped unsettled. Returns whether the broker still waits for it.
    pub(super) fn abandon(&mut self, key: ConsumerKey) -> bool {
        let tally: &mut Tally = &mut self.consumers[key.0];
        let is_unacked: bool = tally.standing < Standing::Closed;
        tally.abandoned += u64::from(is_unacked);
        is_unacked
    }

    pub(super) fn highest_too_large(&self, key: ConsumerKey) -> Option<u64> {
        self.consumers[key.0].highest_too_large
    }

    pub(super) fn count_too_large(&mut self, key: ConsumerKey, delivery_count: u64) {
        let tally: &mut Tally = &mut self.consumers[key.0];
        tally.highest_too_large = tally.highest_too_large.max(Some(delivery_count));
        tally.too_large += u64::from(tally.standing < Standing::Interrupted);
    }

    /// Counts a failed message that a worker could not copy, as one that is too large.
    pub(super) fn count_uncopied(&mut self, key: ConsumerKey, delivery_count: u64) {
        self.count_too_large(key, delivery_count);
        self.consumers[key.0].has_uncopied = true;
    }

    pub(super) fn holds_uncopied(&self) -> bool {
        let holds = |tally: &Tally| tally.has_uncopied && tally.standing < Standing::Interrupted;
        self.consumers.iter().any(|(_, tally)| holds(tally))
    }
}
