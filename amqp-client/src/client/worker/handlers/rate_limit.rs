//! Spaces the calls of a worker's handler evenly.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::stop::StopSignal;
use crate::error::Error;

/// How long a prefetched message may wait for its call, unless the consumer timeout is known.
const LONGEST_WAIT: Duration = Duration::from_secs(120);

/// That of RabbitMQ.
const DEFAULT_CONSUMER_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// A timer fires a millisecond or two late. The next calls make up for a hundredth of the period,
/// within these bounds.
const MIN_LATENESS: Duration = Duration::from_millis(2);
const MAX_LATENESS: Duration = Duration::from_millis(10);

/// The arguments of `Worker::rate_limit`.
#[derive(Debug, Clone, Copy)]
pub(in crate::client) struct Rate {
    pub(in crate::client) calls: u32,
    pub(in crate::client) period: Duration,
}

impl Rate {
    /// Returns how many calls may wait for their turn, so that none reaches the consumer timeout.
    pub(in crate::client) fn most_waiting(
        self,
        consumer_timeout: Option<Duration>,
    ) -> Result<u16, Error> {
        let interval = self.period.checked_div(self.calls);
        let Some(interval) = interval.filter(|_| !self.period.is_zero()) else {
            let error = "a rate limit needs at least one call, and a period above zero";
            return Err(Error::other(error));
        };

        let longest_interval = consumer_timeout.unwrap_or(DEFAULT_CONSUMER_TIMEOUT) / 2;
        if interval > longest_interval {
            return Err(Error::other(format!(
                "a rate limit must allow a call in {longest_interval:?}, which is half of the \
                 queue's consumer timeout: state a longer timeout in the topology, or use Client::get"
            )));
        }

        let longest_wait = consumer_timeout.map_or(LONGEST_WAIT, |_| longest_interval);
        let calls = longest_wait.as_nanos() / interval.as_nanos().max(1);
        Ok(calls.try_into().unwrap_or(u16::MAX).max(1))
    }
}

pub(in crate::client) struct RateLimit {
    interval: Duration,
    lateness: Duration,
    /// When the next call is due. Calls wait for the lock in their order. Is `None` once a stop has
    /// turned a call away, so that no later message overtakes that one.
    due: Mutex<Option<Instant>>,
}

pub(super) enum Admission {
    Granted,
    Unneeded,
    Stopped,
}

impl RateLimit {
    /// `rate` must have passed [`Rate::most_waiting`].
    pub(in crate::client) fn new(rate: Rate) -> Self {
        // The interval pays for the lateness in advance, so that no period has a call too many.
        let lateness = (rate.period / 100).clamp(MIN_LATENESS, MAX_LATENESS);
        RateLimit {
            interval: rate.period.saturating_add(lateness) / rate.calls + Duration::from_nanos(1),
            lateness,
            due: Mutex::new(Some(Instant::now())),
        }
    }

    /// Waits until a call may begin. One that is no longer needed leaves its turn to the next.
    pub(super) async fn admit(&self, stop: &StopSignal, is_needed: impl Fn() -> bool) -> Admission {
        let mut next = self.due.lock().await;
        let Some(due) = *next else {
            return Admission::Stopped;
        };
        if due > Instant::now() && is_needed() {
            tokio::select! {
                biased;
                () = stop.stopped() => {
                    *next = None;
                    return Admission::Stopped;
                }
                () = sleep_until(due) => {}
            }
        }
        if !is_needed() {
            return Admission::Unneeded;
        }

        let now = Instant::now();
        *next = Some(now + self.interval - (now - due).min(self.lateness));
        Admission::Granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_calls_wait_than_the_consumer_timeout_allows() {
        // Calls, the period and the timeout in seconds, and how many calls may wait.
        for (calls, period, timeout, expected) in [
            (1, 2, None, Some(60)),
            (1, 100, None, Some(1)),
            (4, 3600, None, Some(1)),
            (u32::MAX, 1, None, Some(u16::MAX)),
            (1, 2, Some(10), Some(2)),
            (1, 3600, Some(14_400), Some(2)),
            (3, 3600, None, None),
            (1, 6, Some(10), None),
            (1, u64::MAX, None, None),
            (0, 1, None, None),
            (1, 0, None, None),
        ] {
            let period = Duration::from_secs(period);
            let most = Rate { calls, period }.most_waiting(timeout.map(Duration::from_secs));
            assert_eq!(most.ok(), expected, "{calls} in {period:?}");
        }
    }
}
