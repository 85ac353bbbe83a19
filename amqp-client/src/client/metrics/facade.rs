//! Reports the metrics of a client to the `metrics` crate. Uses OpenTelemetry's metric names where they exist.

use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, Unit};

use super::snapshot::{Failure, Metrics, PublishEnding};
use crate::mutex::Mutex;

/// The handles of the metrics that a client exports. Counters and gauges are reported as increments, so that the
/// installed recorder holds the sum over all clients.
pub(in crate::client) struct Facade {
    reported: Mutex<Metrics>,
    counters: Vec<(Counter, Read<u64>)>,
    gauges: Vec<(Gauge, Read<f64>)>,
    failures: Vec<FailedPublishes>,
    latency: Histogram,
    processing: Histogram,
    failed_processing: Vec<(Failure, Histogram)>,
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

type Read<T> = fn(&Metrics) -> T;
type MetricDefinition<T> = (&'static str, Unit, &'static str, Read<T>);

const COUNTERS: [MetricDefinition<u64>; 9] = [
    (
        "amqp_client.redelivered",
        Unit::Count,
        "Deliveries of messages that may have been delivered before",
        |it| it.redelivered,
    ),
    (
        "amqp_client.duplicates",
        Unit::Count,
        "Messages that the application had handled before",
        |it| it.duplicates,
    ),
    (
        "amqp_client.retried",
        Unit::Count,
        "Failed messages that a worker has set aside for a retry",
        |metrics| metrics.retried,
    ),
    (
        "amqp_client.parked",
        Unit::Count,
        "Failed messages that a worker has parked",
        |metrics| metrics.parked,
    ),
    (
        "amqp_client.rejected",
        Unit::Count,
        "Deliveries that were rejected, so that the broker dead-letters or drops them",
        |metrics| metrics.rejected,
    ),
    (
        "amqp_client.retries",
        Unit::Count,
        "Messages that were published again",
        |it| it.retries,
    ),
    (
        "amqp_client.reconnects",
        Unit::Count,
        "Connections after the first one",
        |it| it.reconnects,
    ),
    (
        "amqp_client.losses",
        Unit::Count,
        "Times that a subscription or worker has lost messages, or may have",
        |it| it.losses,
    ),
    (
        "amqp_client.blocked",
        Unit::Milliseconds,
        "How long the broker has blocked publishers",
        |it| it.blocked.as_millis() as u64,
    ),
];

const GAUGES: [MetricDefinition<f64>; 5] = [
    (
        "amqp_client.in_flight",
        Unit::Count,
        "Publishes without an outcome",
        |it| it.in_flight as f64,
    ),
    (
        "amqp_client.in_flight.bytes",
        Unit::Bytes,
        "The bytes of the bodies of publishes without an outcome",
        |it| it.in_flight_bytes as f64,
    ),
    (
        "amqp_client.in_flight.oldest",
        Unit::Seconds,
        "The age of the oldest publish without an outcome, summed over all clients",
        |metrics| seconds(metrics.oldest_in_flight),
    ),
    (
        "amqp_client.oldest_call",
        Unit::Seconds,
        "The age of the oldest running call of a handler, summed over all clients",
        |metrics| seconds(metrics.oldest_call),
    ),
    (
        "amqp_client.unacked",
        Unit::Count,
        "Deliveries that are not settled",
        |it| it.unacked as f64,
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
    pub(in crate::client) fn new() -> Self {
        metrics::describe_counter!(
            SENT,
            Unit::Count,
            "Messages that were sent; error.type is set if the publish failed or its outcome is unknown"
        );
        metrics::describe_counter!(CONSUMED, Unit::Count, "Messages that were delivered");
        metrics::describe_histogram!(
            LATENCY,
            Unit::Seconds,
            "The time from a publish to its confirm, or to its failure if error.type is set"
        );
        metrics::describe_histogram!(
            PROCESSING,
            Unit::Seconds,
            "The time until a delivery was settled or dropped; error.type is set if it was not processed"
        );
        let system = ("messaging.system", "rabbitmq");
        let [publish, consume, process] =
            ["publish", "consume", "process"].map(|name| ("messaging.operation.name", name));
        let send = ("messaging.operation.type", "send");
        let mut counters: Vec<(Counter, Read<u64>)> = vec![
            (metrics::counter!(SENT, &[system, publish]), |it| {
                it.published.confirmed + it.published.sent
            }),
            (metrics::counter!(CONSUMED, &[system, consume]), |it| {
                it.delivered
            }),
        ];
        let failures = FAILURES.map(|(ending, name)| {
            let error = ("error.type", name);
            let was_sent = !matches!(ending, PublishEnding::NotSent | PublishEnding::Invalid);
            FailedPublishes {
                ending,
                sent: was_sent.then(|| metrics::counter!(SENT, &[system, publish, error])),
                duration: metrics::histogram!(LATENCY, &[system, publish, send, error]),
            }
        });
        let failed_processing = Failure::ALL.map(|failure| {
            let labels = [system, process, ("error.type", failure.name())];
            (failure, metrics::histogram!(PROCESSING, &labels))
        });
        for (name, unit, description, count) in COUNTERS {
            metrics::describe_counter!(name, unit, description);
            counters.push((metrics::counter!(name, &[system]), count));
        }
        let gauges = GAUGES.map(|(name, unit, description, state)| {
            metrics::describe_gauge!(name, unit, description);
            (metrics::gauge!(name, &[system]), state)
        });
        Facade {
            reported: Mutex::default(),
            counters,
            gauges: gauges.into(),
            failures: failures.into(),
            latency: metrics::histogram!(LATENCY, &[system, publish, send]),
            processing: metrics::histogram!(PROCESSING, &[system, process]),
            failed_processing: failed_processing.into(),
        }
    }

    /// Reports how the counters and gauges have changed since the last call. `read` takes a snapshot of the current
    /// metrics. Returns that snapshot.
    pub(in crate::client) fn update(&self, read: impl FnOnce() -> Metrics) -> Metrics {
        // `read` runs under the lock, so that concurrent calls cannot replace newer metrics with older metrics.
        let (reported, metrics) = {
            let mut reported = self.reported.lock();
            let metrics = read();
            (std::mem::replace(&mut *reported, metrics.clone()), metrics)
        };
        for (counter, count) in &self.counters {
            counter.increment(count(&metrics).saturating_sub(count(&reported)));
        }
        for (gauge, state) in &self.gauges {
            gauge.increment(state(&metrics) - state(&reported));
        }
        metrics
    }

    /// Reports the time until a publish was confirmed or failed. Publishes in a mode without confirms are not timed.
    pub(in crate::client) fn record_publish(&self, ending: PublishEnding, time: Duration) {
        if ending == PublishEnding::Confirmed {
            return self.latency.record(time);
        }
        let failure = self.failures.iter().find(|it| it.ending == ending);
        if let Some(failure) = failure {
            failure.duration.record(time);
            if let Some(sent) = &failure.sent {
                sent.increment(1);
            }
        }
    }

    pub(in crate::client) fn record_processing(&self, time: Duration, failure: Option<Failure>) {
        let Some(failure) = failure else {
            return self.processing.record(time);
        };
        if let Some((_, failed)) = self.failed_processing.iter().find(|it| it.0 == failure) {
            failed.record(time);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_the_oldest_publish_is_in_seconds() {
        let metrics = Metrics {
            oldest_in_flight: std::time::Duration::from_millis(1500),
            ..Metrics::default()
        };
        let gauge = GAUGES
            .iter()
            .find(|it| it.0 == "amqp_client.in_flight.oldest");
        assert_eq!(gauge.map(|(.., read)| read(&metrics)), Some(1.5));
    }
}
