//! The life of a subscription, as a pure state machine.
//!
//! ```text
//!            Accepted            Checked           ChangeBegun             ReadOut
//!  Starting ---------> Checking ---------> Active ------------> Changing ----------> HandingOver
//!                       ^ ^  |              ^  |                 |    |                   |
//!                       | |  +-> Waiting ---+  |  ConsumerEnded  |    |                   |
//!              Accepted | |  OffsetMissing     +---> Emptying <--+    |                   |
//!                       | |                             |             |     Accepted      |
//!                       | +-----------------------------|-------------+-------------------+
//!       Interrupted     |             ReadOut           |
//!  any ------------> Resuming <-------------------------+
//!
//!       Stop              Released              Closed
//!  any ------> Stopping -----------> Released ---------> Ended
//! ```
//!
//! A subscription reads from one consumer at a time, its *current* one. The application may still
//! hold deliveries of earlier ones, and the [`Unacked`] counts them all. On a stream, a successor
//! is `Accepted` straight from `Active`. If nothing may be handed out before a change begins,
//! `ChangeDue` leads from `Active` to `Replacing`. If the change is called off, `Checked` leads back.

use self::Phase::*;
use super::poison_guard::PoisonGuard;
use super::replacement_plan::Reason;
use super::unacked::{ConsumerKey, Unacked};
use super::who_acks::WhoAcks;
use crate::client::topology::facts::Answers;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::client) enum Phase {
    /// The broker has not accepted the first consumer yet.
    #[default]
    Starting,
    /// The owner has not checked the first delivery of the consumer yet.
    Checking,
    /// The stream does not have the message at which the consumer is to resume, or not yet.
    Waiting,
    Active,
    /// Nothing is handed out until the prefetch limit is full, or unread messages have gone back.
    Replacing(Reason),
    /// The consumer is cancelled in favour of a successor. Its unread deliveries come first.
    Changing,
    /// Those deliveries are read, and the successor is about to take over.
    HandingOver,
    /// The consumer has ended without a successor. The application reads what it has left.
    Emptying,
    /// The owner tries to start a new consumer.
    Resuming,
    /// The application only settles the deliveries that it holds.
    Stopping(Cause),
    /// The last consumer is cancelled, and its unread deliveries have gone back.
    Released(Cause),
    /// The channel of the last consumer has closed.
    Ended(Cause),
}

/// Why a subscription ends. If there are several causes, the last one in this list counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::client) enum Cause {
    /// Its worker stops, or its client closes.
    Asked,
    Failed,
    /// The application has dropped or cancelled it.
    Dropped,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::client) enum Trigger {
    /// The broker has accepted this consumer, and it is its turn.
    Accepted(ConsumerKey),
    OffsetMissing,
    Checked,
    ChangeDue(Reason),
    ChangeBegun,
    ConsumerEnded,
    /// The application has found the end of the current consumer's deliveries.
    ReadOut,
    /// The owner has given up the current consumer.
    Interrupted,
    Stop(Cause),
    Released,
    Closed,
}

