//! Decides how many messages a worker prefetches beyond its concurrency. Pure.
//!
//! With a prefetch of its concurrency, each handler waits for a round trip between two messages.
//! With a large prefetch, one worker hoards slow messages while others are idle. So a worker keeps
//! a *reserve* of what its handlers could finish in one [`WINDOW`], and gives that back when their
//! calls become slow:
//!
//! ```text
//!          the handlers could finish twice the prefetch
//!   none ----------------------------------------------> a reserve, which can grow in the same way
//!    ^                                                       |
//!    |  a window later, its unread messages are requeued     | they could finish under a quarter of
//!    +----------------------- cancelled <--------------------+ it, or an obstacle has appeared
//! ```

use std::time::Duration;

use super::delivery_limit::DeliveryLimit;
use crate::api::Consume;
use crate::client::topology::facts::Fact;
use crate::declare::QueueType;

pub(in crate::client::consume) const WINDOW: Duration = Duration::from_millis(250);

/// The limits of a reserve.
pub(in crate::client) const MAX_MESSAGES: u16 = 1000;
pub(in crate::client) const MAX_BYTES: usize = 16 << 20;

/// A crash counts against the whole reserve, which a lower delivery limit cannot afford.
const MIN_DELIVERY_LIMIT: u64 = 4;

/// What the handlers have done in one window.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::client) struct Work {
    pub(in crate::client) finished: u64,
    /// The sum of the times for which each handler was occupied.
    pub(in crate::client) busy: Duration,
}

/// What has arrived in one window.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::client::consume) struct Traffic {
    pub(in crate::client::consume) messages: u64,
    pub(in crate::client::consume) bytes: u64,
    /// Whether a message has come with a delivery count.
    pub(in crate::client::consume) has_failures: bool,
    pub(in crate::client::consume) has_overflowed: bool,
    /// Whether any message so far has had a priority.
    pub(in crate::client::consume) has_priorities: bool,
}

impl Traffic {
    pub(in crate::client::consume) fn forbids_reserve(&self) -> bool {
        self.has_failures || self.has_overflowed || self.has_priorities
    }
}

/// Returns the reserve for the next window. It grows in few steps, because each takes a channel.
pub(in crate::client::consume) fn next_size(
    handlers: u16,
    reserve: u16,
    work: Work,
    traffic: Traffic,
) -> u16 {
    let time = WINDOW * handlers.into();
    let possible = u128::from(work.finished) * time.as_nanos() / work.busy.as_nanos().max(1);
    let fitting = MAX_BYTES as u64 / (traffic.bytes / traffic.messages.max(1)).max(1);
    let earned = fitting.min(possible.try_into().unwrap_or(u64::MAX));

    let prefetch = u64::from(handlers) + u64::from(reserve);
    let larger = earned.min(MAX_MESSAGES.into()) as u16;
    let may_grow = work.finished >= handlers.into() && larger > reserve + reserve / 8;
    if traffic.forbids_reserve() || 4 * earned < prefetch {
        0
    } else if may_grow && earned >= 2 * prefetch {
        larger
    } else {
        reserve
    }
}

/// Whether the handlers should finish the `unread` messages of a cancelled reserve after all.
pub(in crate::client::consume) fn is_worth_using_up(
    unread: usize,
    work: Work,
    traffic: Traffic,
) -> bool {
    let is_quick = (1..=4 * work.finished).contains(&(unread as u64));
    is_quick && traffic.has_priorities && !traffic.has_failures && !traffic.has_overflowed
}

/// A lasting reason against a reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Obstacle {
    /// A concurrency of 1, or `ordered_by`.
    Order,
    RetriesInMemory,
    OtherBroker,
    /// An exclusive or single active consumer, or one with a priority.
    RankedConsumer,
    UnknownQueue,
    Stream,
    /// A requeue counts as a failure, or delays the message.
    CostlyRequeue,
    LowDeliveryLimit,
    /// The messages of the first consumer can wait for a whole call, and then need their own. If
    /// that is too long, RabbitMQ before 4.3 closes their channel, which deletes such a queue.
    AutoDelete,
    /// An urgent message would wait behind the reserve, and behind its requeued messages.
    Priorities,
    /// The broker has no channel or no connection to spare.
    Channels,
}

impl Obstacle {
    /// Looks for an obstacle in the queue, its broker and the options of its consumer.
    pub(in crate::client::consume) fn find(
        consume: &Consume,
        limit: &DeliveryLimit,
        is_stream: Fact,
    ) -> Option<Self> {
        let DeliveryLimit { facts, broker } = limit;
        let is_ranked = consume.method.exclusive
            || consume.method.arguments.contains_key("x-priority")
            || facts.single_active == Fact::Yes;
        let may_count = broker.counts_requeues && facts.queue_type != Some(QueueType::Classic);
        let has_low_limit = facts
            .delivery_limit
            .is_some_and(|limit| limit < MIN_DELIVERY_LIMIT);
        let may_be_deleted = match facts.auto_delete {
            _ if broker.requeues_before_cancel => false,
            Fact::Unknown => facts.consumer_timeout.is_some(),
            stated => stated == Fact::Yes,
        };
        let checks = [
            (!broker.ranks_consumers, Obstacle::OtherBroker),
            (is_ranked, Obstacle::RankedConsumer),
            (!facts.is_stated, Obstacle::UnknownQueue),
            (is_stream != Fact::No, Obstacle::Stream),
            (
                may_count || facts.delays_returns == Fact::Yes,
                Obstacle::CostlyRequeue,
            ),
            (has_low_limit, Obstacle::LowDeliveryLimit),
            (may_be_deleted, Obstacle::AutoDelete),
            (facts.has_priorities == Fact::Yes, Obstacle::Priorities),
        ];
        checks
            .into_iter()
            .find_map(|(applies, obstacle)| applies.then_some(obstacle))
    }

    /// Completes "the worker does not raise its prefetch, because".
    pub(in crate::client::consume) fn text(self) -> &'static str {
        match self {
            Obstacle::Order => "it keeps an order",
            Obstacle::RetriesInMemory => "its retries wait in memory",
            Obstacle::OtherBroker => "the broker is not RabbitMQ",
            Obstacle::RankedConsumer => {
                "its consumer is exclusive, single active or has a priority"
            }
            Obstacle::UnknownQueue => {
                "the client's topology lacks the queue (a passive one would do)"
            }
            Obstacle::Stream => "the queue may be a stream",
            Obstacle::CostlyRequeue => {
                "a requeue may be delayed or count as a failure (before RabbitMQ 4.3, it is free \
                 only if the topology states a classic queue)"
            }
            Obstacle::LowDeliveryLimit => "the delivery limit is below 4",
            Obstacle::AutoDelete => "a consumer timeout could delete the queue",
            Obstacle::Priorities => "the messages have priorities",
            Obstacle::Channels => "the broker limits channels or connections",
        }
    }
}

#[cfg(test)]
mod tests;
