//! Lets retries wait in the worker's memory without holding up its other messages.
//!
//! Such a retry does not count towards the concurrency. If the broker can change the prefetch limit,
//! the retry does not count towards that either. The dispatch loop gives a free handler to a retry
//! that is due before it takes a new message.
//!
//! This is for brokers other than RabbitMQ, which can lose a message on its way back from a retry
//! queue.

use std::collections::VecDeque;
use std::future::pending;

use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::client::consume::control::Control;
use crate::client::consume::delivery::Delivery;
use crate::proto::Behaviour;

/// The most messages that wait, and their total size.
const MAX_MESSAGES: u16 = 1024;
const MAX_BYTES: u32 = 64 << 20;

enum Change {
    Waits,
    IsDue(oneshot::Sender<()>),
}

/// The side of the retries.
pub(in crate::client) struct InMemoryRetries {
    messages: Semaphore,
    bytes: Semaphore,
    changes_prefetch: bool,
    /// `messages` limits its length.
    changes: mpsc::UnboundedSender<Change>,
}

/// The side of the dispatch loop. The default has no retries.
#[derive(Default)]
pub(in crate::client) struct RetryScheduler {
    changes: Option<mpsc::UnboundedReceiver<Change>>,
    waiting: usize,
    due: VecDeque<oneshot::Sender<()>>,
}

impl InMemoryRetries {
    pub(in crate::client) fn new(broker: Behaviour, prefetch: u16) -> (Self, RetryScheduler) {
        // The retry that fills the prefetch stops the worker. That one occupies its handler, so that health reports it.
        let messages = match broker.changes_prefetch {
            true => MAX_MESSAGES,
            false => MAX_MESSAGES.min(prefetch.saturating_sub(1)),
        };
        let (changes, receiver) = mpsc::unbounded_channel();
        let scheduler = RetryScheduler {
            changes: Some(receiver),
            ..RetryScheduler::default()
        };
        let retries = InMemoryRetries {
            messages: Semaphore::new(messages.into()),
            bytes: Semaphore::new(MAX_BYTES as usize),
            changes_prefetch: broker.changes_prefetch,
            changes,
        };
        (retries, scheduler)
    }

    /// Awaits `delay`, and then a free handler. Returns `false` if the worker has stopped first, or `None` at once if
    /// too many retries wait.
    pub(in crate::client) async fn wait(
        &self,
        delivery: &Delivery,
        delay: impl Future<Output = bool>,
    ) -> Option<bool> {
        let size: u32 = delivery.size().try_into().unwrap_or(MAX_BYTES);
        let _message = self.messages.try_acquire().ok()?;
        let _bytes = self.bytes.try_acquire_many(size.min(MAX_BYTES)).ok()?;
        let _ = self.changes.send(Change::Waits);
        if self.changes_prefetch {
            Control::of(delivery).add_prefetch(1).await;
        }
        if !delay.await {
            return Some(false);
        }
        let (resume, has_handler) = oneshot::channel();
        let _ = self.changes.send(Change::IsDue(resume));
        if has_handler.await.is_err() {
            return Some(false);
        }
        if self.changes_prefetch {
            Control::of(delivery).add_prefetch(-1).await;
        }
        Some(true)
    }
}

impl RetryScheduler {
    /// Gives free handlers to the retries that are due. Returns whether one is left for a new message.
    pub(super) fn has_room(&mut self, running: usize, handlers: usize) -> bool {
        while running < handlers + self.waiting {
            let Some(resume) = self.due.pop_front() else {
                return true;
            };
            self.waiting -= 1;
            let _ = resume.send(());
        }
        false
    }

    /// Waits until a retry begins to wait, or is due. Cancel safe.
    pub(super) async fn changed(&mut self) {
        let Some(changes) = &mut self.changes else {
            return pending().await;
        };
        match changes.recv().await {
            Some(Change::Waits) => self.waiting += 1,
            Some(Change::IsDue(resume)) => self.due.push_back(resume),
            None => pending().await,
        }
    }
}
