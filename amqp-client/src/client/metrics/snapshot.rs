//! The metrics of a client.

use std::time::Duration;

/// A snapshot of the metrics of a [`Client`](crate::client::Client). Counters and histograms cover the time since the client
/// was created. Returned by [`Client::metrics`](crate::client::Client::metrics).
///
/// With the `metrics` feature, the client also reports these numbers to the recorder of the `metrics` crate. Install
/// its global recorder before you create the client. Histogram samples and failures are reported immediately. The other
/// counters and the gauges are reported every five seconds, at each call of `Client::metrics`, and when the client
/// closes.
///
/// # Labels
/// In the `metrics` crate, a failure has the label `error.type`:
///
/// - For a publish, it is `unroutable`, `rejected`, `unknown`, `invalid` or `not_sent`, or
///   `abandoned` if the future was dropped.
/// - For `messaging.process.duration`, it is `error`, `panic` or `timeout` if a handler failed.
///   Otherwise it is `rejected` or `requeued`, or `abandoned` if the delivery was dropped.
///
/// The label `messaging.destination.name` is the queue in the metrics of consuming, and the exchange
/// in those of publishing. Only `reconnects`, `losses` and `blocked` lack it. Its series begin with
/// the first subscription to that queue, or the first publish to that exchange. These values are
/// no names:
///
/// | value | stands for |
/// |---|---|
/// | `amq.default` | the default exchange |
/// | `(anonymous)` | all server-named queues |
/// | `(other)` | all queues, or all exchanges, after the first hundred of the process |
///
/// Two gauges exist only in that crate. `amqp_client.running_calls` counts the calls of handlers.
/// `amqp_client.prefetch` adds up the present limits of a queue's consumers, with a worker's reserve.
/// A consumer without a limit counts as 0.
///
/// There is no label for the routing key or the server. Each counter and gauge is the sum over all
/// clients of the process, even the ages in `amqp_client.in_flight.oldest` and `amqp_client.oldest_call`.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Metrics {
    /// The number of completed publishes, by outcome.
    pub published: Outcomes,
    /// The number of repeated attempts to publish a message.
    pub retries: u64,
    /// The number of publishes that have no outcome yet, including those that wait for a connection or for a retry.
    pub in_flight: u64,
    /// The total body size of the publishes in flight, in bytes.
    pub in_flight_bytes: u64,
    /// The age of the oldest publish in flight, accurate to a tenth of a second.
    pub oldest_in_flight: Duration,
    /// The time from the publish call to the confirm, for confirmed publishes.
    pub confirm_latency: Histogram,
    /// The total time during which the broker has blocked the connection.
    pub blocked: Duration,
    /// The number of messages that subscriptions have passed to the application.
    pub delivered: u64,
    /// The number of messages in `delivered` that had the redelivered flag set.
    pub redelivered: u64,
    /// The number of deliveries that the application has taken and not settled. One that it has dropped counts until
    /// the broker takes it back.
    pub unacked: u64,
    /// The time from passing a delivery to the application until the delivery was settled.
    pub processing: Histogram,
    /// The age of the oldest running call of the handler of a [`Worker`](crate::client::Worker) or
    /// a [`Server`](crate::client::Server), accurate to a tenth of a second.
    pub oldest_call: Duration,
    /// How often a worker has set a failed message aside for a retry.
    pub retried: u64,
    /// The number of messages that workers have parked.
    pub parked: u64,
    /// The number of deliveries that the application or a worker has rejected, so that the broker
    /// dead-letters or drops them.
    pub rejected: u64,
    /// The number of messages that the application has reported as duplicates with
    /// [`Delivery::ack_duplicate`](crate::client::Delivery::ack_duplicate).
    pub duplicates: u64,
    /// The number of reconnects.
    pub reconnects: u64,
    /// How often the client has seen that messages are lost, or may be: the number of
    /// [`MessagesLost`](crate::client::ClientEvent::MessagesLost) events.
    pub losses: u64,
}

/// The number of completed publishes, by outcome. Each publish is counted in one field. Only a
/// message that a commit returns is counted twice: as `sent`, and then as `unroutable`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Outcomes {
    /// Publishes that the broker confirmed.
    pub confirmed: u64,
    /// Publishes that [`FireAndForget`](crate::client::FireAndForget) or a [`Transaction`](crate::client::Transaction) took without
    /// waiting for a confirm.
    pub sent: u64,
    /// Publishes that failed with [`FailureReason::Unroutable`](crate::client::FailureReason::Unroutable).
    pub unroutable: u64,
    /// Publishes that failed with [`FailureReason::Rejected`](crate::client::FailureReason::Rejected).
    pub rejected: u64,
    /// Publishes that failed with [`FailureReason::Unknown`](crate::client::FailureReason::Unknown).
    pub unknown: u64,
    /// Publishes that failed with [`FailureReason::NotSent`](crate::client::FailureReason::NotSent).
    pub not_sent: u64,
    /// Publishes that failed with [`FailureReason::Invalid`](crate::client::FailureReason::Invalid).
    pub invalid: u64,
    /// Publishes whose future was dropped before the outcome was known.
    pub abandoned: u64,
}

