//! The metrics of a client.

use std::time::Duration;

use super::failure::FailureReason;

/// The metrics of a [`Client`](super::Client) since its creation, and its present state. Returned by
/// [`Client::metrics`](super::Client::metrics).
///
/// With the feature `metrics`, the recorder of the crate `metrics` gets the same numbers, if it is installed before the
/// client is created. The recorder gets each histogram sample immediately. It gets the counters and gauges every five
/// seconds, at each call of `Client::metrics`, and when the client closes.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Metrics {
    /// The publishes that have ended, by their outcome.
    pub published: Outcomes,
    /// The number of repeated attempts to publish a message.
    pub retries: u64,
    /// Publishes without an outcome, including those that wait for a connection or for another attempt.
    pub in_flight: u64,
    /// The bytes of the bodies of these publishes.
    pub in_flight_bytes: u64,
    /// The age of the oldest of these publishes, to a tenth of a second.
    pub oldest_in_flight: Duration,
    /// The time from the call to the confirm, for confirmed publishes.
    pub confirm_latency: Histogram,
    /// The total time during which the broker has blocked the connection.
    pub blocked: Duration,
    /// Messages that subscriptions have passed to the application.
    pub delivered: u64,
    /// Messages among them that may have been delivered before.
    pub redelivered: u64,
    /// Deliveries that the application holds and has not settled.
    pub unacked: u64,
    /// The time from passing a delivery to the application until the delivery was settled.
    pub processing: Histogram,
    /// Messages that the application had already handled: see
    /// [`Delivery::ack_duplicate`](super::Delivery::ack_duplicate).
    pub duplicates: u64,
    /// The number of reconnects.
    pub reconnects: u64,
}

/// Publishes by their outcome. Their sum is the number of publishes that have ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Outcomes {
    /// Confirmed by the broker.
    pub confirmed: u64,
    /// Sent by [`FireAndForget`](super::FireAndForget) or in a [`Transaction`](super::Transaction), without a confirm.
    pub sent: u64,
    /// [`FailureReason::Unroutable`].
    pub unroutable: u64,
    /// [`FailureReason::Rejected`].
    pub rejected: u64,
    /// [`FailureReason::Unknown`].
    pub unknown: u64,
    /// [`FailureReason::NotSent`].
    pub not_sent: u64,
    /// [`FailureReason::Invalid`].
    pub invalid: u64,
    /// The application dropped the future of the publish before it had an outcome.
    pub abandoned: u64,
}

/// How a publish ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Confirmed,
    Sent,
    Unroutable,
    Rejected,
    Unknown,
    NotSent,
    Invalid,
    Abandoned,
}

impl From<&FailureReason> for Ending {
    fn from(reason: &FailureReason) -> Self {
        match reason {
            FailureReason::Unroutable { .. } => Ending::Unroutable,
            FailureReason::Rejected => Ending::Rejected,
            FailureReason::Unknown(_) => Ending::Unknown,
            FailureReason::NotSent(_) => Ending::NotSent,
            FailureReason::Invalid(_) => Ending::Invalid,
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
    pub(super) fn of(&mut self, ending: Ending) -> &mut u64 {
        match ending {
            Ending::Confirmed => &mut self.confirmed,
            Ending::Sent => &mut self.sent,
            Ending::Unroutable => &mut self.unroutable,
            Ending::Rejected => &mut self.rejected,
            Ending::Unknown => &mut self.unknown,
            Ending::NotSent => &mut self.not_sent,
            Ending::Invalid => &mut self.invalid,
            Ending::Abandoned => &mut self.abandoned,
        }
    }
}

/// The distribution of measured times.
#[derive(Debug, Clone, Default)]
pub struct Histogram {
    buckets: [u64; BUCKETS],
    sum: Duration,
}

/// The first bucket is for times below a microsecond. Each further bucket doubles the limit. The last bucket has no
/// limit.
const BUCKETS: usize = 32;

impl Histogram {
    pub(super) fn record(&mut self, time: Duration) {
        let micros = time.as_secs() * 1_000_000 + u64::from(time.subsec_micros());
        let bucket = (u64::BITS - micros.leading_zeros()) as usize;
        self.buckets[bucket.min(BUCKETS - 1)] += 1;
        self.sum += time;
    }

    /// The buckets, shortest times first: the upper limit of each (exclusive), and the number of measurements in it.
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
