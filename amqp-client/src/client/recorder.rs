//! Collects the metrics of a client.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

#[cfg(feature = "metrics")]
use super::facade::Facade;
use super::metrics::{Ending, Metrics};
use crate::api::Connection;

pub(super) struct Recorder {
    state: Mutex<State>,
    #[cfg(feature = "metrics")]
    facade: Facade,
}

struct State {
    metrics: Metrics,
    /// The start times of the publishes in flight, oldest first.
    began: VecDeque<Began>,
    recent: Recent,
    blocked_since: Option<Instant>,
}

/// Publishes that started within the same tenth of a second.
struct Began {
    at: Instant,
    /// Publishes that start after this time belong to the next entry.
    until: Instant,
    count: u64,
}

const BUCKET_WIDTH: Duration = Duration::from_millis(100);

/// The confirm latencies of the present and the previous period.
struct Recent {
    until: Instant,
    now: Latencies,
    before: Latencies,
}

#[derive(Clone, Copy, Default)]
struct Latencies {
    sum: Duration,
    count: u32,
}

const PERIOD: Duration = Duration::from_secs(10);

impl Recorder {
    pub(super) fn new() -> Self {
        let recent = Recent {
            until: Instant::now() + PERIOD,
            now: Latencies::default(),
            before: Latencies::default(),
        };
        Recorder {
            state: Mutex::new(State {
                metrics: Metrics::default(),
                began: VecDeque::new(),
                recent,
                blocked_since: None,
            }),
            #[cfg(feature = "metrics")]
            facade: Facade::new(),
        }
    }

    /// Returns the current metrics. With the feature `metrics`, also exports them through that crate.
    pub(super) fn metrics(&self) -> Metrics {
        let read = || self.state.lock().read();
        #[cfg(feature = "metrics")]
        let read = || self.facade.update(read);
        read()
    }

    /// Reports the changes to the recorder of the crate `metrics`, every five seconds.
    #[cfg(feature = "metrics")]
    pub(super) async fn report_regularly(&self) {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            self.metrics();
        }
    }

    #[cfg(not(feature = "metrics"))]
    pub(super) async fn report_regularly(&self) {
        std::future::pending().await
    }

    /// The mean latency of the confirms of the last ten to twenty seconds; `None` if there were none.
    pub(super) fn recent_latency(&self) -> Option<Duration> {
        let recent = &mut self.state.lock().recent;
        recent.rotate(Instant::now());
        let (now, before) = (recent.now, recent.before);
        (now.sum + before.sum).checked_div(now.count + before.count)
    }

    /// Counts a new publish as in flight until it [ends](Publishing::end).
    #[inline]
    pub(super) fn publish(&self, bytes: usize) -> Publishing<'_> {
        let began = Instant::now();
        let bytes = bytes as u64;
        let mut state = self.state.lock();
        state.metrics.in_flight += 1;
        state.metrics.in_flight_bytes += bytes;
        let bucket = match state.began.back_mut() {
            Some(last) if began < last.until => {
                last.count += 1;
                last.at
            }
            _ => {
                state.began.push_back(Began {
                    at: began,
                    until: began + BUCKET_WIDTH,
                    count: 1,
                });
                began
            }
        };
        Publishing {
            recorder: self,
            began,
            bucket,
            bytes,
            has_ended: false,
        }
    }

    pub(super) fn retry(&self) {
        self.state.lock().metrics.retries += 1;
    }

    pub(super) fn reconnected(&self) {
        self.state.lock().metrics.reconnects += 1;
    }

    pub(super) fn duplicate(&self) {
        self.state.lock().metrics.duplicates += 1;
    }

    /// Counts a delivery that is returned to the application.
    pub(super) fn deliver(&self, redelivered: bool, needs_ack: bool) {
        let metrics = &mut self.state.lock().metrics;
        metrics.delivered += 1;
        metrics.redelivered += u64::from(redelivered);
        metrics.unacked += u64::from(needs_ack);
    }

    /// Counts the end of a delivery. `processing` is the time until it was settled, or `None` if it was dropped
    /// unsettled.
    pub(super) fn settle(&self, processing: Option<Duration>) {
        let mut state = self.state.lock();
        state.metrics.unacked -= 1;
        if let Some(time) = processing {
            state.metrics.processing.record(time);
            drop(state);
            #[cfg(feature = "metrics")]
            self.facade.processed(time);
        }
    }

    /// Measures the time during which the connection is blocked, until the connection ends.
    pub(super) async fn watch(&self, connection: &Connection) {
        let mut events = connection.events();
        self.blocked(connection.blocked().is_some());
        // Checks the state after every event, because a lagging subscriber can miss `Blocked` or `Unblocked`.
        while events.next().await.is_some() {
            self.blocked(connection.blocked().is_some());
        }
    }

    pub(super) fn blocked(&self, is_blocked: bool) {
        let mut state = self.state.lock();
        match (is_blocked, state.blocked_since) {
            (true, None) => state.blocked_since = Some(Instant::now()),
            (false, Some(since)) => {
                state.metrics.blocked += since.elapsed();
                state.blocked_since = None;
            }
            _ => {}
        }
    }
}

