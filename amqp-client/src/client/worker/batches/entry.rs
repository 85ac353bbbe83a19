//! One attempt of a message in a batch, and the way back for its result.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Span;

use crate::client::consume::delivery::Delivery;
use crate::client::worker::failure::Failed;

/// Dropping an entry ends the task of its message, which then settles nothing.
pub(super) struct Entry {
    pub(super) delivery: Arc<Delivery>,
    pub(super) span: Span,
    pub(super) added: Instant,
    result: oneshot::Sender<Result<(), Failed>>,
}

pub(super) struct Receipt(oneshot::Receiver<Result<(), Failed>>);

impl Entry {
    pub(super) fn new(delivery: Arc<Delivery>, span: Span) -> (Entry, Receipt) {
        let (result, receiver) = oneshot::channel();
        let entry = Entry {
            delivery,
            span,
            added: Instant::now(),
            result,
        };
        (entry, Receipt(receiver))
    }

    pub(super) fn end(self, result: Result<(), Failed>) {
        // The task of the message is gone only if the worker was dropped.
        let _ = self.result.send(result);
    }

    /// Leaves the message to the next worker. That worker would not get a stream's message, so such
    /// a message fails instead, and the stop parks it.
    pub(super) fn give_up(self, failed: &Failed) {
        match self.delivery.offset_in_stream() {
            Some(_) => self.end(Err(failed.clone())),
            None => self.delivery.give_up(),
        }
    }
}

impl AsRef<Delivery> for Entry {
    fn as_ref(&self) -> &Delivery {
        &self.delivery
    }
}

impl Receipt {
    /// Returns `None` if the entry was dropped.
    pub(super) async fn result(self) -> Option<Result<(), Failed>> {
        self.0.await.ok()
    }
}
