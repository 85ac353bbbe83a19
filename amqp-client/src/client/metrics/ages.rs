//! Tells the age of the oldest of many things that are under way. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The precision of the age. It spares an entry for each thing.
const BUCKET_WIDTH: Duration = Duration::from_millis(100);

/// The oldest bucket comes first.
#[derive(Default)]
pub(super) struct Ages(VecDeque<Bucket>);

/// Counts the things that began within the same tenth of a second.
struct Bucket {
    at: Instant,
    /// What begins at or after this time belongs to a later bucket.
    until: Instant,
    count: u64,
}

/// Names the bucket that counts a thing.
#[derive(Clone, Copy)]
pub(super) struct BucketKey(Instant);

impl Ages {
    #[inline]
    pub(super) fn add(&mut self, began: Instant) -> BucketKey {
        if let Some(last) = self.0.back_mut().filter(|last| began < last.until) {
            last.count += 1;
            return BucketKey(last.at);
        }
        self.0.push_back(Bucket {
            at: began,
            until: began + BUCKET_WIDTH,
            count: 1,
        });
        BucketKey(began)
    }

    #[inline]
    pub(super) fn remove(&mut self, BucketKey(at): BucketKey) {
        let index = match self.0.front() {
            Some(first) if first.at == at => 0,
            _ => self.0.partition_point(|bucket| bucket.at < at),
        };
        if let Some(bucket) = self.0.get_mut(index) {
            bucket.count -= 1;
            if bucket.count == 0 {
                self.0.remove(index);
            }
        }
    }

    /// Zero if nothing is under way.
    pub(super) fn oldest(&self, now: Instant) -> Duration {
        self.0
            .front()
            .map_or(Duration::ZERO, |first| now - first.at)
    }
}
