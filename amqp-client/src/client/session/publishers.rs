//! Which connection the confirmed publishes of a session take.
//!
//! In an alarm, RabbitMQ stops reading from a connection that publishes, and so gets no more acks
//! there. The publishes of a client with consumers therefore move:
//!
//! ```text
//!         the client has a consumer and a publisher            the second connection is open,
//!  OnMain -----------------------------------------> Moving ---------------------------------> OnSecond
//!    ^                                                |  ^     and all publishes are confirmed    |
//!    +------------------------------------------------+  +----------------------------------------+
//!       the broker refuses, or a publish cannot wait            that connection has ended
//! ```

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::watched::Watched;

/// No publish waits longer for a move.
pub(in crate::client) const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// A move may take one in so many parts of the time that a publish has.
pub(in crate::client) const DEADLINE_PARTS: u32 = 4;

/// Whether a client has ever had a consumer, and a publisher.
#[derive(Clone, Copy, Default, PartialEq)]
pub(in crate::client) struct Uses {
    pub(in crate::client) consumes: bool,
    pub(in crate::client) publishes: bool,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(in crate::client) enum Place {
    #[default]
    OnMain,
    /// New publishes wait.
    Moving,
    OnSecond,
    /// The session has ended.
    Nowhere,
}

#[derive(Default)]
pub(in crate::client) struct Publishers {
    pub(super) place: Watched<Place>,
    /// Spares each publish on the main connection the lock of `place`.
    has_left_main: AtomicBool,
    /// Whether a publish has taken the second connection. Otherwise only a worker can have blocked it.
    have_used_second: AtomicBool,
}

impl Publishers {
    #[inline]
    pub(super) fn are_on_main(&self) -> bool {
        !self.has_left_main.load(Ordering::Relaxed)
    }

    pub(super) fn have_used_second(&self) -> bool {
        self.have_used_second.load(Ordering::Relaxed)
    }

    pub(super) fn note_use_of_second(&self) {
        self.have_used_second.store(true, Ordering::Relaxed);
    }

    pub(super) fn are_on_second(&self) -> bool {
        *self.place.borrow() == Place::OnSecond
    }

    pub(in crate::client) fn enter(&self, new: Place) {
        self.replace_if(|place| place != Place::Nowhere, new);
    }

    /// Returns `false` if the move has had another end.
    pub(in crate::client) fn end_move(&self, new: Place) -> bool {
        self.replace_if(|place| place == Place::Moving, new)
    }

    pub(in crate::client) async fn move_ended(&self) {
        self.place.wait_for(|place| *place != Place::Moving).await;
    }

    fn replace_if(&self, fits: fn(Place) -> bool, new: Place) -> bool {
        let mirror = |place: &Place| {
            let next = if fits(*place) { new } else { *place };
            self.has_left_main
                .store(next != Place::OnMain, Ordering::Relaxed);
            fits(*place)
        };
        self.place.replace_if(mirror, new)
    }
}
