//! Pauses a subscription whose deliveries all fail during an alarm.
//!
//! A relay cannot publish then, and requeues or rejects each message at its deadline. On one
//! connection, the alarm would hold these settlements back. After the
//! [move of the publishers](crate::client::session::publishers) they arrive, and the queue would drop
//! or dead-letter its whole backlog.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::sleep;

use super::SharedState;
use crate::client::consume::state::Wake;
use crate::client::session::connections::Connections;
use crate::client::session::pool::Pool;
use crate::error::OneLine;

/// A consumer with a few bad messages goes on, because it may end the alarm.
const MAX_FAILURES: u32 = 10;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(in crate::client::consume) struct Alarm {
    /// The requeues and rejects during an alarm since the last ack.
    failures: AtomicU32,
    is_paused: AtomicBool,
}

impl Alarm {
    #[inline]
    pub(in crate::client::consume) fn note_ack(&self) {
        self.failures.store(0, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }
}

impl SharedState {
    /// Notes a requeue or a reject.
    #[cold]
    pub(in crate::client::consume) fn note_failure(self: &Arc<Self>, connections: &Connections) {
        let Some(blocked) = connections.blocked_after_move() else {
            return;
        };
        let failures = self.alarm.failures.fetch_add(1, Ordering::Relaxed);
        if failures + 1 >= MAX_FAILURES && !self.alarm.is_paused.swap(true, Ordering::Relaxed) {
            let queue = OneLine(self.queue());
            tracing::warn!(%queue, "messages keep failing in an alarm, so the others wait for its end");
            let resume = resume(Arc::downgrade(self), Arc::downgrade(&blocked));
            connections.runtime.spawn(resume);
        }
    }
}

/// Keeps neither the subscription nor the connection alive.
async fn resume(shared: Weak<SharedState>, pool: Weak<Pool>) {
    while shared.strong_count() > 0 && pool.upgrade().is_some_and(|pool| pool.is_blocked()) {
        sleep(CHECK_INTERVAL).await;
    }
    if let Some(shared) = shared.upgrade() {
        shared.alarm.failures.store(0, Ordering::Relaxed);
        shared.alarm.is_paused.store(false, Ordering::Relaxed);
        shared.wake(Wake::Everybody);
    }
}
