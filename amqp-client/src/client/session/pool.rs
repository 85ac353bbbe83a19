//! The channels of one connection. Every channel of the client comes from here.
//!
//! This file opens channels, and lets callers wait while the connection has no free one.

mod gets;
mod lease;
mod publishing;
mod shared;
mod timeouts;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use amqp_codec::ShortStr;
use parking_lot::Mutex;
use tokio::runtime;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use self::gets::GetChannels;
pub(in crate::client) use self::gets::{GetCall, GetChannel};
use self::lease::IdleChannels;
pub(in crate::client) use self::lease::{Lease, StreamId};
pub(in crate::client) use self::publishing::PublishChannel;
use self::publishing::Registry;
use self::shared::SharedChannels;
use super::lazy::Opening;
use super::low_disk::LowDisk;
use crate::api::{Channel, Connection};
use crate::error::{Error, UsageError};

/// The pool keeps this many channels for publishing open, even if nobody uses them. From this
/// number on, it reuses the channel of another exchange before it opens a new one.
const SOFT_CHANNEL_LIMIT: usize = 64;

/// A retired channel may wait long for its confirms. After this time, a waiting caller retires
/// another one.
const RETIRE_NEXT: Duration = Duration::from_millis(100);

pub(in crate::client) struct Pool {
    pub(in crate::client) connection: Connection,
    /// The runtime of the client.
    pub(in crate::client) runtime: runtime::Handle,
    /// Tells the publishes that wait for a channel to choose a connection again, because a consumer
    /// has stalled this one.
    pub(in crate::client) stalled: Notify,
    /// The number of quarantined messages that were sent on this connection and have no answer.
    pub(in crate::client) suspects: AtomicUsize,
    pub(in crate::client) low_disk: Arc<LowDisk>,
    was_used: AtomicBool,
    silent_at: Mutex<Option<Instant>>,
    /// How long a caller waits for a free channel.
    max_wait: Duration,
    channel_max: u16,
    publishing: Arc<Registry>,
    shared: SharedChannels,
    idle: IdleChannels,
    gets: GetChannels,
    /// Callers wait for a channel in the order of their arrival, separately for each [`Purpose`].
    publishing_turn: tokio::sync::Mutex<()>,
    other_turn: tokio::sync::Mutex<()>,
    /// A channel has closed, or has become idle.
    freed: Notify,
}

#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Publishing,
    /// Consumers and the topology. They do not wait behind publishers.
    Other,
}

impl Pool {
    pub(in crate::client) fn new(
        connection: Connection,
        runtime: runtime::Handle,
        max_wait: Duration,
    ) -> Arc<Self> {
        Arc::new(Pool {
            channel_max: connection.negotiated().map_or(0, |tune| tune.channel_max),
            connection,
            runtime,
            stalled: Notify::new(),
            suspects: AtomicUsize::new(0),
            low_disk: Arc::default(),
            was_used: AtomicBool::new(false),
            silent_at: Mutex::new(None),
            max_wait,
            publishing: Arc::default(),
            shared: SharedChannels::default(),
            idle: IdleChannels::default(),
            gets: GetChannels::default(),
            publishing_turn: tokio::sync::Mutex::default(),
            other_turn: tokio::sync::Mutex::default(),
            freed: Notify::new(),
        })
    }

    pub(in crate::client) fn channel_max(&self) -> usize {
        self.channel_max.into()
    }

    /// How many more channels may be opened only to save time. Three quarters of the numbers stay
    /// free for those who need one.
    pub(in crate::client) fn channels_for_speed(&self) -> usize {
        (self.channel_max() / 4).saturating_sub(self.connection.open_channels())
    }

    /// Whether a call of the application has got a channel here.
    pub(in crate::client) fn was_used(&self) -> bool {
        self.was_used.load(Ordering::Relaxed)
    }

    pub(super) fn note_use(&self) {
        self.was_used.store(true, Ordering::Relaxed);
    }

    /// Returns why the broker takes no publishes on this connection, if it has said so.
    pub(in crate::client) fn blocked(&self) -> Option<ShortStr<'static>> {
        self.connection.blocked().or_else(|| self.low_disk.reason())
    }

    /// Opens a channel for a consumer or for the topology.
    pub(in crate::client) async fn channel(&self) -> Result<Channel, Error> {
        let start = || self.connection.start_channel();
        self.in_turn(Purpose::Other, start).await?.await
    }

    /// Closes the channels that a burst has left behind. `unused_for` is the time since the last
    /// call: an idle channel stays if somebody has used it since then.
    pub(in crate::client) fn trim(&self, unused_for: Duration) {
        let has_too_many = || self.publishing_channels() > SOFT_CHANNEL_LIMIT;
        while has_too_many() && self.idle.close_oldest(unused_for) {}
        while has_too_many() && self.shared.close_unused() {}
    }

    /// Calls `find` when it is the caller's turn, and again until the connection has a free
    /// channel.
    async fn in_turn<T>(
        &self,
        purpose: Purpose,
        mut find: impl FnMut() -> Result<T, UsageError>,
    ) -> Result<T, Error> {
        let found = async {
            let _turn = match purpose {
                Purpose::Publishing => self.publishing_turn.lock().await,
                Purpose::Other => self.other_turn.lock().await,
            };
            loop {
                let freed = self.freed.notified();
                match find() {
                    Err(UsageError::TooManyChannels { .. }) => {}
                    found => return found,
                }
                if !self.free_a_channel() && purpose == Purpose::Publishing {
                    self.note_opening(Some(&self.too_many_channels().into()));
                }
                let _ = timeout(RETIRE_NEXT, freed).await;
            }
        };
        let found = timeout(self.max_wait, found).await;
        Ok(found.unwrap_or_else(|_| Err(self.too_many_channels()))?)
    }

    /// Closes an idle channel, or retires a shared one. Returns `false` if there is neither.
    fn free_a_channel(&self) -> bool {
        self.idle.close_oldest(Duration::ZERO)
            || self.shared.retire(Opening::is_unused).is_some()
            || self.shared.retire(Opening::is_done).is_some()
    }

    fn too_many_channels(&self) -> UsageError {
        let max: u16 = self.channel_max;
        UsageError::TooManyChannels { max }
    }
}
