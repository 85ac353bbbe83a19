//! Calls the handler of a worker or server, and notices if its calls no longer end.

use std::fmt::Display;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::error::Failed;
use crate::client::consume::delivery::Delivery;
use crate::client::consume::reader::yield_for_heartbeats;
use crate::client::metrics::labels::Label;
use crate::client::metrics::recorder::Recorder;
use crate::client::user_code;

/// How long no call may end before the first warning.
const FIRST_STANDSTILL: Duration = Duration::from_secs(120);

pub(in crate::client) struct Calls {
    time_limit: Option<Duration>,
    recorder: Arc<Recorder>,
    queue: Label,
    begun: AtomicU64,
    ended: AtomicU64,
}

impl Calls {
    pub(super) fn new(
        time_limit: Option<Duration>,
        recorder: Arc<Recorder>,
        queue: Label,
    ) -> Arc<Self> {
        Arc::new(Calls {
            time_limit,
            recorder,
            queue,
            begun: AtomicU64::new(0),
            ended: AtomicU64::new(0),
        })
    }

    /// Calls the handler for one message.
    pub(in crate::client) async fn call_with<H, F, T, E>(
        &self,
        handle: &H,
        delivery: &Arc<Delivery>,
    ) -> Result<T, Failed>
    where
        H: Fn(Arc<Delivery>) -> F,
        F: Future<Output = Result<T, E>>,
        E: Display + 'static,
    {
        // The runtime would run dozens of handlers that block before it looks at its sockets.
        yield_for_heartbeats(delivery).await;
        self.call(|| handle(delivery.clone())).await
    }

    /// Calls a handler. A panic is a failure, even before the handler returns a future.
    pub(in crate::client) async fn call<F, T, E>(
        &self,
        handle: impl FnOnce() -> F,
    ) -> Result<T, Failed>
    where
        F: Future<Output = Result<T, E>>,
        E: Display + 'static,
    {
        let call = async {
            let handling = handle();
            let result = match self.time_limit {
                Some(limit) => {
                    (timeout(limit, handling).await).map_err(|_| Failed::timeout(limit))?
                }
                None => handling.await,
            };
            result.map_err(|error| Failed::error(&error))
        };

        let _running = self.recorder.call(&self.queue);
        self.begun.fetch_add(1, Ordering::Relaxed);
        let result = user_code::catch(pin!(call)).await;
        self.ended.fetch_add(1, Ordering::Relaxed);
        result.unwrap_or_else(|text| Err(Failed::panic(text)))
    }

    /// Warns once for each time that calls are running, and none ends for minutes. Each further
    /// warning takes twice as long, so that a worker for long jobs soon falls silent.
    pub(super) async fn warn_of_standstills(&self, queue: &str) -> ! {
        if self.time_limit.is_some() {
            pending::<!>().await;
        }
        let mut period = FIRST_STANDSTILL;
        let mut warned_at = None;
        loop {
            let ended = self.ended.load(Ordering::Relaxed);
            let running = self.begun.load(Ordering::Relaxed).saturating_sub(ended);
            sleep(period).await;

            let stands_still = running > 0 && self.ended.load(Ordering::Relaxed) == ended;
            if stands_still && warned_at.replace(ended) != Some(ended) {
                tracing::warn!(
                    ?queue,
                    running,
                    minutes = period.as_secs() / 60,
                    "no call of the handler has ended for minutes, so it may hang: set a time_limit"
                );
                period = period.saturating_mul(2);
            }
        }
    }
}
