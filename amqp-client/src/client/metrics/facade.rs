//! Reports the metrics of a client to the `metrics` crate. Uses OpenTelemetry's metric names where they exist.

use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, IntoF64, Label, Unit};

use super::snapshot::{Failure, PublishEnding};
use super::tally::{Reading, Subject};
use crate::mutex::Mutex;

/// The handles of the metrics of a client, a queue or an exchange. Counters and gauges are reported
/// as increments, so that the installed recorder holds the sum over all clients.
#[derive(Default)]
pub(super) struct Facade {
    reported: Mutex<Reading>,
    counters: Vec<(Counter, Read<u64>)>,
    gauges: Vec<(Gauge, Read<f64>)>,
    latency: Option<Histogram>,
    failures: Vec<FailedPublishes>,
    processing: Vec<(Option<Failure>, Histogram)>,
}

/// The metrics of the failed publishes that share an `error.type` label.
struct FailedPublishes {
    ending: PublishEnding,
    /// `None` if the message has not left the client. The conventions forbid to count it as sent.
    sent: Option<Counter>,
    duration: Histogram,
}

const SENT: &str = "messaging.client.sent.messages";
const CONSUMED: &str = "messaging.client.consumed.messages";
const LATENCY: &str = "messaging.client.operation.duration";
const PROCESSING: &str = "messaging.process.duration";

const SYSTEM: Label = Label::from_static_parts("messaging.system", "rabbitmq");
const OPERATION: &str = "messaging.operation.name";
const ERROR: &str = "error.type";

type Read<T> = fn(&Reading) -> T;
type Definition<T> = (&'static str, Unit, &'static str, Read<T>);

const CLIENT_COUNTERS: &[Definition<u64>] = &[
    (
        "amqp_client.reconnects",
        Unit::Count,
        "Connections after the first one",
        |now| now.metrics.reconnects,
    ),
    (
        "amqp_client.losses",
        Unit::Count,
        "Times that a subscription or worker has lost messages, or may have",
        |now| now.metrics.losses,
    ),
    (
        "amqp_client.blocked",
        Unit::Milliseconds,
        "How long the broker has blocked publishers",
        |now| now.metrics.blocked.as_millis() as u64,
    ),
];

const QUEUE_COUNTERS: &[Definition<u64>] = &[
    (
        "amqp_client.redelivered",
        Unit::Count,
        "Deliveries of messages that may have been delivered before",
        |now| now.metrics.redelivered,
    ),
    (
        "amqp_client.duplicates",
        Unit::Count,
        "Messages that the application had handled before",
        |now| now.metrics.duplicates,
    ),
    (
        "amqp_client.retried",
        Unit::Count,
        "Failed messages that a worker has set aside for a retry",
        |now| now.metrics.retried,
    ),
    (
        "amqp_client.parked",
        Unit::Count,
        "Failed messages that a worker has parked",
        |now| now.metrics.parked,
    ),
    (
        "amqp_client.rejected",
        Unit::Count,
        "Deliveries that were rejected, so that the broker dead-letters or drops them",
        |now| now.metrics.rejected,
    ),
];

const QUEUE_GAUGES: &[Definition<f64>] = &[
    (
        "amqp_client.oldest_call",
        Unit::Seconds,
        "The age of the oldest running call of a handler, summed over all clients",
        |now| seconds(now.metrics.oldest_call),
    ),
    (
        "amqp_client.running_calls",
        Unit::Count,
        "Calls of a handler that have not ended",
        |now| now.running_calls as f64,
    ),
    (
        "amqp_client.prefetch",
        Unit::Count,
        "How many unacked messages the broker delivers at present",
        |now| now.prefetch as f64,
    ),
    (
        "amqp_client.unacked",
        Unit::Count,
        "Deliveries that are not settled",
        |now| now.metrics.unacked as f64,
    ),
];

