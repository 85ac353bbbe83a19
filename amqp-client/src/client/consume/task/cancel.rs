//! The one way to cancel a consumer of a subscription.
//!
//! The task cancels most. But a cancel that must precede an ack on the wire cannot wait for the
//! task, so whoever settles carries that one out at once.

use std::time::Duration;

use tokio::time::timeout;

use crate::client::consume::shared_state::Source;
use crate::client::consume::state::{Cancel, SubscriptionState};

/// How long a queue with a backlog gets to fill the prefetch limit. The broker does not say that it has no more to
/// send. If the time is too short, the cancel can cross deliveries or change their order.
pub(super) const REFILL_TIME: Duration = Duration::from_millis(500);

/// Sends basic.cancel, unless that has been done. Returns `false` if its condition does not hold.
pub(in crate::client::consume) fn now(source: &Source, how: Cancel) -> bool {
    let consumer = &source.consumer;
    match how {
        Cancel::KeepingUnread => consumer.cancel_once(),
        Cancel::IfUnsettled(deliveries) => return consumer.cancel_if_unsettled(deliveries),
        Cancel::ForGood => consumer.stop(),
    }
    true
}

/// Precedes a verdict that would make a consumer deliver again. Cancels the consumer if the
/// application will take no more from it.
pub(in crate::client::consume) fn before_refill(source: &Source) {
    if let Some(how) = source.ask(SubscriptionState::before_refill) {
        now(source, how);
    }
}

/// Cancels a consumer at a moment when its prefetch limit is full, because a delivery that crosses
/// the cancel loses its place, and can count as failed. Gives up if the queue has too few messages
/// for that. Nobody may read meanwhile.
pub(super) async fn when_full(source: &Source, successor: Option<&Source>) {
    loop {
        let before = source.ask(SubscriptionState::held_of);
        let cancel = when_unsettled(source, unsettled_when_full(source, successor));
        // Each settlement fetches another delivery, which gets the whole time too.
        if timeout(REFILL_TIME, cancel).await.is_ok()
            || source.ask(SubscriptionState::held_of) == before
        {
            return;
        }
    }
}

/// How many unsettled deliveries on its channel prove that a consumer's limit is full.
fn unsettled_when_full(source: &Source, successor: Option<&Source>) -> usize {
    let limit = |source: &Source| usize::from(source.consume.prefetch);
    if source.committer.is_none() {
        return limit(source);
    }
    let earlier = source.ask(SubscriptionState::held_of_others);
    earlier as usize + limit(source) + successor.map_or(0, limit)
}

async fn when_unsettled(source: &Source, deliveries: usize) {
    loop {
        let unread = source.consumer.unread().count;
        if now(source, Cancel::IfUnsettled(deliveries))
            || source.consumer.wait_for_unread(unread + 1).await.is_err()
        {
            return;
        }
    }
}
