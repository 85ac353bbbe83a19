//! What the tasks of a worker know of its stop.

use std::sync::Arc;
use std::task::{Context, Poll};

use super::notice_in_time::Wakes;
use crate::client::session::connections::Connections;
use crate::client::session::watched::Watched;

/// ```text
///  Consuming ---> Stopping ---> Dropped
///      |                           ^
///      +---------------------------+
/// ```
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Consuming,
    /// The worker finishes the messages that it has taken.
    Stopping,
    /// The future of the worker is gone. A task on another thread runs on until its next `await`.
    Dropped,
}

pub(in crate::client) struct StopSignal {
    phase: Watched<Phase>,
    wakes: Arc<Wakes>,
    connections: Arc<Connections>,
}

impl StopSignal {
    pub(in crate::client) fn new(connections: Arc<Connections>) -> Arc<Self> {
        Arc::new(StopSignal {
            phase: Watched::new(Phase::Consuming),
            wakes: Wakes::new(),
            connections,
        })
    }

    /// Waits until the application's `stop` completes, or the client begins to close.
    pub(super) async fn watch(&self, stop: impl Future<Output = ()>) {
        let stop_or_close = async {
            tokio::select! {
                biased;
                () = stop => {}
                () = self.connections.stopped_consuming() => {}
            }
        };
        self.wakes.watch(stop_or_close).await;
    }

    pub(super) fn enter(&self, phase: Phase) {
        self.phase.replace(phase);
    }

    /// Whether the worker stops, or is dropped.
    pub(in crate::client::worker) fn is_stopping(&self) -> bool {
        *self.phase.borrow() != Phase::Consuming
    }

    pub(in crate::client::worker) fn is_dropped(&self) -> bool {
        *self.phase.borrow() == Phase::Dropped
    }

    /// Waits until the worker stops, or is dropped.
    pub(in crate::client::worker) async fn stopped(&self) {
        let has_stopped = |phase: &Phase| *phase != Phase::Consuming;
        self.phase.wait_for(has_stopped).await;
    }

    /// Like [`is_stopping`](Self::is_stopping), but waits until that is up to date. A handler can
    /// see the application's signal, or the close of the client, before the worker does.
    pub(in crate::client::worker) async fn has_come(&self) -> bool {
        let is_closing = !*self.connections.consuming.borrow();
        tokio::select! {
            biased;
            () = self.stopped() => true,
            () = self.unless_stopped(|_| Poll::Ready(())), if !is_closing => false,
        }
    }

    /// Awaits `poll`, but never calls it once the application's `stop` may be complete.
    pub(in crate::client::worker) fn unless_stopped<T>(
        &self,
        poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> impl Future<Output = T> {
        self.wakes.unless_stopped(poll)
    }
}
