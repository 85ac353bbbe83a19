//! Lets one task watch and end a consumer while another task reads its deliveries.

use std::future::poll_fn;
use std::sync::atomic::Ordering;

use super::Consumer;
use crate::driver::{ConsumerEnd, Unread};
use crate::proto;

impl Consumer {
    /// Waits until `count` deliveries are unread. Fails if the consumer has ended. Only one future may wait at a time,
    /// and only while nobody reads.
    pub(crate) async fn wait_for_unread(&self, count: usize) -> Result<(), ConsumerEnd> {
        poll_fn(|cx| self.core.poll_unread(self.id, count, cx)).await
    }

    /// Waits until the consumer gets no more deliveries. Only one future may wait at a time.
    pub(crate) async fn ended(&self) -> ConsumerEnd {
        let ended = self.wait_for_unread(usize::MAX).await;
        ended.err().unwrap_or(ConsumerEnd::Cancelled)
    }

    pub(crate) fn is_active(&self) -> bool {
        self.core.is_consumer_active(self.id)
    }

    /// Whether the server may have requeued the deliveries, with the end of the channel or before a cancel.
    pub(crate) fn is_revoked(&self) -> bool {
        self.taken.revoked().load(Ordering::Relaxed)
    }

    pub(crate) fn unread(&self) -> Unread {
        self.core.unread(self.id)
    }

    /// Looks at the next delivery. `read` runs under the connection's lock.
    pub(crate) fn peek<R>(&self, read: fn(&proto::Delivery) -> R) -> Option<R> {
        self.core.peek(self.id, read)
    }

    /// Requeues the unread deliveries that need an ack.
    pub(crate) fn give_back(&self) {
        self.core.give_back(self.id);
    }
}
