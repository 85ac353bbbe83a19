//! Decides when to send a heartbeat, and detects when the peer has been silent for too long.

use std::time::{Duration, Instant};

/// The heartbeat timers for both directions of a connection. Any traffic counts as activity, not only heartbeat frames.
#[derive(Debug, Clone)]
pub struct Heartbeat {
    intervals: Option<Intervals>,
    last_sent: Instant,
    last_received: Instant,
}

#[derive(Debug, Clone, Copy)]
struct Intervals {
    send_after: Duration,
    peer_timeout: Duration,
}

impl Heartbeat {
    /// Creates timers that stay disabled until [`start`](Self::start) is called.
    pub fn off(now: Instant) -> Self {
        Heartbeat {
            intervals: None,
            last_sent: now,
            last_received: now,
        }
    }

    /// Starts the timers. `seconds` is the heartbeat interval from connection.tune-ok, where 0 disables heartbeats.
    ///
    /// A heartbeat is due when nothing has been sent for half an interval. The peer times out when nothing has been
    /// received for two intervals.
    pub fn start(&mut self, now: Instant, seconds: u16) {
        let half = Duration::from_millis(500).saturating_mul(seconds.into());
        self.intervals = (seconds != 0).then_some(Intervals {
            send_after: half,
            peer_timeout: half.saturating_mul(4),
        });
        self.sent(now);
        self.received(now);
    }

    /// Records that bytes were sent at `now`.
    pub fn sent(&mut self, now: Instant) {
        self.last_sent = now;
    }

    /// Records that bytes were received at `now`.
    pub fn received(&mut self, now: Instant) {
        self.last_received = now;
    }

    /// Whether it is time to send a heartbeat.
    pub fn is_due(&self, now: Instant) -> bool {
        self.intervals
            .is_some_and(|intervals| now >= add_delay(self.last_sent, intervals.send_after))
    }

    /// If the peer has timed out, returns how long it has been silent. Otherwise returns `None`.
    pub fn peer_gone(&self, now: Instant) -> Option<Duration> {
        let intervals = self.intervals?;
        (now >= add_delay(self.last_received, intervals.peer_timeout))
            .then(|| now.saturating_duration_since(self.last_received))
    }

    /// Returns the time at which the next heartbeat is due or the peer times out, whichever comes first. Returns `None`
    /// if heartbeats are disabled.
    pub fn next(&self) -> Option<Instant> {
        let intervals = self.intervals?;
        let send_at = add_delay(self.last_sent, intervals.send_after);
        Some(send_at.min(add_delay(self.last_received, intervals.peer_timeout)))
    }
}

/// Adds a delay to `now`. Returns `now` if the clock cannot represent the result.
fn add_delay(now: Instant, delay: Duration) -> Instant {
    now.checked_add(delay).unwrap_or(now)
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_due_after_half_an_interval_and_the_peer_times_out_after_two() {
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
