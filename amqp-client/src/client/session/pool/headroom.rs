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

/// How long the client does without spare channels after the broker has refused a trial.
const REST: Duration = Duration::from_secs(300);

/// How long other callers wait for the end of a trial.
const TRIAL_WAIT: Duration = Duration::from_secs(1);

/// What the trials have shown.
#[derive(Default)]
pub(in crate::client) struct Headroom {
    found: Watched<Found>,
    wanted: Notify,
    /// Is locked while a trial may hold the broker's last channels.
    pub(in crate::client) trial: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Default)]
struct Found {
    /// So many channels of the client have been open at one time.
    channels: usize,
    refused_at: Option<Instant>,
}

impl Found {
    fn is_resting(&self) -> bool {
        self.refused_at.is_some_and(|at| at.elapsed() < REST)
    }
}

impl Headroom {
    /// Waits until a caller needs a trial. Returns how many channels that has to open beside the
    /// client's `open` ones, which is enough for the next callers too.
    pub(in crate::client) async fn wanted(&self, open: impl Fn() -> usize) -> usize {
        loop {
            self.wanted.notified().await;
            if !self.has_room(open()) && !self.found.borrow().is_resting() {
                return open().max(2 * LEFT_FREE);
            }
            self.found.wake();
        }
    }

    /// Notes how many channels the client has had during a trial, or `None` after a refusal.
    pub(in crate::client) fn note_trial(&self, channels: Option<usize>) {
        self.found.replace(Found {
            channels: channels.unwrap_or(0),
            refused_at: channels.is_none().then(Instant::now),
        });
    }

    fn has_room(&self, open: usize) -> bool {
        open + LEFT_FREE < self.found.borrow().channels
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
        self.channels_for_speed() > 0
            && budget.allowed().is_none()
            && !budget.headroom.found.borrow().is_resting()
    }

    /// Opens a channel unless channels are scarce. Never waits for another channel to close.
    pub(in crate::client) async fn spare_channel(&self) -> Option<Channel> {
        let headroom = &self.budget.headroom;
        loop {
            let changed = headroom.found.changed();
            if !self.may_spare_channel() {
                return None;
            }
            if headroom.has_room(self.budget.open_channels()) {
                headroom.wait_for_trial().await;
                return self.start_channel().ok()?.opened().await.ok();
            }
            headroom.wanted.notify_one();
            changed.await;
        }
    }
}
