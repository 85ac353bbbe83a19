//! Keeps a prefetched batch from waiting until the broker's consumer timeout.
//!
//! The timeout counts from the delivery. A batch that waits behind a call needs the time of two
//! calls, so calls of more than half of the timeout would each be done twice.

use std::time::Duration;

use amqp_codec::ReplyCode;
use tokio::time::timeout;

use super::{Delivery, Verdict};
use crate::client::consume::feed::Source;
use crate::client::consume::owner;
use crate::client::consume::prefetch::PrefetchEvent;
use crate::error::{Closed, Initiator};

/// A call is slow from this share of the timeout. A message can wait behind two calls if the first
/// batch was not full, or if the prefetch has just been raised. Three calls must therefore fit.
const SLOW_CALL_PERCENT: u32 = 30;

/// Quick calls always keep their spare batch. The broker also ends consumers for other reasons, and
/// if that is mistaken for a timeout, calls are so slow that a spare batch gains little.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);

impl Delivery {
    /// Whether calls like the one for this message may take a spare batch to the consumer timeout,
    /// or have done so. The worker has held the message for `held`, of which the call took `call`.
    pub(in crate::client) fn shows_slow_calls(&self, call: Duration, held: Duration) -> bool {
        // A stream takes no message back.
        let Some(received) = self
            .received()
            .filter(|_| self.offset_in_stream().is_none())
        else {
            return false;
        };
        if received.source.is_revoked() {
            return held >= SHORTEST_TIMEOUT && may_have_timed_out(&received.source);
        }

        let is_slow = |timeout: Duration| call >= timeout / 100 * SLOW_CALL_PERCENT;
        if !is_slow(SHORTEST_TIMEOUT) {
            return false;
        }
        let facts = received.client.topology.facts(received.queue());
        // The next single active consumer would overtake the messages that go back.
        facts.consumer_timeout.is_some_and(is_slow) && !facts.single_active
    }

    /// Lowers the prefetch of this message's subscription, and requeues `spare` and the unread
    /// messages. The next consumer gets them first, with the whole timeout.
    ///
    /// Returns `false` and does nothing if the subscription has no more than `prefetch` anyway, or
    /// if the queue or a message could be lost.
    pub(in crate::client) fn restart_with_prefetch(
        &self,
        prefetch: u16,
        spare: &[&Delivery],
    ) -> bool {
        let Some(received) = self.received() else {
            return false;
        };
        let client = &received.client;
        let feed = &received.source.feed;
        let facts = client.topology.facts(received.queue());
        if facts.auto_delete || !owner::can_change_prefetch(client, feed) {
            return false;
        }

        // After a timeout or a low start, this is a later consumer than the message's own.
        let current = feed.source();
        let consumer = current.as_ref().and_then(|source| source.consumer.as_ref());
        let unread_count = consumer.and_then(|consumer| consumer.unread().highest_count);
        // The messages of a low start come on top of the prefetch, so as many others have to wait.
        let was_raised = received.source.consume.prefetch < prefetch;
        let requested = feed.read(|life| life.window.prefetch.requested);
        let has_excess = requested > prefetch || (was_raised && unread_count.is_some());
        let counts = spare.iter().map(|delivery| delivery.delivery_count());
        let limit = received.limit();
        let may_go = |count| limit.is_safer_in_queue(count);
        if !has_excess || !counts.chain(unread_count).all(may_go) {
            return false;
        }

        let Ok(requeuing) = feed.requeuing.clone().try_lock_owned() else {
            return false;
        };
        feed.note(PrefetchEvent::Requested(prefetch));
        // The cancel comes first, or the same consumer would get the messages again.
        if let Some(consumer) = consumer {
            consumer.cancel_once();
        }
        spare.iter().for_each(|delivery| delivery.give_back());
        if let Some(consumer) = consumer {
            consumer.give_back();
        }

        // RabbitMQ holds back all but the first of many requeues for a moment.
        if let Some(source) = current {
            let deadline = client.options.call_deadline();
            client.connections.runtime.spawn(async move {
                let _ = timeout(deadline, source.channel.flush()).await;
                drop(requeuing);
            });
        }
        true
    }

    /// Unlike a requeue by the application, this one explains no delivery count of other messages.
    fn give_back(&self) {
        match self.is_revoked() {
            true => self.give_up(),
            false => _ = self.settle_by(Verdict::Requeue, |message| message.requeue().is_ok()),
        }
    }
}

/// For a consumer whose messages the broker has taken back. At a timeout, RabbitMQ 4.3 cancels the
/// consumer, and earlier versions close its channel.
fn may_have_timed_out(source: &Source) -> bool {
    let is_timeout = |closed: &Closed| {
        (closed.initiator, closed.code) == (Initiator::Server, ReplyCode::PRECONDITION_FAILED)
    };
    let closed = source.channel.close_reason();
    closed.as_deref().is_none_or(is_timeout)
}
