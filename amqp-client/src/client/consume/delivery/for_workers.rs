//! What a worker asks of a delivery to find a message that crashes it, to collect batches, to wait
//! for the end of an outage, and to get past a message that it cannot copy.

use std::future::pending;

use super::Delivery;
use super::progress::Verdict;
use crate::client::consume::state::{DeliveryEvent, PrefetchEvent, Treatment};
use crate::driver::Revocation;

impl Delivery {
    fn treatment(&self) -> Treatment {
        let received = self.received();
        received.map_or(Treatment::Ordinary, |received| received.treatment)
    }

    /// Whether the worker gets no further message before it has handled this one.
    pub(in crate::client) fn ends_batch(&self) -> bool {
        self.treatment() != Treatment::Ordinary
    }

    /// Whether a worker has to handle this message in a call of its own.
    pub(in crate::client) fn goes_alone(&self) -> bool {
        matches!(self.treatment(), Treatment::Alone | Treatment::Park)
    }

    /// Whether this message keeps ending the process, and the queue would drop it next time.
    pub(in crate::client) fn is_due_for_parking(&self) -> bool {
        self.treatment() == Treatment::Park
    }

    /// Notes that the handler has returned, so the worker may take other messages while it keeps
    /// this one for a retry.
    pub(in crate::client) fn note_survived(&self) {
        if let Some(source) = self.source().filter(|_| self.redelivered()) {
            source.handle(DeliveryEvent::Survived(self.tag()));
        }
    }

    /// Whether the topology shows a queue that gets the message if it is rejected.
    pub(in crate::client) fn has_dead_letter_queue(&self) -> bool {
        self.received().is_some_and(|received| {
            let topology = &received.client.topology;
            received
                .source()
                .is_some_and(|source| source.broker.dead_letters)
                && topology.keeps_dead_letter(received.queue(), Some(received.key_at_broker()))
        })
    }

    /// Leaves the message unacked until the subscription ends, like one that exceeds the client's
    /// own limit. The subscription makes up for its place in the prefetch.
    pub(in crate::client) fn pass_over(&self) {
        let Some(source) = self.source() else {
            return;
        };
        self.settle_by(Verdict::Requeue, |message| {
            source.handle(DeliveryEvent::Uncopied(message.delivery_count()));
            source.channel.pass_over(message.tag()).is_ok()
        });
    }

    /// Whether the broker has taken the messages of this consumer back.
    pub(in crate::client) fn is_revoked(&self) -> bool {
        self.source().is_some_and(|source| source.is_revoked())
    }

    /// Returns what tells [`is_revoked`](Self::is_revoked) for all deliveries of this consumer.
    pub(in crate::client) fn revocation(&self) -> Option<Revocation> {
        Some(self.source()?.consumer.revocation())
    }

    pub(in crate::client) fn has_revocation(&self, revocation: &Revocation) -> bool {
        let consumer = self.source().map(|source| &source.consumer);
        consumer.is_some_and(|consumer| consumer.has_revocation(revocation))
    }

    /// Tells the subscription that the handler is unavailable, until a message is acked or rejected.
    pub(in crate::client) fn note_outage(&self) {
        if let Some(source) = self.source() {
            source.shared.handle(PrefetchEvent::Unavailable);
        }
    }

    /// Waits until the subscription of this message cannot fill a batch of `size` messages.
    pub(in crate::client) async fn batch_starves(&self, size: u16) {
        if let Some(source) = self.source() {
            let shared = &source.shared;
            shared
                .wait_for(|state| state.starves_batch(size.into()))
                .await;
        }
        // A batch of messages that the broker has taken back keeps its deadline for the next ones.
        // If each redelivery began a new wait, consumer timeouts could recur for ever.
        if !self.is_outstanding() {
            pending().await
        }
    }
}