const EXCHANGE_COUNTERS: &[Definition<u64>] = &[(
    "amqp_client.retries",
    Unit::Count,
    "Messages that were published again",
    |now| now.metrics.retries,
)];

const EXCHANGE_GAUGES: &[Definition<f64>] = &[
    (
        "amqp_client.in_flight",
        Unit::Count,
        "Publishes without an outcome",
        |now| now.metrics.in_flight as f64,
    ),
    (
        "amqp_client.in_flight.bytes",
        Unit::Bytes,
        "The bytes of the bodies of publishes without an outcome",
        |now| now.metrics.in_flight_bytes as f64,
    ),
    (
        "amqp_client.in_flight.oldest",
        Unit::Seconds,
        "The age of the oldest publish without an outcome, summed over all clients",
        |now| seconds(now.metrics.oldest_in_flight),
    ),
];

/// Multiples of 1/1024 are exact in an `f64`, so a gauge's increments leave no rounding error.
fn seconds(age: Duration) -> f64 {
    (age.as_secs_f64() * 1024.0).round() / 1024.0
}

/// The ways in which a publish can fail, each with its `error.type` label.
const FAILURES: [(PublishEnding, &str); 7] = [
    (PublishEnding::Unroutable, "unroutable"),
    (PublishEnding::Rejected, "rejected"),
    (PublishEnding::Unknown, "unknown"),
    (PublishEnding::NotSent, "not_sent"),
    (PublishEnding::Invalid, "invalid"),
    (PublishEnding::Refused, "invalid"),
    (PublishEnding::Abandoned, "abandoned"),
];

impl Facade {
    /// Returns the metrics of the client as a whole, or `None` if no recorder is installed.
    pub(super) fn if_recorded() -> Option<Self> {
        has_recorder().then(|| Facade::with(CLIENT_COUNTERS, &[], &[SYSTEM]))
    }

    pub(super) fn labelled(subject: Subject, name: &str) -> Self {
        let labels = [
            SYSTEM,
            Label::new("messaging.destination.name", name.to_owned()),
        ];
        match subject {
            Subject::Queue => Facade::of_queue(&labels),
            Subject::Exchange => Facade::of_exchange(&labels),
        }
    }

    fn of_queue(labels: &[Label]) -> Self {
        metrics::describe_counter!(CONSUMED, Unit::Count, "Messages that were delivered");
        metrics::describe_histogram!(
            PROCESSING,
            Unit::Seconds,
            "The time until a delivery was settled or dropped; error.type is set if it was not processed"
        );
        let mut facade = Facade::with(QUEUE_COUNTERS, QUEUE_GAUGES, labels);

        let consumed = metrics::counter!(CONSUMED, plus(labels, OPERATION, "consume"));
        let delivered: Read<u64> = |now| now.metrics.delivered;
        facade.counters.push((consumed, delivered));

        let process = plus(labels, OPERATION, "process");
        for failure in Failure::ALL {
            let failed = metrics::histogram!(PROCESSING, plus(&process, ERROR, failure.name()));
            facade.processing.push((Some(failure), failed));
        }
        let processed = metrics::histogram!(PROCESSING, process);
        facade.processing.insert(0, (None, processed));
        facade
    }

    fn of_exchange(labels: &[Label]) -> Self {
        metrics::describe_counter!(
            SENT,
            Unit::Count,
            "Messages that were sent; error.type is set if the publish failed or its outcome is unknown"
        );
        metrics::describe_histogram!(
            LATENCY,
            Unit::Seconds,
            "The time from a publish to its confirm, or to its failure if error.type is set"
        );
        let mut facade = Facade::with(EXCHANGE_COUNTERS, EXCHANGE_GAUGES, labels);

        let publish = plus(labels, OPERATION, "publish");
        let send = plus(&publish, "messaging.operation.type", "send");
        for (ending, error) in FAILURES {
            let was_sent = !matches!(ending, PublishEnding::NotSent | PublishEnding::Invalid);
            facade.failures.push(FailedPublishes {
                ending,
                sent: was_sent.then(|| metrics::counter!(SENT, plus(&publish, ERROR, error))),
                duration: metrics::histogram!(LATENCY, plus(&send, ERROR, error)),
            });
        }

        let sent: Read<u64> = |now| now.metrics.published.confirmed + now.metrics.published.sent;
        facade
            .counters
            .push((metrics::counter!(SENT, publish), sent));
        facade.latency = Some(metrics::histogram!(LATENCY, send));
        facade
    }

