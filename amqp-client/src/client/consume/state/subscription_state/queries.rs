//! What the others may ask of the state of a subscription.

use tokio::time::Instant;

use super::SubscriptionState;
use crate::client::consume::state::phase::Cause;
use crate::client::consume::state::phase::Phase::*;
use crate::client::consume::state::prefetch::Outage;
use crate::client::consume::state::replacement_plan::Reason;
use crate::client::consume::state::unacked::{ConsumerKey, RunningLimit};
use crate::client::topology::facts::{Answers, Fact};

impl SubscriptionState {
    // ----- the phase -----

    /// `None` until the subscription has stopped.
    pub(in crate::client::consume) fn cause(&self) -> Option<Cause> {
        self.phase.cause()
    }

    pub(in crate::client::consume) fn has_stopped(&self) -> bool {
        self.cause().is_some()
    }

    /// Whether the last consumer is cancelled, and its unread deliveries have gone back.
    pub(in crate::client::consume) fn is_released(&self) -> bool {
        matches!(self.phase, Released(_) | Ended(_))
    }

    /// Whether the channel of the last consumer has closed.
    pub(in crate::client::consume) fn has_ended(&self) -> bool {
        matches!(self.phase, Ended(_))
    }

    pub(in crate::client::consume) fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    /// Why the reader has stopped for a replacement.
    pub(in crate::client::consume) fn demanded_replacement(&self) -> Option<Reason> {
        match self.phase {
            Replacing(reason) => Some(reason),
            _ => None,
        }
    }

    /// Whether the current consumer is about to get a successor.
    pub(in crate::client::consume) fn is_changing(&self) -> bool {
        matches!(self.phase, Replacing(_) | Changing | HandingOver)
    }

    /// Whether the task has to replace the current consumer.
    pub(in crate::client::consume) fn needs_successor(&self) -> bool {
        let is_full = |key| self.unacked.is_full_of_oversized(key);
        self.unacked.limit() != self.unacked.prefetch.applied() || self.current.is_some_and(is_full)
    }

    /// Whether the subscription has tried to consume on this session, or will not try soon.
    pub(in crate::client::consume) fn has_tried(&self, session: u64) -> bool {
        self.has_stopped() || self.tried_session.is_none_or(|tried| tried >= session)
    }

    // ----- the queue -----

    pub(in crate::client::consume) fn answers(&self) -> Answers {
        self.answers
    }

    #[inline]
    pub(in crate::client::consume) fn is_stream(&self) -> Fact {
        self.answers.is_stream
    }

    // ----- the prefetch -----

    /// The limit for the next consumer, or 0 for none.
    pub(in crate::client::consume) fn prefetch(&self) -> u16 {
        self.unacked.limit()
    }

    /// The limit that the application has asked for, or 0 for none.
    pub(in crate::client::consume) fn requested_prefetch(&self) -> u16 {
        self.unacked.prefetch.requested()
    }

    pub(in crate::client::consume) fn has_outage(&self) -> bool {
        self.unacked.prefetch.outage() != Outage::None
    }

    /// Whether a batch of `size` messages may not fill until the application settles what it holds.
    /// Oversized messages can take the room, and a new consumer may need the channel of an old one.
    pub(in crate::client::consume) fn starves_batch(&self, size: u64) -> bool {
        let is_full = |key| {
            let held = self.held_of(key);
            self.room(key)
                .is_some_and(|room| room < size && room <= held)
        };
        match self.phase {
            Active => !self.needs_successor() && self.current.is_some_and(is_full),
            phase => phase == Resuming,
        }
    }

    // ----- the guard -----

    /// The highest delivery count among the messages that the reader has got.
    pub(in crate::client::consume) fn highest_count(&self) -> u64 {
        self.unacked.guard.highest_count()
    }

    /// The count of the last suspect that was isolated.
    pub(in crate::client::consume) fn isolated_count(&self) -> u64 {
        self.unacked.guard.isolated_count()
    }

    /// How many messages a worker has had to handle alone.
    pub(in crate::client::consume) fn gone_alone(&self) -> u64 {
        self.unacked.guard.gone_alone()
    }

