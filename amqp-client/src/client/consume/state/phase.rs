//! The phases of a subscription, and the one table that leads from each to the next.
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
//! hold deliveries of earlier ones. On a stream, a successor
//! is `Accepted` straight from `Active`. If nothing may be handed out before a change begins,
//! `ChangeDue` leads from `Active` to `Replacing`. If the change is called off, `Checked` leads back.

use self::Phase::*;
use super::replacement_plan::Reason;
use super::unacked::ConsumerKey;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Phase {
    /// The broker has not accepted the first consumer yet.
    #[default]
    Starting,
    /// The task has not checked the first delivery of the consumer yet.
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
    /// The task tries to start a new consumer.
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
pub(in crate::client::consume) enum Cause {
    /// Its worker stops, or its client closes.
    Asked,
    Failed,
    /// The application has dropped or cancelled it.
    Dropped,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::client::consume) enum Trigger {
    /// The broker has accepted this consumer, and it is its turn.
    Accepted(ConsumerKey),
    OffsetMissing,
    Checked,
    ChangeDue(Reason),
    ChangeBegun,
    ConsumerEnded,
    /// The application has found the end of the current consumer's deliveries.
    ReadOut,
    /// The task has given up the current consumer.
    Interrupted,
    Stop(Cause),
    Released,
    Closed,
}

impl Phase {
    pub(super) fn next(self, trigger: Trigger) -> Self {
        match (self, trigger) {
            (Stopping(cause), Trigger::Stop(new)) => Stopping(cause.max(new)),
            (Released(cause), Trigger::Stop(new)) => Released(cause.max(new)),
            (Ended(cause), Trigger::Stop(new)) => Ended(cause.max(new)),
            (Stopping(cause), Trigger::Released) => Released(cause),
            (Stopping(cause) | Released(cause), Trigger::Closed) => Ended(cause),
            (Stopping(_) | Released(_) | Ended(_), _) => self,
            // The call that starts the consumer was dropped too, so there will be no task.
            (Starting, Trigger::Stop(Cause::Dropped)) => Ended(Cause::Dropped),
            (_, Trigger::Stop(cause)) => Stopping(cause),
            (_, Trigger::Accepted(_)) => Checking,
            (Checking, Trigger::OffsetMissing) => Waiting,
            (Checking | Waiting | Replacing(_), Trigger::Checked) => Active,
            (Active, Trigger::ChangeDue(reason)) => Replacing(reason),
            (Active | Replacing(_), Trigger::ChangeBegun) => Changing,
            (Changing, Trigger::ReadOut) => HandingOver,
            (Active | Changing, Trigger::ConsumerEnded) => Emptying,
            // The application can find the end of a consumer before the task does.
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

    pub(super) fn hands_out(self) -> bool {
        matches!(self, Active | Changing | Emptying)
    }

    /// `None` until the subscription has stopped.
    pub(super) fn cause(self) -> Option<Cause> {
        match self {
            Stopping(cause) | Released(cause) | Ended(cause) => Some(cause),
            _ => None,
        }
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
}
