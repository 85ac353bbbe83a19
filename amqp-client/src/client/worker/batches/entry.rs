//! One attempt of a message in a batch, and the way back for its result.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Span;

use crate::client::consume::delivery::Delivery;
use crate::client::worker::failure::Failed;

/// Dropping an entry leaves its message to the broker, unless the message is settled.
pub(super) struct Entry {
    pub(super) delivery: Arc<Delivery>,
    pub(super) span: Span,
    pub(super) added: Instant,
    pub(super) goes_alone: bool,
    result: oneshot::Sender<Result<(), Failed>>,
}

pub(super) struct Receipt(oneshot::Receiver<Result<(), Failed>>);

impl Entry {
    pub(super) fn new(delivery: Arc<Delivery>, span: Span) -> (Entry, Receipt) {
        let (result, receiver) = oneshot::channel();
        let entry = Entry {
            goes_alone: delivery.goes_alone(),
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
        if self.delivery.offset_in_stream().is_some() {
            self.end(Err(failed.clone()));
        }
    }
}

impl Receipt {
    /// Await this inside the span of the message, which a failure marks.
    pub(super) async fn result(self, delivery: &Delivery) -> Result<(), Failed> {
        let Ok(result) = self.0.await else {
            // After this, the ack for the success sends nothing.
            delivery.give_up();
            return Ok(());
        };
        result.inspect_err(|failed| delivery.record_failure(failed.kind))
    }
}
