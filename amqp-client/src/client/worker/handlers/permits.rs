//! Counts the deliveries that a worker or server has in progress, for its limit and for its stop.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use crate::client::consume::handlers::{Handlers, Occupancy};
use crate::client::consume::state::reserve::MAX_BYTES;

/// Only one task may wait at a time.
#[derive(Debug, Default)]
pub(in crate::client) struct InProgress {
    count: AtomicUsize,
    /// How many of them occupy no handler.
    set_aside: AtomicUsize,
    /// The size that those have named.
    bytes_set_aside: AtomicUsize,
    has_fallen: Notify,
    /// Is set before the first delivery, if the prefetch follows the work.
    pub(super) handlers: OnceLock<Arc<Handlers>>,
}

/// Counts one delivery until it is dropped. Drop the delivery first, because that may requeue it.
pub(in crate::client) struct Permit(Arc<InProgress>);

/// Lets the dispatcher start another delivery, until it is dropped.
pub(in crate::client) struct SetAside<'p> {
    in_progress: &'p InProgress,
    bytes: usize,
}

impl InProgress {
    pub(super) fn add(self: &Arc<Self>) -> Permit {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.note(Occupancy::Taken);
        Permit(self.clone())
    }

    pub(in crate::client) fn count(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// The deliveries that occupy a handler.
    pub(super) fn occupying(&self) -> usize {
        // The count comes first, because a delivery leaves the other number before it ends.
        let count = self.count();
        count.saturating_sub(self.set_aside.load(Ordering::Relaxed))
    }

    /// Frees the handler of a delivery that only waits, unless `most` have done so, or its `bytes`
    /// would take them above 16 MiB.
    pub(in crate::client) fn set_aside(&self, most: usize, bytes: usize) -> Option<SetAside<'_>> {
        let add = |count| (count < most).then_some(count + 1);
        self.set_aside
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .ok()?;
        let add = |sum| (sum + bytes <= MAX_BYTES).then_some(sum + bytes);
        if self
            .bytes_set_aside
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .is_err()
        {
            self.set_aside.fetch_sub(1, Ordering::Relaxed);
            return None;
        }

        self.note(Occupancy::Freed);
        self.has_fallen.notify_one();
        Some(SetAside {
            in_progress: self,
            bytes,
        })
    }

    /// Waits until a delivery is over or set aside that was in progress at the last call. Is cancel
    /// safe.
    pub(super) async fn one_is_over(&self) {
        self.has_fallen.notified().await;
    }

    pub(super) async fn all_are_over(&self) {
        while self.count() > 0 {
            self.one_is_over().await;
        }
    }

    #[inline]
    fn note(&self, change: Occupancy) {
        if let Some(handlers) = self.handlers.get() {
            handlers.note(change);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.note(Occupancy::Finished);
        self.0.count.fetch_sub(1, Ordering::Release);
        self.0.has_fallen.notify_one();
    }
}

impl Drop for SetAside<'_> {
    fn drop(&mut self) {
        let in_progress = self.in_progress;
        in_progress.note(Occupancy::Taken);
        in_progress
            .bytes_set_aside
            .fetch_sub(self.bytes, Ordering::Relaxed);
        in_progress.set_aside.fetch_sub(1, Ordering::Relaxed);
    }
}
