//! The channels of one connection. Every channel of the client comes from here.
//!
//! This file opens channels, and lets callers wait while the connection has no free one.

mod budget;
mod gets;
mod headroom;
mod idle;
mod lease;
mod openings;
mod publishing;
mod shared;
mod spread;
mod timeouts;
mod usage;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::runtime;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{Instant, sleep, timeout};

pub(in crate::client) use self::budget::{COUNT_LAG, ChannelBudget, Lack, Probing};
use self::gets::GetChannels;
pub(in crate::client) use self::gets::{GetCall, GetChannel};
use self::idle::{Idle, IdleChannels};
pub(in crate::client) use self::lease::Lease;
use self::openings::Openings;
use self::publishing::Registry;
pub(in crate::client) use self::publishing::{FAULT_REPORT_TIME, PublishChannel};
use self::shared::SharedChannels;
pub(in crate::client) use self::usage::StreamId;
use super::lazy::Opening;
use super::low_disk::LowDisk;
use super::retirement::Retirement;
use crate::api::{Channel, Connection, OpeningChannel};
use crate::declare::{QueueDeclare, QueueInfo};
use crate::error::{Error, UsageError};
use crate::mutex::Mutex;

/// The pool keeps this many channels for publishing open, even if nobody uses them. From this
/// number on, it reuses the channel of another exchange before it opens a new one.
const SOFT_CHANNEL_LIMIT: usize = 64;

/// A slow queue can withhold the confirms that a retired channel needs in order to close. After
/// this time, a waiting caller retires another one.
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
    pub(in crate::client) retirement: Retirement,
    was_used: AtomicBool,
    silent_at: Mutex<Option<Instant>>,
    /// How long a caller waits for a free channel: the deadline of a call.
    pub(in crate::client) max_wait: Duration,
    channel_max: u16,
    publishing: Arc<Registry>,
    shared: SharedChannels,
    idle: IdleChannels,
    openings: Openings<Lease>,
    gets: GetChannels,
    waiters: Waiters,
    budget: Arc<ChannelBudget>,
}

/// Callers wait for a channel in the order of their arrival, separately for each [`Purpose`].
#[derive(Default)]
struct Waiters {
    publishing_turn: tokio::sync::Mutex<()>,
    other_turn: tokio::sync::Mutex<()>,
    /// A channel has closed, or has become idle.
    freed: Notify,
}

impl Waiters {
    fn has_other(&self) -> bool {
        self.other_turn.try_lock().is_err()
    }

