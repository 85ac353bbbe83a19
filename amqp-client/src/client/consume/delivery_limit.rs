//! What it costs the messages of a quorum queue to go back unsettled.
//!
//! Whatever ends consumers again and again would take all prefetched messages to their delivery
//! limit. Once they have used up half of it, the subscription therefore prefetches only what the
//! application keeps up with, until a message arrives for the first time.
//!
//! A worker that handles batches prefetches hundreds of messages, and one of them may crash the
//! process. So it begins with that low prefetch, and handles a message near its limit alone.

use std::time::Duration;

use super::feed::{Acks, Feed, Source};
use super::state::ConsumeState;
use crate::client::topology::description::QueueFacts;
use crate::declare::QueueType;
use crate::error::OneLine;

/// The delivery limit of RabbitMQ 4, unless the queue or a policy sets another one.
const DEFAULT_DELIVERY_LIMIT: u64 = 20;

/// A threshold, not a wait. A reader that acks later gains little from a higher prefetch, and could
/// run into the broker's consumer timeout.
const QUICK_ACK: Duration = Duration::from_millis(200);

/// Whether the ack of a message speaks for prefetching more of its kind: it has come quickly, and
/// the message would have survived one more fault.
pub(super) fn allows_more(held_for: Duration, delivery_count: u64, facts: QueueFacts) -> bool {
    held_for < QUICK_ACK && delivery_count < facts.delivery_limit.unwrap_or(DEFAULT_DELIVERY_LIMIT)
}

/// Whether the unread deliveries of a consumer that has ended call for a lower prefetch. The
/// declared type does not matter, because RabbitMQ can let a quorum queue be declared as classic.
pub(super) fn endangers(source: &Source, facts: QueueFacts) -> bool {
    let consumer = source.consumer.as_ref().filter(|_| source.needs_acks());
    let count: Option<u64> = consumer.and_then(|consumer| consumer.unread().highest_count);
    count.is_some_and(|count| is_near(count, facts))
}

/// Whether the first consumer assumes that messages are near their limit, because an earlier
/// process may have crashed. A single active consumer would lose the queue when its prefetch rises.
pub(super) fn starts_low(feed: &Feed, facts: QueueFacts) -> bool {
    let has_limit = match facts.delivery_limit {
        Some(limit) => limit < u64::MAX,
        None => facts.queue_type == Some(QueueType::Quorum),
    };
    feed.acks == Acks::InBatches && has_limit && !facts.single_active
}

/// Whether a message must stay out of batches. While the prefetch is low, a second failure is
/// enough, because a batch raises the prefetch, and the next messages may be near their limit. One
/// failure comes with an ordinary restart.
pub(super) fn goes_alone(source: &Source, delivery_count: u64, facts: QueueFacts) -> bool {
    let has_failed_again = source.is_near_limit && delivery_count > 1;
    may_have_limit(facts) && (has_failed_again || is_near(delivery_count, facts))
}

/// Whether a message with so many failed deliveries has used up half of its limit.
fn is_near(delivery_count: u64, facts: QueueFacts) -> bool {
    let limit: u64 = facts.delivery_limit.unwrap_or(DEFAULT_DELIVERY_LIMIT);
    delivery_count >= (limit / 2).max(1)
}

/// Whether a high count can mean that a message is near its limit. A classic queue counts nothing,
/// but a message in it can have a count from the quorum queue out of which it was forwarded.
fn may_have_limit(facts: QueueFacts) -> bool {
    let is_classic: bool = facts.is_declared && facts.queue_type == Some(QueueType::Classic);
    !is_classic || facts.delivery_limit.is_some()
}

/// Reports that messages have gone back unread. `delivery_count` is the highest among them.
pub(super) fn report(
    shared: &ConsumeState,
    source: &Source,
    delivery_count: u64,
    facts: QueueFacts,
) {
    if may_have_limit(facts) && is_near(delivery_count, facts) {
        tracing::warn!(
            queue = %OneLine(source.queue()),
            delivery_count,
            "unread messages went back to a quorum queue, which removes them at its delivery limit: \
             use a lower prefetch, or Client::get"
        );
    }
    report_if_dropped(shared, source, delivery_count, facts);
}

/// Reports a loss if a message with this count has gone back, and that was one failure too many.
pub(super) fn report_if_dropped(
    shared: &ConsumeState,
    source: &Source,
    delivery_count: u64,
    facts: QueueFacts,
) {
    let has_failed: bool = source.broker.counts_requeues || source.channel.close_reason().is_some();
    if has_failed && is_last_attempt(source, delivery_count, facts) {
        shared.report_loss(source.queue(), None);
    }
}

/// Whether the queue would remove a message with this count if it were requeued.
pub(super) fn requeue_drops(source: &Source, delivery_count: u64, facts: QueueFacts) -> bool {
    source.broker.counts_requeues && is_last_attempt(source, delivery_count, facts)
}

fn is_last_attempt(source: &Source, delivery_count: u64, facts: QueueFacts) -> bool {
    let default: Option<u64> = (source.broker.limits_deliveries && may_have_limit(facts))
        .then_some(DEFAULT_DELIVERY_LIMIT);
    // A higher count proves that the queue has another limit.
    facts.delivery_limit.or(default) == Some(delivery_count)
}