    fn with(counters: &[Definition<u64>], gauges: &[Definition<f64>], labels: &[Label]) -> Self {
        let mut facade = Facade::default();
        for &(name, unit, description, read) in counters {
            metrics::describe_counter!(name, unit, description);
            let counter = metrics::counter!(name, labels.to_vec());
            facade.counters.push((counter, read));
        }
        for &(name, unit, description, read) in gauges {
            metrics::describe_gauge!(name, unit, description);
            let gauge = metrics::gauge!(name, labels.to_vec());
            facade.gauges.push((gauge, read));
        }
        facade
    }

    /// Reports how the counters and gauges have changed since the last call.
    pub(super) fn update(&self, read: impl FnOnce() -> Reading) {
        // `read` runs under the lock, so that concurrent calls cannot replace newer metrics with older metrics.
        let mut reported = self.reported.lock();
        let now = read();
        let before = std::mem::replace(&mut *reported, now.clone());
        drop(reported);

        for (counter, count) in &self.counters {
            counter.increment(count(&now).saturating_sub(count(&before)));
        }
        for (gauge, state) in &self.gauges {
            gauge.increment(state(&now) - state(&before));
        }
    }

    /// Reports the time until a publish was confirmed or failed. Publishes in a mode without confirms are not timed.
    pub(super) fn record_publish(&self, ending: PublishEnding, time: Duration) {
        if let (PublishEnding::Confirmed, Some(latency)) = (ending, &self.latency) {
            return latency.record(time);
        }
        let failure = self.failures.iter().find(|it| it.ending == ending);
        if let Some(failure) = failure {
            failure.duration.record(time);
            if let Some(sent) = &failure.sent {
                sent.increment(1);
            }
        }
    }

    pub(super) fn record_processing(&self, time: Duration, failure: Option<Failure>) {
        if let Some((_, histogram)) = self.processing.iter().find(|(kind, _)| *kind == failure) {
            histogram.record(time);
        }
    }
}

fn plus(labels: &[Label], key: &'static str, value: &'static str) -> Vec<Label> {
    [labels, &[Label::from_static_parts(key, value)]].concat()
}

/// The `metrics` crate has no call for this question. Its stand-in for a missing recorder has no
/// size, and gives out handles that never look at a value. A real recorder may do one of the two.
fn has_recorder() -> bool {
    struct Zero<'s>(&'s mut bool);

    impl IntoF64 for Zero<'_> {
        fn into_f64(self) -> f64 {
            *self.0 = true;
            0.0
        }
    }

    let mut is_real = metrics::with_recorder(|recorder| size_of_val(recorder) > 0);
    if !is_real {
        metrics::gauge!("amqp_client.unacked", vec![SYSTEM]).increment(Zero(&mut is_real));
    }
    is_real
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_the_oldest_publish_is_in_seconds() {
        let mut now = Reading::default();
        now.metrics.oldest_in_flight = Duration::from_millis(1500);
        let gauge = EXCHANGE_GAUGES
            .iter()
            .find(|it| it.0 == "amqp_client.in_flight.oldest");
        assert_eq!(gauge.map(|(.., read)| read(&now)), Some(1.5));
    }

    #[test]
    fn without_a_recorder_nothing_is_counted_by_label() {
        assert!(Facade::if_recorded().is_none());
    }
}
