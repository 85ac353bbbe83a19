//! What a worker that collects batches asks of a delivery.

use std::future::pending;

use super::Delivery;
use crate::client::consume::delivery_limit;
use crate::client::consume::feed::Acks;

impl Delivery {
    /// Decides [`goes_alone`](Self::goes_alone) once, because the topology can change.
    #[inline]
    pub(in crate::client) fn decide_if_alone(&mut self) {
        self.goes_alone = self.received().is_some_and(|received| {
            let facts = || received.client.topology.facts(received.queue());
            received.source.feed.acks == Acks::InBatches
                && self.redelivered()
                && delivery_limit::goes_alone(&received.source, self.delivery_count(), facts())
        });
    }

    /// Whether a worker that collects batches has to handle this message alone, and take no other
    /// meanwhile. The others then stay unread, so an interruption lowers the prefetch.
    pub(in crate::client) fn goes_alone(&self) -> bool {
        self.goes_alone
    }

    /// Waits until the subscription of this message cannot fill a batch of `size` messages.
    pub(in crate::client) async fn batch_starves(&self, size: u16) {
        if let Some(source) = self.source() {
            let feed = &source.feed;
            feed.wait_for(|life| life.starves_batch(size.into())).await;
        }
        // A batch of messages that the broker has taken back keeps its deadline for the next ones.
        // If each redelivery began a new wait, consumer timeouts could recur for ever.
        if !self.is_outstanding() {
            pending().await
        }
    }
}
