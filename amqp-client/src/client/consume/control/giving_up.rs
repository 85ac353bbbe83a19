//! Messages that a worker will not handle, or that the broker has taken back.

use super::Control;
use crate::client::consume::delivery::{Settled, Verdict};
use crate::client::consume::state::{DeliveryEvent, Occasion};
use crate::driver::Revocation;

impl Control<'_> {
    /// Leaves the message to another consumer. A stream has none that would get it.
    pub(in crate::client) fn give_up(self) {
        self.save_if_requeue_drops();
        if self.delivery.requeue() == Settled::Unsupported
            && let Some(received) = self.delivery.received()
        {
            received.client.report_loss(received.queue(), Some(1));
        }
    }

    /// Whether a stop can [give up](Self::give_up) this message of a worker with `ordered_by`, and
    /// the next worker gets it in its order.
    pub(in crate::client) fn returns_in_key_order(self) -> bool {
        self.received().is_some_and(|(received, source)| {
            let count = self.delivery.delivery_count();
            // A requeue goes behind the messages that a lowered prefetch has left in the queue.
            !source.is_lowered()
                && !self.is_from_stream()
                && self.offset_in_stream().is_none()
                && source.held_back.is_open()
                && received.limit().returns_in_key_order(count)
        })
    }

    /// Sends the requeue of this message, if a worker with `ordered_by` has held that back.
    pub(in crate::client) fn send_requeue(self) {
        if let Some((received, source)) = self.received()
            && let Some(verdict) = self.delivery.verdict()
            && source.held_back.remove(&received.message)
        {
            received.send_now(verdict);
        }
    }

    /// Leaves the message to the end of its consumer, which saves a copy, if the queue would drop
    /// the message at a requeue, or has just dropped it. The delivery then counts as requeued.
    pub(super) fn save_if_requeue_drops(self) {
        let Some((received, source)) = self.received() else {
            return;
        };
        let occasion = match source.is_revoked() {
            false => Occasion::Unhandled,
            true if source.counts_returns() => Occasion::Failed,
            true => return,
        };
        if received.limit().needs_copy(occasion, self.delivery) {
            self.delivery.settle_by(Verdict::Requeue, |message| {
                source.save_later(message);
                true
            });
        }
    }

    /// Leaves the message unacked until the subscription ends, like one that exceeds the client's
    /// own limit. The subscription makes up for its place in the prefetch.
    pub(in crate::client) fn pass_over(self) {
        let Some(source) = self.source() else {
            return;
        };
        self.delivery.settle_by(Verdict::Requeue, |message| {
            source.handle(DeliveryEvent::Uncopied(message.delivery_count()));
            source.channel.pass_over(message.tag()).is_ok()
        });
    }

    /// Whether the topology shows a queue that gets the message if it is rejected.
    pub(in crate::client) fn has_dead_letter_queue(self) -> bool {
        self.received().is_some_and(|(received, source)| {
            let topology = &received.client.topology;
            source.broker.dead_letters
                && topology.keeps_dead_letter(received.queue(), Some(received.key_at_broker()))
        })
    }

    /// Whether the broker has taken the messages of this consumer back.
    pub(in crate::client) fn is_revoked(self) -> bool {
        self.source().is_some_and(|source| source.is_revoked())
    }

    /// Returns what tells [`is_revoked`](Self::is_revoked) for all deliveries of this consumer.
    pub(in crate::client) fn revocation(self) -> Option<Revocation> {
        Some(self.source()?.consumer.revocation())
    }

    pub(in crate::client) fn has_revocation(self, revocation: &Revocation) -> bool {
        let consumer = self.source().map(|source| &source.consumer);
        consumer.is_some_and(|consumer| consumer.has_revocation(revocation))
    }

    /// Waits until the end of its channel has put the message back into its queue.
    pub(in crate::client) async fn taken_back(self) {
        match self.source().filter(|_| !self.is_from_stream()) {
            Some(source) => drop(source.channel.closed().await),
            None => std::future::pending().await,
        }
    }
}
