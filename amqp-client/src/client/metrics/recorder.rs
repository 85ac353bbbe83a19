//! Collects the metrics of a client.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::time::Instant;

use super::ages::BucketKey;
use super::facade::Facade;
use super::labels::{Label, Labels, Series};
use super::snapshot::{Failure, Metrics, PublishEnding};
use super::tally::{Reading, Subject, Tally};
use crate::mutex::Mutex;

pub(in crate::client) struct Recorder {
    state: Mutex<State>,
    /// Is set if the `metrics` crate has a recorder.
    export: Option<Box<Export>>,
}

struct Export {
    client: Facade,
    queues: Labels,
    exchanges: Labels,
}

struct State {
    tally: Tally,
    recent: RecentLatencies,
    blocked_since: Option<Instant>,
    /// The last time in which one publish after the other has ended without an answer.
    unanswered: Option<Range<Instant>>,
    /// When a publish has last ended without an answer, however soon.
    last_unanswered: Option<Instant>,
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
        let export = Facade::if_recorded().map(|client| Export {
            client,
            queues: Labels::new(Subject::Queue),
            exchanges: Labels::new(Subject::Exchange),
        });
        Recorder {
            state: Mutex::new(State {
                tally: Tally::default(),
                recent,
                blocked_since: None,
                unanswered: None,
                last_unanswered: None,
            }),
            export: export.map(Box::new),
        }
    }

    /// Returns the current metrics, and reports them to the `metrics` crate.
    pub(in crate::client) fn metrics(&self) -> Metrics {
        let read = || self.state.lock().read();
        if let Some(export) = &self.export {
            export.client.update(read);
            export.queues.report();
            export.exchanges.report();
        }
        read().metrics
    }

    /// Reports the counters and gauges to the `metrics` crate every five seconds, which is cheaper than at each change.
    pub(in crate::client) async fn report_regularly(&self) {
        while self.export.is_some() {
            tokio::time::sleep(Duration::from_secs(5)).await;
            self.metrics();
        }
        std::future::pending().await
    }

    /// `name` is called only if there is a recorder.
    pub(in crate::client) fn queue(&self, name: impl FnOnce() -> ShortStr<'static>) -> Label {
        let export = self.export.as_ref();
        Label(export.map(|export| export.queues.get(&name())))
    }

    #[inline]
    fn exchange(&self, name: &ShortStr<'static>) -> Label {
        let export = self.export.as_ref();
        Label(export.map(|export| export.exchanges.get(name)))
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

    pub(in crate::client) fn has_unanswered_since(&self, since: Instant) -> bool {
        self.state.lock().last_unanswered >= Some(since)
    }

    /// Counts a new publish as in flight until it [ends](Publishing::end).
    #[inline]
    pub(in crate::client) fn publish(
        &self,
        exchange: &ShortStr<'static>,
        bytes: usize,
        began: Instant,
    ) -> Publishing<'_> {
        let bytes = bytes as u64;
        let labelled = self.exchange(exchange).0.map(|series| {
            let bucket = series.tally.lock().begin_publish(bytes, began);
            (series, bucket)
        });
        Publishing {
            recorder: self,
            began,
            bucket: self.state.lock().tally.begin_publish(bytes, began),
            labelled,
            bytes,
            has_ended: false,
        }
    }

    /// Counts a call of a handler as running, until the result is dropped.
    pub(in crate::client) fn call<'c>(&'c self, queue: &'c Label) -> RunningCall<'c> {
        let began = Instant::now();
        let series = queue.0.as_deref();
        RunningCall {
            recorder: self,
            bucket: self.state.lock().tally.begin_call(began),
            labelled: series.map(|series| (series, series.tally.lock().begin_call(began))),
        }
    }

    /// Makes a change for the client, and for the label.
    #[inline]
    fn count(&self, label: &Label, change: impl Fn(&mut Metrics)) {
        change(&mut self.state.lock().tally.counts.metrics);
        if let Some(series) = &label.0 {
            change(&mut series.tally.lock().counts.metrics);
        }
    }

    pub(in crate::client) fn message_retried(&self, queue: &Label) {
        self.count(queue, |metrics| metrics.retried += 1);
    }

    pub(in crate::client) fn message_parked(&self, queue: &Label) {
        self.count(queue, |metrics| metrics.parked += 1);
    }

    pub(in crate::client) fn message_rejected(&self, queue: &Label) {
        self.count(queue, |metrics| metrics.rejected += 1);
    }

    pub(in crate::client) fn retry(&self, exchange: &ShortStr<'static>) {
        self.count(&self.exchange(exchange), |metrics| metrics.retries += 1);
    }

    pub(in crate::client) fn reconnected(&self) {
        self.count(&Label::default(), |metrics| metrics.reconnects += 1);
    }

    pub(in crate::client) fn duplicate(&self, queue: &Label) {
        self.count(queue, |metrics| metrics.duplicates += 1);
    }

    /// Counts a delivery that is passed to the application.
    pub(in crate::client) fn deliver(&self, queue: &Label, redelivered: bool, needs_ack: bool) {
        self.count(queue, |metrics| {
            metrics.delivered += 1;
            metrics.redelivered += u64::from(redelivered);
            metrics.unacked += u64::from(needs_ack);
        });
    }

    /// Records that the application has settled a delivery, and how long that took.
    pub(in crate::client) fn settle(
        &self,
        queue: &Label,
        time: Duration,
        failure: Option<Failure>,
    ) {
        self.count(queue, |metrics| {
            metrics.unacked -= 1;
            metrics.processing.record(time);
        });
        queue.record_processing(time, failure);
    }

    /// Records that the broker has taken back deliveries that the application has dropped.
    pub(in crate::client) fn taken_back(&self, queue: &Label, deliveries: u64) {
        self.count(queue, |metrics| metrics.unacked -= deliveries);
    }

    pub(in crate::client) fn loss(&self) {
        self.count(&Label::default(), |metrics| metrics.losses += 1);
    }

    /// Measures the time during which a connection is blocked.
    pub(in crate::client) fn blocked(&self, is_blocked: bool) {
        let mut state = self.state.lock();
        match (is_blocked, state.blocked_since) {
            (true, None) => state.blocked_since = Some(Instant::now()),
            (false, Some(since)) => {
                state.tally.counts.metrics.blocked += since.elapsed();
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
impl Drop for Recorder {
    fn drop(&mut self) {
        self.metrics();
    }
}

impl State {
    /// Returns a snapshot of the metrics.
    fn read(&self) -> Reading {
        let mut reading = self.tally.read(Instant::now());
        let blocked = self.blocked_since.map(|at| at.elapsed());
        reading.metrics.blocked += blocked.unwrap_or_default();
        reading
    }

    #[inline]
    fn record_confirm(&mut self, began: Instant, latency: Duration) {
        self.tally.counts.metrics.confirm_latency.record(latency);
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
        self.last_unanswered = self.last_unanswered.max(Some(began + time));
        if time >= SHORTEST_WAIT {
            self.unanswered = Some(self.waiting_since(began)..began + time);
        }
    }
}

pub(in crate::client) struct RunningCall<'c> {
    recorder: &'c Recorder,
    bucket: BucketKey,
    labelled: Option<(&'c Series, BucketKey)>,
}

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        self.recorder.state.lock().tally.end_call(self.bucket);
        if let Some((series, bucket)) = self.labelled {
            series.tally.lock().end_call(bucket);
        }
    }
}

/// A publish in flight.
pub(in crate::client) struct Publishing<'c> {
    recorder: &'c Recorder,
    began: Instant,
    bucket: BucketKey,
    labelled: Option<(Arc<Series>, BucketKey)>,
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
            if let Some((series, bucket)) = &self.labelled {
                series.tally.lock().end_publish(self.bytes, *bucket);
            }
            let mut state = self.recorder.state.lock();
            state.tally.end_publish(self.bytes, self.bucket);
        }
    }

    /// Like [`end`](Self::end), for a caller that has read the clock.
    #[inline(always)]
    pub(in crate::client) fn end_after(&mut self, time: Duration, ending: PublishEnding) {
        if std::mem::replace(&mut self.has_ended, true) {
            return;
        }
        let mut state = self.recorder.state.lock();
        state.tally.end_publish(self.bytes, self.bucket);
        *state.tally.counts.metrics.published.of(ending) += 1;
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

        if let Some((series, bucket)) = &self.labelled {
            series.end_publish(self.bytes, *bucket, ending, time);
        }
    }
}
