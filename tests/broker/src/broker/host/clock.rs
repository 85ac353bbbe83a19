use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Converts the broker's time, which a test can pause, to the time in headers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    started: Instant,
    /// The same moment, counted from 1970.
    unix_started: Duration,
}

impl Clock {
    /// Takes the same moment on both clocks.
    pub(super) fn new((started, time): (Instant, SystemTime)) -> Self {
        Self {
            started,
            unix_started: time.duration_since(UNIX_EPOCH).unwrap_or_default(),
        }
    }

    /// The time since 1970.
    pub(super) fn unix_time(self, now: Instant) -> Duration {
        self.unix_started + now.saturating_duration_since(self.started)
    }
}
