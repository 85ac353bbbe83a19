//! Synchronous work in virtual time.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::time::{Instant, advance, sleep};

/// How many messages a slow loop handles.
pub const MESSAGES: usize = 40;

/// Takes 200 ms, in which the runtime does not run.
pub fn work() {
    // The first poll moves the clock.
    let _ = pin!(advance(Duration::from_millis(200))).poll(&mut Context::from_waker(Waker::noop()));
}

/// A task that needs the runtime's timer, as a connection does for its heartbeats.
pub struct Ticker(Arc<Mutex<Instant>>);

impl Ticker {
    /// The task ends after the ticker is dropped.
    pub fn start() -> Ticker {
        let last_tick = Arc::new(Mutex::new(Instant::now()));
        let weak = Arc::downgrade(&last_tick);
        tokio::spawn(async move {
            while let Some(last_tick) = weak.upgrade() {
                sleep(Duration::from_millis(10)).await;
                *last_tick.lock().unwrap() = Instant::now();
            }
        });
        Ticker(last_tick)
    }

    /// Fails if the timer is 2 s late.
    pub fn assert_on_time(&self) {
        let late = self.0.lock().unwrap().elapsed();
        assert!(late < Duration::from_secs(2), "the timer is {late:?} late");
    }
}

/// Alternates between `call` and [`work`], beside a [`Ticker`].
pub async fn assert_runtime_runs(mut call: impl AsyncFnMut()) {
    let ticker = Ticker::start();
    for _ in 0..MESSAGES {
        call().await;
        work();
        ticker.assert_on_time();
    }
}
