//! Takes messages to the callers, and gives a task to each that has failed.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tracing::Instrument;

use super::entry::{Entry, FailedMessage, Owner, Settler};
use crate::client::consume::delivery::Delivery;
use crate::client::worker::handlers::permits::Permit;
use crate::client::worker::retries::attempt_loop::{process, take_over};
use crate::client::worker::retries::retry_or_park::RetryOrPark;

/// A send on this channel or on that of the [`Settler`] fails only if the worker was dropped. A
/// message is in at most one of them, so the permits limit their lengths.
type Entries = mpsc::UnboundedSender<Entry>;

pub(super) struct Intake {
    entries: Entries,
    settler: Arc<Settler>,
}

impl Intake {
    /// The future spawns the tasks, and its drop aborts them.
    pub(super) fn new(
        entries: Entries,
        failures: Arc<RetryOrPark>,
    ) -> (Self, impl Future<Output = ()>) {
        let (failed, messages) = mpsc::unbounded_channel();
        let spawning = spawn_tasks(messages, entries.clone(), failures.clone());
        let settler = Arc::new(Settler { failed, failures });
        (Intake { entries, settler }, spawning)
    }

    pub(super) fn add(&self, mut delivery: Delivery, permit: Permit) {
        let failures = &self.settler.failures;
        let retried = take_over(&mut delivery, failures);
        let span = delivery.process_span();
        let delivery = Arc::new(delivery);
        // A retry has lost its place in the order anyway, and may only be due for parking.
        if retried == 0 && !failures.gives_up_on(&delivery) {
            let owner = Owner::Settler(self.settler.clone(), permit);
            let _ = self.entries.send(Entry::new(delivery, span, owner));
        } else {
            let _ = self.settler.failed.send(FailedMessage {
                delivery,
                span,
                retried,
                failed: None,
                _permit: permit,
            });
        }
    }
}

async fn spawn_tasks(
    mut messages: mpsc::UnboundedReceiver<FailedMessage>,
    entries: Entries,
    failures: Arc<RetryOrPark>,
) {
    let mut tasks = JoinSet::new();
    while let Some(message) = messages.recv().await {
        while tasks.try_join_next().is_some() {}
        tasks.spawn(run_task(message, entries.clone(), failures.clone()));
    }
    while tasks.join_next().await.is_some() {}
}

async fn run_task(mut message: FailedMessage, entries: Entries, failures: Arc<RetryOrPark>) {
    let delivery = &message.delivery;
    let span = &message.span;
    let attempt = || {
        let (task, result) = oneshot::channel();
        let entry = Entry::new(delivery.clone(), span.clone(), Owner::Task(task));
        match message.failed.take() {
            Some(failed) => entry.end(Err(failed)),
            None => _ = entries.send(entry),
        }
        // A caller drops the entry of a message that is to be left as it is.
        async { result.await.ok() }
    };
    let attempts = process(delivery, message.retried, attempt, &failures);
    attempts.instrument(span.clone()).await;
}
