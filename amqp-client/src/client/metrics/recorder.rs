//! Collects the metrics of a client.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use super::ages::{Ages, BucketKey};
#[cfg(feature = "metrics")]
use super::facade::Facade;
use super::snapshot::{Failure, Metrics, PublishEnding};
use crate::mutex::Mutex;

pub(in crate::client) struct Recorder {
    state: Mutex<State>,
    #[cfg(feature = "metrics")]
    facade: Facade,
}

struct State {
    metrics: Metrics,
    publishes: Ages,
    calls: Ages,
    recent: RecentLatencies,
    blocked_since: Option<Instant>,
    /// The last time in which one publish after the other has ended without an answer.
    unanswered: Option<Range<Instant>>,
}

/// The confirm latencies of the current and the previous [`PERIOD`].
struct RecentLatencies {
    until: Instant,
    current: Latencies,
    previous: Latencies,
}

#[derive(Clone, Copy, Default)]
struct Latencies {
    sum: Duration,
    count: u32,
}

/// Long enough for a mean, and short enough that a health check soon sees a change.
const PERIOD: Duration = Duration::from_secs(10);

/// A publish that begins this soon after an unanswered one continues its wait. The client's own
/// retries pause no longer.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// A publish that fails sooner, as on a publisher that has stopped, has not waited for the broker.
const SHORTEST_WAIT: Duration = Duration::from_millis(100);

impl Recorder {
    pub(in crate::client) fn new() -> Self {
        let recent = RecentLatencies {
            until: Instant::now() + PERIOD,
            current: Latencies::default(),
            previous: Latencies::default(),
        };
        Recorder {
            state: Mutex::new(State {
                metrics: Metrics::default(),
                publishes: Ages::default(),
                calls: Ages::default(),
                recent,
                blocked_since: None,
                unanswered: None,
            }),
            #[cfg(feature = "metrics")]
            facade: Facade::new(),
        }
    }

    /// Returns the current metrics. With the `metrics` feature, also reports them to the `metrics` crate.
    pub(in crate::client) fn metrics(&self) -> Metrics {
        let read = || self.state.lock().read();
        #[cfg(feature = "metrics")]
        let read = || self.facade.update(read);
        read()
    }

