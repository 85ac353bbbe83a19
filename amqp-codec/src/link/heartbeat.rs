//! When to send a heartbeat, and when the peer has been silent for too long.

use std::time::{Duration, Instant};

/// The heartbeat in both directions. Every byte counts as a sign of life, not only heartbeat frames.
#[derive(Debug, Clone)]
pub struct Heartbeat {
    intervals: Option<Intervals>,
    last_sent: Instant,
    last_received: Instant,
}

#[derive(Debug, Clone, Copy)]
struct Intervals {
    send_after: Duration,
    gone_after: Duration,
}

impl Heartbeat {
    /// A heartbeat that is off until [`start`](Self::start).
    pub fn off(now: Instant) -> Self {
        Heartbeat {
            intervals: None,
            last_sent: now,
            last_received: now,
        }
    }

    /// Starts the heartbeat with the interval of tune-ok in seconds; 0 turns it off.
    ///
    /// A heartbeat is due when nothing has been sent for half an interval. The peer is gone when nothing has been
    /// received for two intervals.
    pub fn start(&mut self, now: Instant, seconds: u16) {
        let half = Duration::from_millis(500).saturating_mul(seconds.into());
        self.intervals = (seconds != 0).then_some(Intervals {
            send_after: half,
            gone_after: half.saturating_mul(4),
        });
        self.sent(now);
        self.received(now);
    }

    /// Call it when bytes have been sent.
    pub fn sent(&mut self, now: Instant) {
        self.last_sent = now;
    }

    /// Call it when bytes have been received.
    pub fn received(&mut self, now: Instant) {
        self.last_received = now;
    }

    /// Whether it is time to send a heartbeat.
    pub fn is_due(&self, now: Instant) -> bool {
        self.intervals
            .is_some_and(|intervals| now >= after(self.last_sent, intervals.send_after))
    }

    /// Returns how long the peer has been silent, or `None` if the peer has not timed out.
    pub fn peer_gone(&self, now: Instant) -> Option<Duration> {
        let intervals = self.intervals?;
        (now >= after(self.last_received, intervals.gone_after))
            .then(|| now.saturating_duration_since(self.last_received))
    }

    /// When the next heartbeat is due or the peer is gone, whichever comes first.
    pub fn next(&self) -> Option<Instant> {
        let intervals = self.intervals?;
        let send_at = after(self.last_sent, intervals.send_after);
        Some(send_at.min(after(self.last_received, intervals.gone_after)))
    }
}

/// Adds a delay to `now`. Returns `now` if the clock cannot represent the result.
fn after(now: Instant, delay: Duration) -> Instant {
    now.checked_add(delay).unwrap_or(now)
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_due_after_half_an_interval_and_the_peer_gone_after_two() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut heartbeat = Heartbeat::off(start);
        assert_eq!(heartbeat.next(), None);
        heartbeat.start(start, 3);
        assert_eq!(heartbeat.next(), Some(at(1500)));
        assert!(!heartbeat.is_due(at(1499)) && heartbeat.is_due(at(1500)));
        heartbeat.sent(at(5_000));
        assert_eq!(heartbeat.next(), Some(at(6_000)));
        assert_eq!(heartbeat.peer_gone(at(5_999)), None);
        assert_eq!(heartbeat.peer_gone(at(6_000)), Some(Duration::from_secs(6)));
        heartbeat.received(at(5_999));
        assert_eq!(heartbeat.peer_gone(at(6_000)), None);
        heartbeat.start(start, 0);
        assert_eq!(
            (heartbeat.next(), heartbeat.is_due(at(99_999))),
            (None, false)
        );
    }
}
