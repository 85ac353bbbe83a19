//! Tells a flush that publishes without confirms, or settlements, may have been discarded.

use std::sync::{Arc, OnceLock};

use crate::error::UsageError;
use crate::mutex::{Mutex, MutexGuard};

/// The first failure since the last report that may have cost such frames.
type FirstLoss = Arc<OnceLock<UsageError>>;

/// Keeps a loss until a flush reports it. All connections of a `Client` share one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Discards(Arc<Mutex<FirstLoss>>);

impl Discards {
    pub(super) fn add(&self, reason: UsageError) {
        self.0.lock().get_or_init(|| reason);
    }

    /// Runs `flush`, and then fails if there is a loss that was not reported before it began. So
    /// all flushes that are under way fail, and a cancelled one leaves the report to the next.
    pub(crate) async fn report_after<E: From<UsageError>>(
        &self,
        flush: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let first: FirstLoss = self.0.lock().clone();
        let flushed: Result<(), E> = flush.await;
        let Some(reason) = first.get() else {
            return flushed;
        };
        let mut current: MutexGuard<'_, FirstLoss> = self.0.lock();
        if Arc::ptr_eq(&current, &first) {
            *current = FirstLoss::default();
        }
        Err(reason.clone().into())
    }
}