impl Recent {
    /// Begins a new period if the present one has ended.
    #[inline]
    fn rotate(&mut self, now: Instant) {
        if now >= self.until {
            let last = std::mem::take(&mut self.now);
            let next_end = self.until + PERIOD;
            (self.before, self.until) = match now < next_end {
                true => (last, next_end),
                false => (Latencies::default(), now + PERIOD),
            };
        }
    }
}

/// Reports the last changes. Publishes and deliveries may end after the client was closed.
#[cfg(feature = "metrics")]
impl Drop for Recorder {
    fn drop(&mut self) {
        self.metrics();
    }
}

impl State {
    /// The metrics at this time.
    fn read(&self) -> Metrics {
        let mut metrics = self.metrics.clone();
        let oldest = self.began.front();
        metrics.oldest_in_flight = oldest.map(|began| began.at.elapsed()).unwrap_or_default();
        let blocked = self.blocked_since.map(|at| at.elapsed());
        metrics.blocked += blocked.unwrap_or_default();
        metrics
    }

    #[inline]
    fn confirmed(&mut self, began: Instant, latency: Duration) {
        self.metrics.confirm_latency.record(latency);
        self.recent.rotate(began + latency);
        self.recent.now.sum += latency;
        self.recent.now.count += 1;
    }

    /// Removes a publish from those in flight.
    #[inline]
    fn take(&mut self, bucket: Instant, bytes: u64) {
        self.metrics.in_flight -= 1;
        self.metrics.in_flight_bytes -= bytes;
        let place = match self.began.front() {
            Some(first) if first.at == bucket => 0,
            _ => self.began.partition_point(|began| began.at < bucket),
        };
        if let Some(began) = self.began.get_mut(place) {
            began.count -= 1;
            if began.count == 0 {
                self.began.remove(place);
            }
        }
    }
}

/// A publish in flight.
pub(super) struct Publishing<'c> {
    recorder: &'c Recorder,
    began: Instant,
    /// The `at` of the [`Began`] entry that counts this publish.
    bucket: Instant,
    bytes: u64,
    has_ended: bool,
}

impl Publishing<'_> {
    pub(super) fn began(&self) -> Instant {
        self.began
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Counts how the publish ended. Only the first call counts. Returns the time since the start.
    #[inline]
    pub(super) fn end(&mut self, ending: Ending) -> Duration {
        let time = self.began.elapsed();
        if std::mem::replace(&mut self.has_ended, true) {
            return time;
        }
        let mut state = self.recorder.state.lock();
        state.take(self.bucket, self.bytes);
        *state.metrics.published.of(ending) += 1;
        if ending == Ending::Confirmed {
            state.confirmed(self.began, time);
        }
        drop(state);
        #[cfg(feature = "metrics")]
        self.recorder.facade.ended(ending, time);
        time
    }
}