impl Phase {
    fn next(self, trigger: Trigger) -> Self {
        match (self, trigger) {
            (Stopping(cause), Trigger::Stop(new)) => Stopping(cause.max(new)),
            (Released(cause), Trigger::Stop(new)) => Released(cause.max(new)),
            (Ended(cause), Trigger::Stop(new)) => Ended(cause.max(new)),
            (Stopping(cause), Trigger::Released) => Released(cause),
            (Stopping(cause) | Released(cause), Trigger::Closed) => Ended(cause),
            (Stopping(_) | Released(_) | Ended(_), _) => self,
            // The call that starts the consumer was dropped too, so there will be no owner.
            (Starting, Trigger::Stop(Cause::Dropped)) => Ended(Cause::Dropped),
            (_, Trigger::Stop(cause)) => Stopping(cause),
            (_, Trigger::Accepted(_)) => Checking,
            (Checking, Trigger::OffsetMissing) => Waiting,
            (Checking | Waiting | Replacing(_), Trigger::Checked) => Active,
            (Active, Trigger::ChangeDue(reason)) => Replacing(reason),
            (Active | Replacing(_), Trigger::ChangeBegun) => Changing,
            (Changing, Trigger::ReadOut) => HandingOver,
            (Active | Changing, Trigger::ConsumerEnded) => Emptying,
            // The application can find the end of a consumer before the owner does.
            (Active | Replacing(Reason::Prefetch) | Emptying, Trigger::ReadOut)
            | (HandingOver, Trigger::ConsumerEnded)
            | (_, Trigger::Interrupted) => Resuming,
            (
                _,
                Trigger::OffsetMissing
                | Trigger::Checked
                | Trigger::ChangeDue(_)
                | Trigger::ChangeBegun
                | Trigger::ConsumerEnded
                | Trigger::ReadOut
                | Trigger::Released
                | Trigger::Closed,
            ) => self,
        }
    }

    fn hands_out(self) -> bool {
        matches!(self, Active | Changing | Emptying)
    }

    /// `None` until the subscription has stopped.
    pub(in crate::client) fn cause(self) -> Option<Cause> {
        match self {
            Stopping(cause) | Released(cause) | Ended(cause) => Some(cause),
            _ => None,
        }
    }
}

/// Who has to look at the subscription again after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Wake {
    Nobody,
    Reader,
    Everybody,
}

#[derive(Debug, Default)]
pub(in crate::client) struct SubscriptionState {
    phase: Phase,
    current: Option<ConsumerKey>,
    pub(in crate::client) unacked: Unacked,

    /// The last session on which the subscription has tried to consume. `None` if recovery need not
    /// wait for it.
    pub(in crate::client) tried_session: Option<u64>,
    /// Whether a stop has waited for the end until its deadline. The phases go on regardless.
    pub(in crate::client) is_overdue: bool,
    /// What the broker has said about the queue since the last interruption.
    pub(in crate::client) answers: Answers,
}

impl SubscriptionState {
    pub(in crate::client) fn new(prefetch: u16, acks: WhoAcks) -> Self {
        let mut state = SubscriptionState::default();
        state.unacked.prefetch.requested = prefetch;
        state.unacked.guard = PoisonGuard::new(acks);
        state
    }

    pub(in crate::client) fn phase(&self) -> Phase {
        self.phase
    }

    pub(in crate::client) fn has_stopped(&self) -> bool {
        self.phase.cause().is_some()
    }

    pub(in crate::client) fn current(&self) -> Option<ConsumerKey> {
        self.current
    }

    /// Whether the application reads from this consumer, and no change has begun.
    pub(in crate::client) fn is_active(&self, consumer: ConsumerKey) -> bool {
        self.phase == Active && self.current == Some(consumer)
    }

    pub(in crate::client) fn advance(&mut self, trigger: Trigger) {
        self.phase = self.phase.next(trigger);
        if let Trigger::Accepted(_) = trigger {
            self.unacked.guard.consumer_started();
        }
        self.current = match (self.phase, trigger) {
            (Checking, Trigger::Accepted(consumer)) => Some(consumer),
            (Checking | Waiting | Replacing(_), _) => self.current,
            (phase, _) => self.current.filter(|_| phase.hands_out()),
        };
    }

    /// Whether the owner has to replace the current consumer.
    pub(in crate::client) fn needs_successor(&self) -> bool {
        let is_full = |key: ConsumerKey| self.unacked.is_full_of_oversized(key);
        self.unacked.limit() != self.unacked.prefetch.applied || self.current.is_some_and(is_full)
    }

    /// Lets the reader go on after the broker has shown that a suspect is none.
    pub(in crate::client) fn clear_suspect(&mut self) {
        self.unacked.guard.found_no_danger();
        self.advance(Trigger::Checked);
    }