    fn has_any(&self) -> bool {
        self.has_other() || self.publishing_turn.try_lock().is_err()
    }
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
        budget: Arc<ChannelBudget>,
    ) -> Arc<Self> {
        let pool = Arc::new(Pool {
            channel_max: connection.negotiated().map_or(0, |tune| tune.channel_max),
            connection,
            runtime,
            stalled: Notify::new(),
            suspects: AtomicUsize::new(0),
            low_disk: Arc::default(),
            retirement: Retirement::default(),
            was_used: AtomicBool::new(false),
            silent_at: Mutex::new(None),
            max_wait,
            publishing: Arc::default(),
            shared: SharedChannels::default(),
            idle: IdleChannels::default(),
            openings: Openings::new(),
            gets: GetChannels::default(),
            waiters: Waiters::default(),
            budget,
        });
        pool.budget.add(&pool);
        pool
    }

    /// How many channels the connection may have at present.
    pub(in crate::client) fn channel_max(&self) -> usize {
        let allowed: usize = self.budget.allowed().unwrap_or(usize::MAX);
        allowed.min(self.channel_max.into())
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

    /// Whether the connection is open, and the broker takes no publishes on it.
    pub(in crate::client) fn is_blocked(&self) -> bool {
        self.connection.is_open() && self.blocked().is_some()
    }

    /// Whether a channel can be had without waiting for another one to close.
    pub(in crate::client) fn has_free_channel(&self) -> bool {
        let may_open = || self.connection.open_channels() < self.channel_max();
        self.idle.has(|_| true) || (may_open() && !self.budget.is_spent())
    }

    /// Opens a channel for a consumer or for the topology.
    pub(in crate::client) async fn channel(&self) -> Result<Channel, Error> {
        self.opening_channel().await?.opened().await
    }

    /// Like [`channel`](Self::channel), but takes no idle one, and so shows that the link answers.
    pub(in crate::client) async fn new_channel(&self) -> Result<Channel, Error> {
        let start = || self.start_new_channel();
        self.in_turn(Purpose::Other, start).await?.opened().await
    }

    /// Like [`channel`](Self::channel), but does not wait for open-ok.
    pub(in crate::client) async fn opening_channel(&self) -> Result<OpeningChannel, Error> {
        self.in_turn(Purpose::Other, || self.start_channel()).await
    }

    /// Declares a queue passively.
    pub(in crate::client) async fn inspect(
        &self,
        queue: &ShortStr<'_>,
    ) -> Result<QueueInfo, Error> {
        let mut opening = self.opening_channel().await?;
        let early = opening.use_early().await?;
        let ask = early.queue_declare(QueueDeclare::new(queue).passive());
        let (opened, found) = tokio::join!(opening.opened(), ask);
        let channel = opened?;
        let found = found?;
        self.keep_idle(channel);
        Ok(found)
    }

    /// Makes a round trip, and never waits for a free channel. Does nothing if no channel is open
    /// and none is free.
    pub(in crate::client) async fn round_trip(&self) -> Result<(), Error> {
        // A new channel is the second choice, because it may exceed a limit that is not known yet.
        if !self.connection.has_channel_at_rest() {
            self.budget.release_closed().await;
            if let Ok(opening) = self.start_channel() {
                // Under such a limit, the caller's next channel must not meet this one.
                drop(opening.opened().await?.close().await);
                sleep(COUNT_LAG).await;
                return Ok(());
            }
        }
        self.connection.round_trip().await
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
                Purpose::Publishing => self.waiters().publishing_turn.lock().await,
                Purpose::Other => self.waiters().other_turn.lock().await,
            };
            loop {
                self.budget.headroom.wait_for_trial().await;
                let freed: Notified<'_> = self.waiters().freed.notified();
                match find() {
                    Err(UsageError::TooManyChannels { .. }) => {}
                    found => return found,
                }
                match self.budget.is_spent() {
                    true => self.make_room_in_budget(purpose, freed).await,
                    false => self.make_room(purpose, freed).await,
                }
            }
        };
        let found = timeout(self.max_wait, found).await;
        Ok(found.map_err(|_| self.no_free_channel())??)
    }

    /// Gives up a channel if it can, and waits until the caller should look again.
    async fn make_room(&self, purpose: Purpose, freed: Notified<'_>) {
        if !self.free_unused_channel() && !self.retire_busy_channel() {
            self.note_lack(purpose);
        }
        let _ = timeout(RETIRE_NEXT, freed).await;
    }

    /// Like [`make_room`](Self::make_room), but a channel of any connection will do.
    async fn make_room_in_budget(&self, purpose: Purpose, freed: Notified<'_>) {
        if self.budget.release_closed().await {
            return;
        }
        let all: Vec<Arc<Pool>> = self.budget.pools();
        let pools = || std::iter::once(self).chain(all.iter().map(Arc::as_ref));
        let is_freeing: bool =
            pools().any(Pool::free_unused_channel) || pools().any(Pool::retire_busy_channel);
        let has_changed: bool = tokio::select! {
            biased;
            () = self.budget.wait_for_close() => true,
            freed = timeout(RETIRE_NEXT, freed) => freed.is_ok(),
        };
        if !has_changed && !is_freeing {
            self.note_lack(purpose);
            self.budget.report(Lack::Stuck);
        }
    }

    fn note_lack(&self, purpose: Purpose) {
        if purpose == Purpose::Publishing {
            self.note_opening(Some(&self.no_free_channel()));
        }
    }

    /// Closes an idle channel, or retires an unused shared one. Returns `false` if there is neither.
    fn free_unused_channel(&self) -> bool {
        self.idle.close_oldest(Duration::ZERO) || self.shared.retire(Opening::is_unused).is_some()
    }

    fn retire_busy_channel(&self) -> bool {
        let has_retired: bool = self.shared.retire(Opening::is_done).is_some();
        if has_retired {
            self.budget.report(Lack::Slow);
        }
        has_retired
    }

    /// Takes an idle channel without a mode, or begins to open one.
    fn start_channel(&self) -> Result<OpeningChannel, UsageError> {
        match self.idle.take(|idle| matches!(idle, Idle::Plain(_))) {
            Some(Idle::Plain(channel)) => Ok(OpeningChannel::of_open(channel)),
            Some(_) | None => self.start_new_channel(),
        }
    }

    /// Sends channel.open if the budget allows it.
    fn start_new_channel(&self) -> Result<OpeningChannel, UsageError> {
        // Lingering channels must not add up to a limit that the broker has not told yet.
        self.idle.close_oldest_lingering();
        // The count comes first, because it leaves out a connection that has just ended.
        let held = self.budget.open_channels();
        if self.connection.is_open() && !self.budget.take(held) {
            return Err(self.too_many_channels());
        }
        self.connection.start_channel()
    }

    fn waiters(&self) -> &Waiters {
        match self.budget.allowed() {
            Some(_) => &self.budget.waiters,
            None => &self.waiters,
        }
    }

    fn no_free_channel(&self) -> Error {
        self.budget
            .error()
            .unwrap_or_else(|| self.too_many_channels().into())
    }

    fn too_many_channels(&self) -> UsageError {
        let max: u16 = self.channel_max;
        UsageError::TooManyChannels { max }
    }
}
