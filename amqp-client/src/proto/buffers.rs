//! The buffers that a connection reuses for large deliveries, and when it frees them.
//!
//! A large body is copied into such a buffer, unless it is one frame that fills most of the read
//! buffer. That body shares the memory of the read buffer instead.
//!
//! A consumer of large messages needs this when they arrive in quick succession. With fresh pages,
//! a delivery of 64 KiB then takes two thirds more CPU time.

use std::time::{Duration, Instant};

use amqp_codec::content::BodyBuffers;

use super::after;

/// Enough for a prefetch of 100 messages of 128 KiB, or of 10 of 1 MiB.
const MAX_BYTES: usize = 16 << 20;
/// An idle buffer is freed after one or two of these periods. No call waits for that.
const PERIOD: Duration = Duration::from_secs(1);

pub(super) struct Buffers {
    pub(super) bodies: BodyBuffers,
    /// `None` while there is nothing to free.
    pub(super) deadline: Option<Instant>,
}

impl Buffers {
    pub(super) fn new() -> Self {
        Buffers {
            bodies: BodyBuffers::new(MAX_BYTES),
            deadline: None,
        }
    }

    pub(super) fn start_deadline(&mut self, now: Instant) {
        if self.deadline.is_none() && !self.bodies.is_empty() {
            self.deadline = Some(after(now, PERIOD));
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if self.deadline.take_if(|deadline| *deadline <= now).is_some() {
            self.bodies.release_idle();
            self.start_deadline(now);
        }
    }
}