    /// Whether a batch of `size` messages may not fill until the application settles what it holds.
    /// Oversized messages can take the room, and a new consumer may need the channel of an old one.
    pub(in crate::client) fn starves_batch(&self, size: u64) -> bool {
        let is_full = |key: ConsumerKey| {
            let held = self.unacked.held_of(key);
            let room = self.unacked.room(key);
            room.is_some_and(|room| room < size && room <= held)
        };
        match self.phase {
            Active => !self.needs_successor() && self.current.is_some_and(is_full),
            phase => phase == Resuming,
        }
    }

    /// Counts one more delivery of the current consumer as held, if the application may take one.
    #[inline]
    pub(in crate::client) fn hold(&mut self) -> bool {
        self.phase.hands_out() && self.current.is_some_and(|key| self.unacked.hold(key))
    }

    /// Undoes [`hold`](Self::hold).
    #[inline]
    pub(in crate::client) fn release(&mut self, consumer: ConsumerKey) -> Wake {
        let is_awaited: bool = self.unacked.release(consumer);
        match (self.is_drained(consumer), is_awaited) {
            (true, _) => Wake::Everybody,
            (false, true) => Wake::Reader,
            (false, false) => Wake::Nobody,
        }
    }

    /// Undoes [`hold`](Self::hold), because the application has settled the delivery.
    #[inline]
    pub(in crate::client) fn settled(&mut self, consumer: ConsumerKey, is_handled: bool) -> Wake {
        let wake = self.release(consumer);
        let ends_outage = is_handled && self.unacked.prefetch.end_outage();
        let ends_isolation = self.phase == Changing && self.unacked.held_of(consumer) == 0;
        match ends_outage || ends_isolation {
            true => Wake::Everybody,
            false => wake,
        }
    }

    /// Undoes [`hold`](Self::hold), because the consumer has no delivery now.
    pub(in crate::client) fn found_nothing(&mut self, consumer: ConsumerKey) -> Wake {
        let wake: Wake = self.release(consumer);
        match self.phase == Active && self.unacked.ask_for_more(consumer) {
            true => Wake::Everybody,
            false => wake,
        }
    }

    /// Undoes [`hold`](Self::hold), because the consumer will never have another delivery.
    pub(in crate::client) fn found_the_end(&mut self, consumer: ConsumerKey) {
        self.unacked.release(consumer);
        if self.current == Some(consumer) {
            self.advance(Trigger::ReadOut);
        }
    }

    /// Whether the application holds no delivery of this consumer, and will get none.
    #[inline]
    pub(in crate::client) fn is_drained(&self, consumer: ConsumerKey) -> bool {
        self.current != Some(consumer) && self.unacked.held_of(consumer) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::Trigger::*;
    use super::*;

    #[test]
    fn triggers_that_cross_lead_to_the_same_phase() {
        let rows = [
            (Active, [ConsumerEnded, ReadOut], Resuming),
            (Changing, [ConsumerEnded, ReadOut], Resuming),
            (
                Checking,
                [Checked, Stop(Cause::Asked)],
                Stopping(Cause::Asked),
            ),
            (
                Active,
                [Stop(Cause::Failed), Stop(Cause::Asked)],
                Stopping(Cause::Failed),
            ),
            (
                Stopping(Cause::Failed),
                [Closed, Stop(Cause::Dropped)],
                Ended(Cause::Dropped),
            ),
        ];
        for (from, [one, other], to) in rows {
            assert_eq!(from.next(one).next(other), to, "{from:?}");
            assert_eq!(from.next(other).next(one), to, "{from:?}");
        }
    }

    #[test]
    fn a_subscription_that_is_stopped_while_it_starts_hands_out_nothing() {
        let mut state = SubscriptionState::new(1, WhoAcks::Plain);
        let consumer = state.unacked.add(1);
        for trigger in [Stop(Cause::Asked), Accepted(consumer), Checked] {
            state.advance(trigger);
            assert!(!state.hold());
        }
        assert!(state.is_drained(consumer));
    }
}
