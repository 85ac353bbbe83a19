//! Cancelling a consumer that another task reads.

use std::fmt;
use std::sync::Arc;

/// Cancels a consumer from any task or thread. [`Consumer::canceller`](super::Consumer::canceller)
/// returns one, and so do the subscriptions of a `Client`.
///
/// It keeps neither the consumer nor its connection alive, and dropping it does nothing.
#[derive(Clone)]
#[must_use = "a canceller does nothing until you call `cancel`"]
pub struct Canceller(Arc<dyn Fn() + Send + Sync>);

impl Canceller {
    pub(crate) fn new(cancel: impl Fn() + Send + Sync + 'static) -> Self {
        Canceller(Arc::new(cancel))
    }

    /// Cancels the consumer without waiting, so that its stream ends. The deliveries that the
    /// program holds can still be settled. Does nothing if the consumer is cancelled or has ended.
    #[doc(alias = "basic_cancel")]
    pub fn cancel(&self) {
        self.0();
    }
}

impl fmt::Debug for Canceller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Canceller").finish_non_exhaustive()
    }
}
