//! Pauses a reader whose deliveries fail because an alarm blocks its publishes.
//!
//! A relay cannot publish then, and requeues or rejects each message at its deadline. On one
//! connection, the alarm would hold these settlements back. After the
//! [move of the publishers](crate::client::session::publishers) they arrive, and the queue would drop
//! or dead-letter its whole backlog.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use crate::client::session::pool::Pool;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A relay can also give up before any publish has failed, as when it asks for health. It then looks
/// like a consumer with bad messages, which may end the alarm, and so goes on for a while.
const MAX_FAILURES: u32 = 10;

/// The pause of one subscription, or of all gets of a client.
#[derive(Default)]
pub(in crate::client) struct AlarmPause {
    is_on: AtomicBool,
    /// The failures during alarms since the last pause.
    failures: AtomicU32,
    ended: Notify,
}

impl AlarmPause {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    /// Counts a delivery that has failed in an alarm. Returns whether that is one too many.
    pub(super) fn count_failure(&self) -> bool {
        self.failures.fetch_add(1, Ordering::Relaxed) >= MAX_FAILURES - 1
    }

    /// Pauses until the broker no longer blocks `pool`, and then calls `resume`. Does nothing during
    /// a pause.
    pub(super) fn begin(
        self: &Arc<Self>,
        pool: &Arc<Pool>,
        resume: impl FnOnce() + Send + 'static,
    ) {
        if self.is_on.swap(true, Ordering::SeqCst) {
            return;
        }
        tracing::warn!(
            "messages fail while publishes are blocked, so the next ones wait for the end of the alarm"
        );
        let pause = self.clone();
        let blocked = Arc::downgrade(pool);
        pool.runtime.spawn(async move {
            unblocked(blocked).await;
            pause.failures.store(0, Ordering::Relaxed);
            pause.is_on.store(false, Ordering::SeqCst);
            pause.ended.notify_waiters();
            resume();
        });
    }

    pub(super) async fn end(&self) {
        let ended = self.ended.notified();
        if self.is_on() {
            ended.await;
        }
    }
}

/// Does not keep the connection alive.
async fn unblocked(pool: Weak<Pool>) {
    while pool.upgrade().is_some_and(|pool| pool.is_blocked()) {
        sleep(CHECK_INTERVAL).await;
    }
}
