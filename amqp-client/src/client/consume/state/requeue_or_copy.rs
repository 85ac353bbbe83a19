//! Decides how a message goes back to its queue when the client gives it back of its own accord.

use super::delivery_limit::{Counts, DeliveryLimit, acquired_count};
use crate::client::topology::facts::Fact;
use crate::proto;

/// In an outage, a message waits with fewer failures than this if the limit is unknown. A policy
/// with a limit of 1 cannot afford even one interruption, and no client could avoid that.
const OUTAGE_COUNT: u64 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Occasion {
    /// The message is unread, or a worker has given it up.
    Unhandled,
    /// The same, when the last consumer ends and may have a standby.
    HandOver,
    /// It waits behind a message that may crash the process.
    Isolation,
    /// It keeps the queue alive while the handler of a worker is unavailable.
    Outage,
    /// A replay has not chosen it.
    Listing,
    /// Its delivery counts as failed, although the application has not said so.
    Failed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum RequeueOrCopy {
    Requeue,
    /// The channel closes, which cancels the consumer and requeues its messages in one step.
    Close,
    /// A copy goes to the end of the queue.
    Copy,
    /// The message stays with the consumer.
    Keep,
}

/// What matters of a message that is to go back.
#[derive(Debug, Clone, Copy)]
pub(in crate::client) struct Returning {
    counts: Counts,
    /// Only a dead letter can arrive above the limit, and then has two equal counts. One that has
    /// survived a requeue proves that the limit is higher.
    is_new_dead_letter: bool,
    /// The client has no body to copy.
    is_too_large: bool,
}

impl Returning {
    pub(in crate::client::consume) fn with_count(count: u64) -> Self {
        Returning {
            counts: Counts {
                total: count,
                own: count,
            },
            is_new_dead_letter: false,
            is_too_large: false,
        }
    }
}

impl From<&proto::Delivery> for Returning {
    fn from(message: &proto::Delivery) -> Self {
        let counts = Counts::of(message);
        Returning {
            counts,
            is_new_dead_letter: counts.total > 0
                && !message.deaths().is_empty()
                && acquired_count(message).is_none_or(|acquired| acquired == counts.total),
            is_too_large: message.is_too_large(),
        }
    }
}

impl DeliveryLimit {
    pub(in crate::client) fn needs_copy(
        &self,
        occasion: Occasion,
        message: &proto::Delivery,
    ) -> bool {
        self.requeue_or_copy(occasion, message.into()) == RequeueOrCopy::Copy
    }

    pub(in crate::client) fn requeue_or_copy(
        &self,
        occasion: Occasion,
        message: Returning,
    ) -> RequeueOrCopy {
        let Counts { total, own } = message.counts;
        let (needs_copy, otherwise) = match occasion {
            // A quorum queue counts the close as a failure, so no message goes back so twice.
            Occasion::HandOver
                if self.facts.single_active == Fact::Yes
                    && total == 0
                    && self.facts.delivery_limit != Some(0) =>
            {
                (false, RequeueOrCopy::Close)
            }
            Occasion::Unhandled | Occasion::HandOver => {
                (self.drops_at_requeue(message), RequeueOrCopy::Requeue)
            }
            Occasion::Isolation if self.is_safer_in_queue(total) => (false, RequeueOrCopy::Requeue),
            Occasion::Isolation => (self.calls_for_rescue(own), RequeueOrCopy::Keep),
            Occasion::Outage => (self.cannot_wait_in_outage(own), RequeueOrCopy::Keep),
            Occasion::Listing => (self.may_drop_after_listing(total), RequeueOrCopy::Requeue),
            Occasion::Failed => (
                self.calls_for_rescue(total) || self.drops_at_requeue(message),
                RequeueOrCopy::Requeue,
            ),
        };
        match needs_copy && !message.is_too_large {
            true => RequeueOrCopy::Copy,
            false => otherwise,
        }
    }

    fn drops_at_requeue(&self, message: Returning) -> bool {
        let count = message.counts.total;
        self.may_drop_at_requeue(count)
            && match self.broker.counts_requeues {
                // A dead letter shows the count of its earlier queue, and has none here yet.
                true => {
                    self.is_last_delivery(count)
                        || message.is_new_dead_letter && self.is_last_delivery(0)
                }
                false => message.is_new_dead_letter,
            }
    }

    /// A single active consumer keeps its order up to the last delivery that its handler would get.
    /// If that delivery is only a guess, and a lower limit would drop the message, it waits until
    /// half of the limit.
    fn cannot_wait_in_outage(&self, count: u64) -> bool {
        let is_single_active = self.facts.single_active == Fact::Yes;
        let knows_limit = self.facts.delivery_limit.is_some();
        if is_single_active && (knows_limit || self.facts.dead_letter_exchange == Fact::Yes) {
            let is_last =
                !self.survives_failure(count) || self.calls_for_parking(count.saturating_add(1));
            // A copy has no lower count than a fresh message.
            is_last && count > 0
        } else if is_single_active || knows_limit {
            self.is_near(count)
        } else {
            count >= OUTAGE_COUNT
        }
    }

    /// A policy may set any limit. But a copy is larger than its original, so it is the greater risk
    /// in a queue that drops its head above a number of bytes.
    fn may_drop_after_listing(&self, count: u64) -> bool {
        let drops_head =
            self.facts.max_length_bytes.is_some() && self.facts.rejects_publish != Fact::Yes;
        let limit = match drops_head {
            true => self.or_default(),
            false => self.or_default().min(1),
        };
        self.is_possible() && count.saturating_add(self.broker.counts_requeues.into()) > limit
    }
}

#[cfg(test)]
mod tests;
