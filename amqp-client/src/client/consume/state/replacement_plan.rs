//! Plans how a subscription replaces its consumer. Pure.
//!
//! RabbitMQ applies basic.qos only to consumers that start later, so another prefetch limit needs a
//! *successor*. The cancel of the old consumer is not harmless: it can delete an auto-delete queue,
//! hand the queue of a single active consumer to a standby, and count against a delivery limit.
//!
//! | the reason | What keeps an auto-delete queue alive? | When is the old consumer cancelled? | What becomes of its unread messages? |
//! |---|---|---|---|
//! | another prefetch limit | the successor starts first | at once. After failed deliveries, when its prefetch is full | the application reads them |
//! | a consumer without a limit stalls the connection | a placeholder | at once | the same. If a requeue does not count, those that exceed the buffer are requeued |
//! | a message may be crashing the process | a placeholder | at once | all but that message are requeued |
//! | a batch would reach the consumer timeout | nothing, so the plan is refused for such a queue | at once, by the worker | they are requeued |

use super::delivery_limit::DeliveryLimit;
use crate::api::Consume;
use crate::client::topology::facts::{Fact, QueueFacts};
use crate::declare::QueueType;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Reason {
    /// The subscription needs another limit, or messages that are too large fill this one.
    Prefetch,
    /// The consumer has no limit, and its full buffer holds up others.
    Stall,
    /// The guard isolates a message that may be crashing the process.
    Suspect,
    /// A worker's spare batch would wait until the consumer timeout.
    SlowCalls,
    /// The same, after the broker has taken back a batch whose messages had this count.
    TimedOut(u64),
}

/// The consumer that is to be replaced.
pub(in crate::client) struct Situation<'a> {
    pub(in crate::client) consume: &'a Consume,
    pub(in crate::client) limit: DeliveryLimit,
    pub(in crate::client) is_stream: bool,
    /// Whether the client has lowered its prefetch, because messages have failed.
    pub(in crate::client) is_lowered: bool,
    /// The highest delivery count among the messages that the application has got.
    pub(in crate::client) highest_read: u64,
    /// The same for those that wait in the client.
    pub(in crate::client) highest_waiting: u64,
}

impl Situation<'_> {
    /// Whether the queue delivers messages that it drops at a requeue. The broker itself requeues a
    /// delivery that crosses the cancel, so the client could not save that one.
    pub(in crate::client) fn may_lose_crossing_delivery(&self) -> bool {
        self.limit
            .may_drop_at_requeue(self.highest_read.max(self.highest_waiting))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) struct ReplacementPlan {
    pub(in crate::client) bridge: Bridge,
    pub(in crate::client) cancel: CancelTime,
    pub(in crate::client) unread: Unread,
}

impl ReplacementPlan {
    /// The only plan for `SlowCalls` and `TimedOut`.
    pub(in crate::client) const REQUEUE: ReplacementPlan = ReplacementPlan {
        bridge: Bridge::None,
        cancel: CancelTime::AtOnce,
        unread: Unread::Requeue,
    };
}

/// Which consumer starts before the cancel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Bridge {
    /// Two consumers at a time would share the messages, which mixes up their order.
    None,
    Successor,
    /// A consumer that nobody reads. It needs no reply, and gets one message at most.
    Placeholder,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum CancelTime {
    AtOnce,
    /// When the prefetch limit is full, so that no delivery crosses the cancel.
    WhenFull,
    /// Each consumer of a stream gets all messages, so the successor takes over at once. Its unread
    /// deliveries could keep the old consumer's cancel-ok from being read.
    AfterHandOver,
}

/// What becomes of the unread messages of the old consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Unread {
    /// The application reads them before those of the successor.
    Read,
    /// The same, but those that do not fit into the buffer are requeued.
    RequeueOverflow,
    Requeue,
    /// The application reads the first. The successor starts when that one is settled.
    RequeueBehindSuspect,
}

/// A limit applies only to a consumer with acks. An exclusive consumer has to end before its
/// successor begins, and the queue must outlive that.
pub(in crate::client) fn is_possible(consume: &Consume, facts: QueueFacts) -> bool {
    let risks_queue = consume.method.exclusive && facts.auto_delete != Fact::No;
    !consume.method.no_ack && !risks_queue
}

/// Returns `None` if the consumer has to go on, because a replacement could do more harm.
pub(in crate::client) fn plan(reason: Reason, old: &Situation<'_>) -> Option<ReplacementPlan> {
    let DeliveryLimit { facts, broker } = old.limit;
    if !is_possible(old.consume, facts) {
        return None;
    }
    let needs_consumer = facts.auto_delete != Fact::No;
    let plan = |bridge, cancel, unread| ReplacementPlan {
        bridge: if needs_consumer { bridge } else { Bridge::None },
        cancel,
        unread,
    };

    match reason {
        Reason::Prefetch if old.is_stream => Some(ReplacementPlan {
            bridge: Bridge::Successor,
            cancel: CancelTime::AfterHandOver,
            unread: Unread::Read,
        }),
        Reason::Prefetch => {
            let cancel = match old.is_lowered || old.may_lose_crossing_delivery() {
                true => CancelTime::WhenFull,
                false => CancelTime::AtOnce,
            };
            Some(plan(Bridge::Successor, cancel, Unread::Read))
        }
        // No reply can arrive before the cancel, so the successor cannot be the bridge.
        Reason::Stall => {
            let has_no_limit =
                facts.queue_type == Some(QueueType::Classic) && facts.delivery_limit.is_none();
            let requeue_may_count = broker.counts_requeues && !has_no_limit;
            // A queue delivers the messages that have failed before all others.
            let cannot_afford_requeue =
                needs_consumer || facts.delivery_limit == Some(0) || old.highest_waiting > 0;
            let risks_message = (requeue_may_count && cannot_afford_requeue)
                || old.limit.may_drop_at_requeue(old.highest_waiting);
            let unread = match requeue_may_count {
                true => Unread::Read,
                false => Unread::RequeueOverflow,
            };
            (old.consume.prefetch == 0 && facts.single_active != Fact::Yes && !risks_message)
                .then(|| plan(Bridge::Placeholder, CancelTime::AtOnce, unread))
        }
        Reason::Suspect => (old.consume.prefetch != 1).then(|| {
            plan(
                Bridge::Placeholder,
                CancelTime::AtOnce,
                Unread::RequeueBehindSuspect,
            )
        }),
        // The cancel has to precede the acks of the call, so there is no time for a bridge.
        _ if needs_consumer => None,
        // A standby would overtake the requeued messages. With a limit of 1, a timeout would take
        // them to their last delivery too, where the guard saves them.
        Reason::SlowCalls => {
            let count = old.highest_waiting;
            let may_go =
                old.limit.is_safer_in_queue(count) || (count == 0 && old.limit.calls_for_rescue(1));
            (facts.single_active == Fact::No && may_go).then_some(ReplacementPlan::REQUEUE)
        }
        // A policy may set any limit. But messages with a higher count have timed out together with
        // the call, which has handled them.
        Reason::TimedOut(count_in_call) => {
            let may_hit_policy = broker.counts_requeues
                && old.limit.is_possible()
                && facts.delivery_limit.is_none()
                && old.highest_waiting <= count_in_call;
            (old.limit.is_safer_in_queue(old.highest_waiting) && !may_hit_policy)
                .then_some(ReplacementPlan::REQUEUE)
        }
    }
}

#[cfg(test)]
mod tests;