    /// Reports the counters and gauges to the `metrics` crate every five seconds, which is cheaper than at each change.
    #[cfg(feature = "metrics")]
    pub(in crate::client) async fn report_regularly(&self) {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            self.metrics();
        }
    }

    #[cfg(not(feature = "metrics"))]
    pub(in crate::client) async fn report_regularly(&self) {
        std::future::pending().await
    }

    /// Returns the mean confirm latency of the last ten to twenty seconds, or `None` if no publish was confirmed in
    /// that time.
    pub(in crate::client) fn recent_latency(&self) -> Option<Duration> {
        let recent = &mut self.state.lock().recent;
        recent.rotate(Instant::now());
        let (current, previous) = (recent.current, recent.previous);
        (current.sum + previous.sum).checked_div(current.count + previous.count)
    }

    /// Returns since when a publish has waited, together with those that gave up before it.
    pub(in crate::client) fn waiting_since(&self, began: Instant) -> Instant {
        self.state.lock().waiting_since(began)
    }

    /// Counts a new publish as in flight until it [ends](Publishing::end).
    #[inline]
    pub(in crate::client) fn publish(&self, bytes: usize, began: Instant) -> Publishing<'_> {
        let bytes = bytes as u64;
        let mut state = self.state.lock();
        state.metrics.in_flight += 1;
        state.metrics.in_flight_bytes += bytes;
        let bucket = state.publishes.add(began);
        Publishing {
            recorder: self,
            began,
            bucket,
            bytes,
            has_ended: false,
        }
    }

    /// Counts a call of a handler as running, until the result is dropped.
    pub(in crate::client) fn call(&self) -> RunningCall<'_> {
        let began = Instant::now();
        RunningCall {
            recorder: self,
            bucket: self.state.lock().calls.add(began),
        }
    }

    pub(in crate::client) fn message_retried(&self) {
        self.state.lock().metrics.retried += 1;
    }

    pub(in crate::client) fn message_parked(&self) {
        self.state.lock().metrics.parked += 1;
    }

    pub(in crate::client) fn message_rejected(&self) {
        self.state.lock().metrics.rejected += 1;
    }

    pub(in crate::client) fn retry(&self) {
        self.state.lock().metrics.retries += 1;
    }

    pub(in crate::client) fn reconnected(&self) {
        self.state.lock().metrics.reconnects += 1;
    }

    pub(in crate::client) fn duplicate(&self) {
        self.state.lock().metrics.duplicates += 1;
    }

    /// Counts a delivery that is passed to the application.
    pub(in crate::client) fn deliver(&self, redelivered: bool, needs_ack: bool) {
        let metrics = &mut self.state.lock().metrics;
        metrics.delivered += 1;
        metrics.redelivered += u64::from(redelivered);
        metrics.unacked += u64::from(needs_ack);
    }

    /// Records that the application has settled a delivery, and how long that took.
    #[cfg_attr(not(feature = "metrics"), expect(unused_variables))]
    pub(in crate::client) fn settle(&self, processing: Duration, failure: Option<Failure>) {
        let mut state = self.state.lock();
        state.metrics.unacked -= 1;
        state.metrics.processing.record(processing);
        drop(state);
        #[cfg(feature = "metrics")]
        self.facade.record_processing(processing, failure);
    }

    /// Records that the application has dropped a delivery without settling it.
    #[cfg_attr(not(feature = "metrics"), expect(unused_variables))]
    pub(in crate::client) fn abandon(&self, processing: Duration, failure: Failure) {
        #[cfg(feature = "metrics")]
        self.facade.record_processing(processing, Some(failure));
    }

    /// Records that the broker has taken back deliveries that the application has dropped.
    pub(in crate::client) fn taken_back(&self, deliveries: u64) {
        self.state.lock().metrics.unacked -= deliveries;
    }

    pub(in crate::client) fn loss(&self) {
        self.state.lock().metrics.losses += 1;
    }

    /// Measures the time during which a connection is blocked.
    pub(in crate::client) fn blocked(&self, is_blocked: bool) {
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

impl RecentLatencies {
    /// Begins a new period if the current period has ended.
    #[inline]
    fn rotate(&mut self, now: Instant) {
        if now >= self.until {
            let last = std::mem::take(&mut self.current);
            let next_end = self.until + PERIOD;
            (self.previous, self.until) = match now < next_end {
                true => (last, next_end),
                false => (Latencies::default(), now + PERIOD),
            };
        }
    }
}

/// Reports the metrics a final time, because publishes may complete and deliveries may be settled after the client has
/// closed.
#[cfg(feature = "metrics")]
impl Drop for Recorder {
    fn drop(&mut self) {
        self.metrics();
    }
}

impl State {
    /// Returns a snapshot of the metrics.
    fn read(&self) -> Metrics {
        let mut metrics = self.metrics.clone();
        let now = Instant::now();
        metrics.oldest_in_flight = self.publishes.oldest(now);
        metrics.oldest_call = self.calls.oldest(now);
        let blocked = self.blocked_since.map(|at| at.elapsed());
        metrics.blocked += blocked.unwrap_or_default();
        metrics
    }

    #[inline]
    fn record_confirm(&mut self, began: Instant, latency: Duration) {
        self.metrics.confirm_latency.record(latency);
        self.recent.rotate(began + latency);
        self.recent.current.sum += latency;
        self.recent.current.count += 1;
    }

    fn waiting_since(&self, began: Instant) -> Instant {
        match &self.unanswered {
            Some(unanswered) if began <= unanswered.end + RETRY_PAUSE => {
                unanswered.start.min(began)
            }
            Some(_) | None => began,
        }
    }

    #[cold]
    fn record_unanswered(&mut self, began: Instant, time: Duration) {
        if time >= SHORTEST_WAIT {
            self.unanswered = Some(self.waiting_since(began)..began + time);
        }
    }

    /// Stops counting a publish as in flight.
    #[inline]
    fn remove_in_flight(&mut self, bucket: BucketKey, bytes: u64) {
        self.metrics.in_flight -= 1;
        self.metrics.in_flight_bytes -= bytes;
        self.publishes.remove(bucket);
    }
}

pub(in crate::client) struct RunningCall<'c> {
    recorder: &'c Recorder,
    bucket: BucketKey,
}

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        self.recorder.state.lock().calls.remove(self.bucket);
    }
}

/// A publish in flight.
pub(in crate::client) struct Publishing<'c> {
    recorder: &'c Recorder,
    began: Instant,
    bucket: BucketKey,
    bytes: u64,
    has_ended: bool,
}

impl Publishing<'_> {
    pub(in crate::client) fn began(&self) -> Instant {
        self.began
    }

    pub(in crate::client) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Records how the publish ended, and returns the time since the publish began. Later calls record nothing.
    #[inline]
    pub(in crate::client) fn end(&mut self, ending: PublishEnding) -> Duration {
        let time = self.began.elapsed();
        self.end_after(time, ending);
        time
    }

    /// Ends an attempt without counting an outcome, because another attempt follows.
    pub(in crate::client) fn withdraw(&mut self) {
        if !std::mem::replace(&mut self.has_ended, true) {
            let mut state = self.recorder.state.lock();
            state.remove_in_flight(self.bucket, self.bytes);
        }
    }

    /// Like [`end`](Self::end), for a caller that has read the clock.
    #[inline]
    pub(in crate::client) fn end_after(&mut self, time: Duration, ending: PublishEnding) {
        if std::mem::replace(&mut self.has_ended, true) {
            return;
        }
        let mut state = self.recorder.state.lock();
        state.remove_in_flight(self.bucket, self.bytes);
        *state.metrics.published.of(ending) += 1;
        match ending {
            PublishEnding::Confirmed => state.record_confirm(self.began, time),
            PublishEnding::Unknown | PublishEnding::NotSent | PublishEnding::Abandoned => {
                state.record_unanswered(self.began, time);
            }
            PublishEnding::Sent
            | PublishEnding::Unroutable
            | PublishEnding::Rejected
            | PublishEnding::Invalid
            | PublishEnding::Refused => {}
        }
        drop(state);
        #[cfg(feature = "metrics")]
        self.recorder.facade.record_publish(ending, time);
    }
}