    /// Whether the next subscription to the queue should start low.
    pub(in crate::client::consume) fn has_found_danger(&self) -> bool {
        self.unacked.guard.has_found_danger()
    }

    /// When the next suspect counts as survived.
    pub(in crate::client::consume) fn probation_end(&self) -> Option<Instant> {
        self.unacked.guard.poll_timeout()
    }

    // ----- one consumer -----

    pub(in crate::client::consume) fn is_current(&self, consumer: ConsumerKey) -> bool {
        self.current == Some(consumer)
    }

    /// Whether the application may get further deliveries of this consumer.
    #[inline]
    pub(super) fn is_read(&self, consumer: ConsumerKey) -> bool {
        self.is_current(consumer) || (self.phase == Active && self.unacked.is_on_call(consumer))
    }

    /// Whether the application reads from this consumer, and no change has begun.
    pub(in crate::client::consume) fn is_active(&self, consumer: ConsumerKey) -> bool {
        self.phase == Active && self.is_current(consumer)
    }

    /// Whether the application holds no delivery of this consumer, and will get none.
    #[inline]
    pub(in crate::client::consume) fn is_drained(&self, consumer: ConsumerKey) -> bool {
        !self.is_read(consumer) && self.held_of(consumer) == 0
    }

    /// Whether a handler still works on a message of the reserve.
    pub(in crate::client::consume) fn holds_from_reserve(&self) -> bool {
        self.unacked.holds_from_reserve()
    }

    #[inline]
    pub(in crate::client::consume) fn held_of(&self, consumer: ConsumerKey) -> u64 {
        self.unacked.held_of(consumer)
    }

    /// The valid deliveries that the application holds of the other consumers.
    pub(in crate::client::consume) fn held_of_others(&self, consumer: ConsumerKey) -> u64 {
        self.unacked.held_of_others(consumer)
    }

    /// The part of the consumer's limit that the application can use. `None` without a limit.
    pub(in crate::client::consume) fn room(&self, consumer: ConsumerKey) -> Option<u64> {
        self.unacked.room(consumer)
    }

    pub(in crate::client::consume) fn running_limit(&self, consumer: ConsumerKey) -> RunningLimit {
        self.unacked.running_limit(consumer)
    }

    pub(in crate::client::consume) fn has_acked(&self, consumer: ConsumerKey) -> bool {
        self.unacked.has_acked(consumer)
    }

    /// Whether the consumer has messages that are too large, and a channel can be spared for them.
    pub(in crate::client::consume) fn may_keep_channel(&self, consumer: ConsumerKey) -> bool {
        self.unacked.may_keep_channel(consumer)
    }

    /// The highest delivery count among the messages that are too large.
    pub(in crate::client::consume) fn highest_too_large(
        &self,
        consumer: ConsumerKey,
    ) -> Option<u64> {
        self.unacked.highest_too_large(consumer)
    }

    // ----- health -----

    /// Whether the application expects deliveries, but has no consumer that can get them. `ended` is
    /// the consumer that was accepted last, if the broker no longer has it.
    pub(in crate::client::consume) fn lacks_consumer(&self, ended: Option<ConsumerKey>) -> bool {
        match self.phase {
            Starting | Replacing(_) | Changing | HandingOver => false,
            Checking | Active => self.current == ended,
            Waiting | Emptying | Resuming => true,
            Stopping(cause) | Released(cause) | Ended(cause) => cause == Cause::Failed,
        }
    }

    /// Whether deliveries that nobody will settle fill the prefetch limit, so that the broker sends
    /// no more.
    pub(in crate::client::consume) fn is_stalled(&self) -> bool {
        let is_stalled = |key| self.room(key) == Some(0) && !self.unacked.is_full_of_oversized(key);
        self.current.is_some_and(is_stalled)
    }

    /// Whether a worker leaves a failed message unacked, because the broker refuses its copy.
    pub(in crate::client::consume) fn holds_uncopied(&self) -> bool {
        self.unacked.holds_uncopied()
    }
}
