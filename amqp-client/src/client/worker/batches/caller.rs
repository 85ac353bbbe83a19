//! Collects batches and calls the handler. Halves a batch that fails, to find its bad messages.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use tokio::sync::{Mutex, mpsc};
use tokio::time::sleep_until;
use tracing::field::Empty;
use tracing::{Instrument, Span};

use super::entry::Entry;
use super::{Batching, Handler};
use crate::client::consume::delivery::fail_span;
use crate::client::consume::reader::yield_for_heartbeats;
use crate::client::worker::failure::Failed;
use crate::client::worker::retries::Failures;
use crate::driver::trace::PROCESS_SPAN_LEVEL;

pub(super) struct Caller {
    /// One caller collects at a time, so that a batch has consecutive messages.
    pub(super) entries: Arc<Mutex<mpsc::UnboundedReceiver<Entry>>>,
    pub(super) batching: Batching,
    pub(super) handler: Handler,
    pub(super) failures: Arc<Failures>,
    /// Of a call for the present batch, or for any batch since the stop.
    pub(super) last_failure: Option<Failed>,
}

impl Caller {
    pub(super) async fn run(mut self) {
        while let Some(mut batch) = self.collect().await {
            let alone = batch.pop_if(|entry| entry.goes_alone);
            // The earliest part is at the end.
            let mut parts = vec![Vec::from_iter(alone), batch];
            while let Some(part) = parts.pop() {
                let mut unhandled = self.handle(part).await;
                if !unhandled.is_empty() {
                    let later = unhandled.split_off(unhandled.len() / 2);
                    parts.extend([later, unhandled]);
                }
            }

            // After a stop, later batches must not overtake one that has gone back to the queue.
            if !self.failures.is_stopping() {
                self.last_failure = None;
            }
        }
    }

    /// Returns `None` when the worker has no more messages. A message that goes alone is the last.
    async fn collect(&self) -> Option<Vec<Entry>> {
        let Batching { size, wait, .. } = self.batching;
        let mut entries = self.entries.lock().await;
        let first = entries.recv().await?;

        let deadline = first.added.checked_add(wait);
        let mut due = pin!(async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => pending().await,
            }
        });
        let mut stopped = pin!(self.failures.stopped.closed());

        let mut batch = vec![first];
        while batch.len() < size.into()
            && let Some(last) = batch.last().filter(|last| !last.goes_alone)
        {
            let entry = tokio::select! {
                biased;
                Some(entry) = entries.recv() => entry,
                () = &mut stopped => break,
                () = &mut due => break,
                () = last.delivery.batch_starves(size) => break,
            };
            batch.push(entry);
        }
        Some(batch)
    }

    /// Makes one call for a part of a batch. Returns the messages that need another call.
    async fn handle(&mut self, mut part: Vec<Entry>) -> Vec<Entry> {
        if let Some(first) = part.first() {
            yield_for_heartbeats(&first.delivery).await;
        }
        part.retain(|entry| entry.delivery.is_outstanding());
        if part.is_empty() {
            return part;
        }
        // To go on after a stop could take the time limit twice for each message.
        if let Some(failed) = &self.last_failure
            && self.failures.is_stopping()
        {
            part.into_iter().for_each(|entry| entry.give_up(failed));
            return Vec::new();
        }

        let Err(failed) = self.call(&part).await else {
            part.into_iter().for_each(|entry| entry.end(Ok(())));
            return Vec::new();
        };
        if part.len() == 1 {
            part.remove(0).end(Err(failed.clone()));
        } else if self.last_failure.is_none() {
            tracing::warn!(
                error = ?failed.with_causes,
                queue = ?self.failures.queue,
                messages = part.len(),
                "a batch was not handled"
            );
        }
        self.last_failure = Some(failed);
        part.retain(|entry| entry.delivery.is_outstanding());
        part
    }

    async fn call(&self, part: &[Entry]) -> Result<(), Failed> {
        let span = self.span(part);
        let deliveries = part.iter().map(|entry| entry.delivery.clone()).collect();
        let result = (self.handler)(deliveries).instrument(span.clone()).await;
        result.inspect_err(|failed| fail_span(&span, failed.kind.name()))
    }

    fn span(&self, part: &[Entry]) -> Span {
        let span = tracing::span!(
            PROCESS_SPAN_LEVEL,
            "batch",
            messaging.system = "rabbitmq",
            messaging.destination.name = self.failures.queue,
            messaging.batch.message_count = part.len(),
            "error.type" = Empty,
            otel.status_code = Empty,
        );
        for entry in part {
            span.follows_from(&entry.span);
        }
        span
    }
}
