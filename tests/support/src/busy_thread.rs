//! Synchronous work in virtual time.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, advance, sleep};

/// How many messages a slow loop handles.
pub const MESSAGES: usize = 40;

/// Takes 200 ms, in which the runtime does not run.
pub fn work() {
    work_for(Duration::from_millis(200));
}

/// Takes this time, in which the runtime does not run.
pub fn work_for(time: Duration) {
    // The first poll moves the clock.
    let _ = pin!(advance(time)).poll(&mut Context::from_waker(Waker::noop()));
}

/// Tells how long other tasks and the runtime's timer have had to wait.
pub struct Ticker {
    /// Wakes the task, as an ack wakes that of a connection.
    wake: watch::Sender<()>,
    last_run: Arc<Mutex<Instant>>,
    last_tick: Arc<Mutex<Instant>>,
}

impl Ticker {
    /// The task ends after the ticker is dropped.
    pub fn start() -> Ticker {
        let (wake, mut woken) = watch::channel(());
        let [last_run, last_tick] = [(); 2].map(|()| Arc::new(Mutex::new(Instant::now())));
        let (run, tick) = (last_run.clone(), last_tick.clone());
        let mut timer = Box::pin(sleep(Duration::from_millis(10)));
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    biased;
                    () = &mut timer => {
                        *tick.lock().unwrap() = Instant::now();
                        timer.set(sleep(Duration::from_millis(10)));
                    }
                    changed = woken.changed() => if changed.is_err() { return },
                }
                *run.lock().unwrap() = Instant::now();
            }
        });
        Ticker {
            wake,
            last_run,
            last_tick,
        }
    }

    /// For a heartbeat of 2 s. A timer fires in one yield, and its task may run only in the next.
    pub fn assert_on_time(&self) {
        self.wake.send_replace(());
        let late = [&self.last_run, &self.last_tick].map(|last| last.lock().unwrap().elapsed());
        assert!(late[0].as_secs() < 3 && late[1].as_secs() < 5, "{late:?}");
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
