//! The counts of a client, or of one of its queues or exchanges. Pure.

use tokio::time::Instant;

use super::ages::{Ages, BucketKey};
use super::snapshot::Metrics;

/// What a label names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Queue,
    Exchange,
}

#[derive(Default)]
pub(super) struct Tally {
    /// Its ages are filled in by [`read`](Self::read).
    pub(super) counts: Reading,
    publishes: Ages,
    calls: Ages,
}

#[derive(Clone, Default)]
pub(super) struct Reading {
    pub(super) metrics: Metrics,
    pub(super) running_calls: u64,
    /// Is known only for a queue.
    pub(super) prefetch: i64,
}

impl Tally {
    pub(super) fn read(&self, now: Instant) -> Reading {
        let mut reading = self.counts.clone();
        reading.metrics.oldest_in_flight = self.publishes.oldest(now);
        reading.metrics.oldest_call = self.calls.oldest(now);
        reading
    }

    #[inline]
    pub(super) fn begin_publish(&mut self, bytes: u64, began: Instant) -> BucketKey {
        self.counts.metrics.in_flight += 1;
        self.counts.metrics.in_flight_bytes += bytes;
        self.publishes.add(began)
    }

    #[inline]
    pub(super) fn end_publish(&mut self, bytes: u64, bucket: BucketKey) {
        self.counts.metrics.in_flight -= 1;
        self.counts.metrics.in_flight_bytes -= bytes;
        self.publishes.remove(bucket);
    }

    #[inline]
    pub(super) fn begin_call(&mut self, began: Instant) -> BucketKey {
        self.counts.running_calls += 1;
        self.calls.add(began)
    }

    #[inline]
    pub(super) fn end_call(&mut self, bucket: BucketKey) {
        self.counts.running_calls -= 1;
        self.calls.remove(bucket);
    }
}
