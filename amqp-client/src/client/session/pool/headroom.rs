//! Opens a channel that only saves time, if the broker is known to have room for it.
//!
//! RabbitMQ tells of a limit on channels only by closing the connection that exceeds it. Speed is
//! not worth that, so a connection that carries nothing else tries first.

use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::Pool;
use crate::api::Channel;
use crate::client::session::watched::Watched;

/// So many channels stay free beside a spare one, for a publisher or a declaration.
const LEFT_FREE: usize = 4;

/// Other programs may take the channels that a trial has found, so its result holds only so long.
const VALIDITY: Duration = Duration::from_secs(10);

/// How long the client does without spare channels after the broker has refused a trial.
const REST: Duration = Duration::from_secs(300);

/// How long other callers wait for the end of a trial.
const TRIAL_WAIT: Duration = Duration::from_secs(1);

/// What the last trial has shown.
#[derive(Default)]
pub(in crate::client) struct Headroom {
    found: Watched<Option<Found>>,
    wanted: Notify,
    /// Is locked while a trial may hold the broker's last channels.
    pub(in crate::client) trial: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy)]
struct Found {
    /// So many channels of the client were open at one time. `None` after a refusal.
    channels: Option<usize>,
    at: Instant,
}

impl Headroom {
    /// Waits until a caller needs a trial. Returns how many channels that has to open beside the
    /// client's `open` ones, which is enough for the next callers too.
    pub(in crate::client) async fn wanted(&self, open: impl Fn() -> usize) -> usize {
        loop {
            self.wanted.notified().await;
            if !self.has_room(open()) && !self.is_resting() {
                return open().max(2 * LEFT_FREE);
            }
            self.found.wake();
        }
    }

    /// Notes how many channels the client has had during a trial, or `None` after a refusal.
    pub(in crate::client) fn note_trial(&self, channels: Option<usize>) {
        let at = Instant::now();
        self.found.replace(Some(Found { channels, at }));
    }

    fn has_room(&self, open: usize) -> bool {
        let found = *self.found.borrow();
        found.is_some_and(|found| {
            found.channels > Some(open + LEFT_FREE) && found.at.elapsed() < VALIDITY
        })
    }

    fn is_resting(&self) -> bool {
        let found = *self.found.borrow();
        found.is_some_and(|found| found.channels.is_none() && found.at.elapsed() < REST)
    }

    /// Keeps a channel that is needed from being the one too many.
    pub(super) async fn wait_for_trial(&self) {
        if self.trial.try_lock().is_err() {
            let _ = timeout(TRIAL_WAIT, self.trial.lock()).await;
        }
    }
}

impl Pool {
    /// Whether nothing is known against a [spare channel](Self::spare_channel).
    pub(in crate::client) fn may_spare_channel(&self) -> bool {
        let budget = &self.budget;
        self.channels_for_speed() > 0 && budget.allowed().is_none() && !budget.headroom.is_resting()
    }

    /// Whether a spare channel may be opened now. If nothing is known, asks for a trial.
    pub(super) fn has_spare_channel(&self) -> bool {
        let headroom = &self.budget.headroom;
        if !self.may_spare_channel() {
            return false;
        }
        let has_room = headroom.has_room(self.budget.open_channels());
        if !has_room {
            headroom.wanted.notify_one();
        }
        has_room
    }

    /// Opens a channel unless channels are scarce. Never waits for another channel to close.
    pub(in crate::client) async fn spare_channel(&self) -> Option<Channel> {
        let headroom = &self.budget.headroom;
        loop {
            let changed = headroom.found.changed();
            if self.has_spare_channel() {
                headroom.wait_for_trial().await;
                return self.start_channel().ok()?.opened().await.ok();
            }
            if !self.may_spare_channel() {
                return None;
            }
            changed.await;
        }
    }
}
