//! One attempt of a message in a batch, and who gets its result.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tracing::Span;

use crate::client::consume::control::Control;
use crate::client::consume::delivery::Delivery;
use crate::client::worker::handlers::error::Failed;
use crate::client::worker::handlers::permits::Permit;
use crate::client::worker::retries::attempt_loop::succeed;
use crate::client::worker::retries::retry_or_park::RetryOrPark;

/// Dropping an entry ends the work on its message, and settles nothing.
pub(super) struct Entry {
    pub(super) delivery: Arc<Delivery>,
    pub(super) span: Span,
    pub(super) added: Instant,
    owner: Owner,
}

/// Who acts on the result of an entry.
pub(super) enum Owner {
    /// The message has not failed yet, and so has no task.
    Settler(Arc<Settler>, Permit),
    Task(oneshot::Sender<Result<(), Failed>>),
}

/// Acks a message, or asks for a task.
pub(super) struct Settler {
    pub(super) failed: mpsc::UnboundedSender<FailedMessage>,
    pub(super) failures: Arc<RetryOrPark>,
}

/// A message that needs a task.
pub(super) struct FailedMessage {
    pub(super) delivery: Arc<Delivery>,
    pub(super) span: Span,
    /// How often the message has failed before this delivery.
    pub(super) retried: i64,
    /// The failure of this delivery, if it has had its first attempt.
    pub(super) failed: Option<Failed>,
    pub(super) _permit: Permit,
}

impl Entry {
    pub(super) fn new(delivery: Arc<Delivery>, span: Span, owner: Owner) -> Self {
        Entry {
            delivery,
            span,
            added: Instant::now(),
            owner,
        }
    }

    pub(super) fn end(self, result: Result<(), Failed>) {
        // A send fails only if the worker was dropped.
        match (self.owner, result) {
            (Owner::Settler(settler, _permit), Ok(())) => {
                let _entered = self.span.enter();
                succeed(&self.delivery, &settler.failures);
            }
            (Owner::Settler(settler, permit), Err(failed)) => {
                let _ = settler.failed.send(FailedMessage {
                    delivery: self.delivery,
                    span: self.span,
                    retried: 0,
                    failed: Some(failed),
                    _permit: permit,
                });
            }
            (Owner::Task(task), result) => _ = task.send(result),
        }
    }

    /// Leaves the message to the next worker. That worker would not get a stream's message, so such
    /// a message fails instead, and the stop parks it.
    pub(super) fn give_up(self, failed: &Failed) {
        match Control::of(&self.delivery).offset_in_stream() {
            Some(_) => self.end(Err(failed.clone())),
            None => Control::of(&self.delivery).give_up(),
        }
    }
}

impl AsRef<Delivery> for Entry {
    fn as_ref(&self) -> &Delivery {
        &self.delivery
    }
}
