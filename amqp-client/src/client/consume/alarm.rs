//! Pauses a reader whose deliveries fail because an alarm blocks its publishes.
//!
//! A relay cannot publish then, and requeues or rejects each message at its deadline. On one
//! connection, the alarm would hold these settlements back. After the
//! [move of the publishers](crate::client::session::publishers) they arrive, and the queue would drop
//! or dead-letter its whole backlog.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use crate::client::session::pool::Pool;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The pause of one subscription, or of all gets of a client.
#[derive(Default)]
pub(in crate::client) struct AlarmPause {
    is_on: AtomicBool,
    ended: Notify,
}

impl AlarmPause {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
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
            "a message has failed with a blocked publish, so the next ones wait for the end of the alarm"
        );
        let pause = self.clone();
        let blocked = Arc::downgrade(pool);
        pool.runtime.spawn(async move {
            unblocked(blocked).await;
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