/// How a publish ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum PublishEnding {
    Confirmed,
    Sent,
    Unroutable,
    Rejected,
    Unknown,
    NotSent,
    /// The client has refused to send the message.
    Invalid,
    /// The broker has refused the message as invalid.
    Refused,
    Abandoned,
}

/// Why a delivery was not processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Failure {
    Error,
    Panic,
    Timeout,
    Rejected,
    Requeued,
    Abandoned,
}

impl Failure {
    #[cfg(feature = "metrics")]
    pub(super) const ALL: [Failure; 6] = [
        Failure::Error,
        Failure::Panic,
        Failure::Timeout,
        Failure::Rejected,
        Failure::Requeued,
        Failure::Abandoned,
    ];

    /// The value of `error.type`.
    pub(in crate::client) fn name(self) -> &'static str {
        match self {
            Failure::Error => "error",
            Failure::Panic => "panic",
            Failure::Timeout => "timeout",
            Failure::Rejected => "rejected",
            Failure::Requeued => "requeued",
            Failure::Abandoned => "abandoned",
        }
    }
}

impl Outcomes {
    /// The number of publishes that have ended.
    pub fn sum(&self) -> u64 {
        let failed = self.unroutable + self.rejected + self.unknown + self.not_sent + self.invalid;
        self.confirmed + self.sent + failed + self.abandoned
    }

    #[inline]
    pub(in crate::client) fn of(&mut self, ending: PublishEnding) -> &mut u64 {
        match ending {
            PublishEnding::Confirmed => &mut self.confirmed,
            PublishEnding::Sent => &mut self.sent,
            PublishEnding::Unroutable => &mut self.unroutable,
            PublishEnding::Rejected => &mut self.rejected,
            PublishEnding::Unknown => &mut self.unknown,
            PublishEnding::NotSent => &mut self.not_sent,
            PublishEnding::Invalid | PublishEnding::Refused => &mut self.invalid,
            PublishEnding::Abandoned => &mut self.abandoned,
        }
    }
}

/// The distribution of measured times.
#[derive(Debug, Clone, Default)]
pub struct Histogram {
    buckets: [u64; BUCKETS],
    sum: Duration,
}

/// The number of buckets. The first bucket counts times below a microsecond. Each further bucket has twice the upper
/// limit of the previous bucket, except that the last bucket has no limit.
const BUCKETS: usize = 32;

impl Histogram {
    pub(in crate::client) fn record(&mut self, time: Duration) {
        let micros = time.as_secs() * 1_000_000 + u64::from(time.subsec_micros());
        let bucket = (u64::BITS - micros.leading_zeros()) as usize;
        self.buckets[bucket.min(BUCKETS - 1)] += 1;
        self.sum += time;
    }

    /// Returns the exclusive upper limit and the number of measurements of each bucket, in ascending order of limit.
    /// The counts are not cumulative. The last limit is [`Duration::MAX`].
    pub fn buckets(&self) -> impl Iterator<Item = (Duration, u64)> + '_ {
        let limit = |bucket| match bucket {
            _ if bucket == BUCKETS - 1 => Duration::MAX,
            _ => Duration::from_micros(1_u64 << bucket),
        };
        let counts = self.buckets.iter().enumerate();
        counts.map(move |(bucket, count)| (limit(bucket), *count))
    }

    /// The number of measured times.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The sum of all measured times.
    pub fn sum(&self) -> Duration {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_counted_in_the_first_bucket_whose_limit_is_above_it() {
        let (micros, day) = (Duration::from_micros, Duration::from_secs(86_400));
        let cases = [
            (0, 1),
            (1, 2),
            (1023, 1024),
            (1024, 2048),
            (1_500_000, 1 << 21),
        ];
        let cases = cases.map(|(time, limit)| (micros(time), micros(limit)));
        for (time, limit) in cases.into_iter().chain([(day, Duration::MAX)]) {
            let mut histogram = Histogram::default();
            histogram.record(time);
            let used: Vec<_> = histogram.buckets().filter(|it| it.1 > 0).collect();
            assert_eq!(used, [(limit, 1)], "{time:?}");
        }
    }
}
