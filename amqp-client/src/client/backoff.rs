//! Delays between attempts. All policies are here.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::NEVER;
use crate::mutex::Mutex;

/// The lowest values of `first` and `longest`. Shorter delays would flood a broker that is down.
const FLOOR: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(100));

/// A broker can accept a connection or consumer, and drop it at once. One that has lived for this
/// long was a success, however long the delays may grow.
const LASTING: Duration = Duration::from_secs(10);

/// Exponential backoff with full jitter: each delay is random, between zero and `span`. The span doubles with each
/// attempt, up to a maximum. Thousands of clients that lost the same broker therefore reconnect at different times.
#[derive(Debug, Clone)]
pub(super) struct Backoff {
    first: Duration,
    longest: Duration,
    span: Duration,
}

impl Backoff {
    pub(super) fn new(first: Duration, longest: Duration) -> Self {
        let longest = longest.clamp(FLOOR.1, NEVER);
        let first = first.clamp(FLOOR.0, longest);
        Backoff {
            first,
            longest,
            span: first,
        }
    }

    /// For an attempt that costs the broker a method or a channel.
    pub(super) fn quick() -> Self {
        Backoff::new(Duration::from_millis(20), Duration::from_secs(5))
    }

    /// For a consumer, or a part of the topology, that the client brings back by itself.
    pub(super) fn steady() -> Self {
        Backoff::new(Duration::from_millis(100), Duration::from_secs(10))
    }

    /// For an attempt that costs a connection or leaves copies, or that waits for an operator.
    pub(super) fn slow() -> Self {
        Backoff::new(Duration::from_secs(1), Duration::from_secs(30))
    }

    /// Returns the next delay, and doubles the span up to the maximum.
    pub(super) fn next(&mut self) -> Duration {
        let delay = self.again();
        self.span = self.span.saturating_mul(2).min(self.longest);
        delay
    }

    /// Returns a delay, and leaves the span as it is.
    pub(super) fn again(&self) -> Duration {
        self.span.mul_f64(fastrand::f64())
    }

    /// Shortens the span by a quarter.
    pub(super) fn shrink(&mut self) {
        self.span = (self.span - self.span / 4).max(self.first);
    }

    /// Resets the span to its initial value.
    pub(super) fn reset(&mut self) {
        self.span = self.first;
    }

    /// Resets the span if the last success has lasted. Otherwise a broker that accepts and drops at once would be tried
    /// in rapid succession.
    pub(super) fn reset_if_lasted(&mut self, lifetime: Duration) {
        if lifetime > self.longest.min(LASTING) {
            self.reset();
        }
    }
}

/// Limits the connections that all suspects cost together. Their own delays do not, because there may be any number of
/// suspects.
#[derive(Default)]
pub(super) struct Losses {
    /// When all losses so far are forgotten.
    forgotten_at: Mutex<Option<Instant>>,
}

impl Losses {
    /// The time in which one loss is forgotten.
    const EACH: Duration = Duration::from_secs(2);
    /// This many losses cause no delay, so that the culprits among many suspects are found quickly.
    const FREE: u32 = 32;

    pub(super) fn count(&self, now: Instant) {
        let mut forgotten_at = self.forgotten_at.lock();
        *forgotten_at = Some(forgotten_at.map_or(now, |at| at.max(now)) + Self::EACH);
    }

    /// Returns how long to wait before another connection may be lost.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        let left = (self.forgotten_at.lock()).map(|at| at.saturating_duration_since(now));
        (left.unwrap_or_default()).saturating_sub(Self::EACH * Self::FREE)
    }
}

/// Returns the delay before the first of `attempts` that have to last for `time`. Each delay is
/// about three times the one before, and the last one ends with the time.
pub(super) fn spread(attempts: u32, time: Duration) -> Duration {
    if attempts <= 1 {
        return time;
    }
    let parts: u32 = 3_u32.saturating_pow(attempts) / 2;
    (time / parts).mul_f64(0.5 + fastrand::f64())
}

/// Sleeps for `delay`, but not beyond `until`. Returns whether `until` is still in the future.
pub(super) async fn pause(delay: Duration, until: Instant) -> bool {
    tokio::time::sleep_until((Instant::now() + delay).min(until)).await;
    Instant::now() < until
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_are_random_within_a_span_that_doubles() {
        let ms = Duration::from_millis;
        let mut extremes = [(Duration::MAX, Duration::ZERO); 5];
        for _ in 0..2000 {
            let mut backoff = Backoff::new(ms(100), ms(1000));
            for ((shortest, longest), span) in extremes.iter_mut().zip([100, 200, 400, 800, 1000]) {
                let next = backoff.next();
                assert!(next <= ms(span), "{next:?} of {span} ms");
                *shortest = next.min(*shortest);
                *longest = next.max(*longest);
            }
        }
        // Delays are spread over the whole span, so 2,000 of them reach its first and its last tenth.
        for ((shortest, longest), span) in extremes.into_iter().zip([100, 200, 400, 800, 1000]) {
            assert!(shortest < ms(span / 10), "{shortest:?} of {span} ms");
            assert!(longest > ms(span * 9 / 10), "{longest:?} of {span} ms");
        }
    }
}
