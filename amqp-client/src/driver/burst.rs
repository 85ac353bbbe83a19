//! Puts a burst of publishes into one write.
//!
//! When many confirms arrive together, a program answers with as many publishes. If each woke the
//! connection's task on another thread, the wakes and small writes would be a third of their cost.
//! So the first publish becomes the *leader*: it wakes itself, which puts it behind the other ready
//! futures, and wakes the task when it is polled again. The others leave that to the leader.
//!
//! A leader may never be polled again, so the task has a timer while there can be one.
//!
//! ```text
//!        many confirms            a publish
//! Quiet ---------------> Expected ---------> Led
//!   ^                     |    ^              |
//!   +---------------------+    +--------------+
//!      the time is over         the leader is back, the task writes, or the time is over
//! ```

use std::time::{Duration, Instant};

/// This many confirms together announce a burst.
const MIN_CONFIRMS: usize = 8;
/// How long a burst is expected. tokio's timer knows no shorter time and rounds up, so a stalled
/// leader can delay a frame by about twice as much.
const DURATION: Duration = Duration::from_millis(1);
/// This many bytes are worth a write, so that the broker can begin.
const MAX_BYTES: usize = 256 << 10;

/// Each time is the end of the burst.
#[derive(Debug, Clone, Copy)]
pub(super) enum Burst {
    Quiet,
    Expected(Instant),
    Led(Instant),
}

/// Whether a publish has to wake the task later.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Role {
    Leader,
    Follower,
}

impl Burst {
    /// Only the task calls this, so that it knows the new deadline before it sleeps.
    pub(super) fn note_confirms(&mut self, confirms: usize, now: Instant) {
        if confirms >= MIN_CONFIRMS && !matches!(self, Burst::Led(_)) {
            *self = Burst::Expected(now + DURATION);
        }
    }

    /// Returns when the task has to wake by itself.
    pub(super) fn deadline(&mut self, now: Instant) -> Option<Instant> {
        match *self {
            Burst::Expected(until) | Burst::Led(until) if now < until => Some(until),
            // The task writes what has gathered, and the program is probably still publishing.
            Burst::Led(_) => {
                let until: Instant = now + DURATION;
                *self = Burst::Expected(until);
                Some(until)
            }
            Burst::Expected(_) | Burst::Quiet => {
                *self = Burst::Quiet;
                None
            }
        }
    }

    /// Adds a publish, after which `waiting` bytes are unwritten.
    #[inline]
    pub(super) fn join(&mut self, waiting: usize) -> Role {
        match *self {
            Burst::Expected(until) if waiting < MAX_BYTES => {
                *self = Burst::Led(until);
                Role::Leader
            }
            Burst::Expected(_) | Burst::Led(_) | Burst::Quiet => Role::Follower,
        }
    }

    /// Whether this many unwritten bytes can wait for a leader.
    #[inline]
    pub(super) fn holds(&self, waiting: usize) -> bool {
        matches!(self, Burst::Led(_)) && waiting < MAX_BYTES
    }

    /// Returns whether there was a leader.
    pub(super) fn release(&mut self) -> bool {
        let Burst::Led(until) = *self else {
            return false;
        };
        *self = Burst::Expected(until);
        true
    }
}
