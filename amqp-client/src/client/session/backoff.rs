//! Delays between attempts.

use std::time::Duration;

use tokio::time::Instant;

use super::random::random;
use crate::config::NEVER;

/// Exponential backoff with full jitter: each delay is random, between zero and `span`. The span doubles with each
/// attempt, up to a maximum. Thousands of clients that lost the same broker therefore reconnect at different times.
#[derive(Debug, Clone)]
pub(in crate::client) struct Backoff {
    first: Duration,
    longest: Duration,
    span: Duration,
}

impl Backoff {
    pub(in crate::client) fn new(first: Duration, longest: Duration) -> Self {
        let longest = longest.min(NEVER);
        Backoff {
            first,
            longest,
            span: first.min(longest),
        }
    }

    /// Returns the next delay, and doubles the span up to the maximum.
    pub(in crate::client) fn next(&mut self) -> Duration {
        let span = self.span;
        self.span = span.saturating_mul(2).min(self.longest);
        span.mul_f64(random() as f64 / u64::MAX as f64)
    }

    /// Resets the span to its initial value.
    pub(in crate::client) fn reset(&mut self) {
        self.span = self.first.min(self.longest);
    }

    pub(in crate::client) fn longest(&self) -> Duration {
        self.longest
    }
}

/// Sleeps for `delay`, but not beyond `until`. Returns whether `until` is still in the future.
pub(in crate::client) async fn pause(delay: Duration, until: Instant) -> bool {
    tokio::time::sleep_until((Instant::now() + delay).min(until)).await;
    Instant::now() < until
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_are_random_within_a_span_that_doubles() {
        let ms = Duration::from_millis;
        let mut longest = [Duration::ZERO; 5];
        for _ in 0..2000 {
            let mut backoff = Backoff::new(ms(100), ms(1000));
            for (delay, span) in longest.iter_mut().zip([100, 200, 400, 800, 1000]) {
                let next = backoff.next();
                assert!(next <= ms(span), "{next:?} of {span} ms");
                *delay = next.max(*delay);
            }
        }
        // Delays are spread over the whole span, so the longest of 2,000 delays exceeds 90% of the span.
        for (delay, span) in longest.into_iter().zip([100, 200, 400, 800, 1000]) {
            assert!(delay > ms(span * 9 / 10), "{delay:?} of {span} ms");
        }
    }
}
