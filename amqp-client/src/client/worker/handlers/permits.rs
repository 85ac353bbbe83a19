//! Counts the deliveries that a worker or server has in progress, for its limit and for its stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// Only one task may wait at a time.
#[derive(Default)]
pub(super) struct InProgress {
    count: AtomicUsize,
    has_fallen: Notify,
}

/// Counts one delivery until it is dropped. Drop the delivery first, because that may requeue it.
pub(in crate::client) struct Permit(Arc<InProgress>);

impl InProgress {
    pub(super) fn add(self: &Arc<Self>) -> Permit {
        self.count.fetch_add(1, Ordering::Relaxed);
        Permit(self.clone())
    }

    pub(super) fn count(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// Waits until a delivery is over that was in progress at the last call. Is cancel safe.
    pub(super) async fn one_is_over(&self) {
        self.has_fallen.notified().await;
    }

    pub(super) async fn all_are_over(&self) {
        while self.count() > 0 {
            self.one_is_over().await;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::Release);
        self.0.has_fallen.notify_one();
    }
}
