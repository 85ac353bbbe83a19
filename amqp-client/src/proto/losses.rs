//! Tells a flush that publishes without confirms, or settlements, may have been discarded.
//!
//! A broker handles the frames of a channel in order, so a reply covers all that came before its
//! request. What no reply has covered when the channel fails may be lost.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use crate::error::UsageError;

/// Whether a channel has sent such frames that no reply has covered.
#[derive(Debug, Default)]
pub(super) struct Uncovered {
    /// The reply to the awaited request will cover these.
    pub(super) before_request: bool,
    pub(super) after_request: bool,
}

/// The first failure since the last report that may have cost such frames.
type FirstLoss = Arc<OnceLock<UsageError>>;

/// Keeps a loss until a flush reports it. All connections of a `Client` share one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Losses(Arc<Mutex<FirstLoss>>);

impl Losses {
    pub(super) fn add(&self, reason: UsageError) {
        self.lock().get_or_init(|| reason);
    }

    /// Runs `flush`, and then fails if there is a loss that was not reported before it began. So
    /// all flushes that are under way fail, and a cancelled one leaves the report to the next.
    pub(crate) async fn report_after<E: From<UsageError>>(
        &self,
        flush: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let first: FirstLoss = self.lock().clone();
        let flushed: Result<(), E> = flush.await;
        let Some(reason) = first.get() else {
            return flushed;
        };
        let mut current: MutexGuard<'_, FirstLoss> = self.lock();
        if Arc::ptr_eq(&current, &first) {
            *current = FirstLoss::default();
        }
        Err(reason.clone().into())
    }

    fn lock(&self) -> MutexGuard<'_, FirstLoss> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
