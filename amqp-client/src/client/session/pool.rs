//! The channels of one connection. Every channel of the client comes from here.
//!
//! Publishers share one channel for each exchange, so that a refused publish does not affect other exchanges. A shared
//! channel is *retired* when another caller needs its place: it takes no new publishes, and becomes *idle* when its
//! last user is done. An idle channel can serve any exchange without a round trip.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use amqp_codec::{MethodId, ReplyCode, ShortStr};
use parking_lot::Mutex;
use tokio::runtime;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use super::lazy::{Opened, Opening, Slot};
use super::low_disk::{LowDisk, Refusal};
use crate::api::{Channel, ConfirmChannel, Connection};
use crate::client::broker_errors::{Verdict, is_low_on_disk};
use crate::config::ConfirmOptions;
use crate::error::{Closed, Error, Initiator, Operation, STALLED, UsageError, short_text};
use crate::proto::ChannelId;

/// With this many channels for publishing, the pool prefers an unused one to a new one.
const ENOUGH: usize = 64;

/// The number of idle channels that stay open.
const MAX_IDLE: usize = 16;

/// The number of publishes that are retried on channels of their own at the same time.
const MAX_DEDICATED: usize = 16;

/// The number of exchanges that a channel remembers.
const MAX_EXCHANGES: usize = 256;

/// A retired channel may wait long for its confirms. After this time, a waiting caller retires another one.
const RETIRE_NEXT: Duration = Duration::from_millis(100);

/// How long `Health` reports that a publisher got no channel, or lost it. Only another publish could show that the fault is
/// over, and a service that is not ready may get no work to publish.
const ERROR_REPORT_TIME: Duration = Duration::from_secs(10);

pub(in crate::client) struct Pool {
    pub(in crate::client) connection: Connection,
    /// The runtime of the client.
    pub(in crate::client) runtime: runtime::Handle,
    /// Limits the publishes that look for the cause of a closed channel.
    pub(in crate::client) dedicated: Arc<Semaphore>,
    /// Tells the publishes that wait for a channel behind a stall to choose a connection again.
    pub(in crate::client) left: Notify,
    /// Counts the suspect messages that were sent on this connection and have no answer.
    pub(in crate::client) suspects: AtomicUsize,
    pub(in crate::client) low_disk: Arc<LowDisk>,
    /// How long a caller without a deadline of its own waits for a channel.
    patience: Duration,
    channel_max: u16,
    state: Mutex<State>,
    /// Counts the channels for publishing, with one more for the pool. Its value says whether the broker has taken a
    /// message since it last closed one of them.
    seats: Arc<AtomicBool>,
    /// Callers wait in the order of their arrival. Consumers and the topology do not wait behind publishers.
    publishing_turn: tokio::sync::Mutex<()>,
    urgent_turn: tokio::sync::Mutex<()>,
    /// A channel has closed, or has become idle.
    freed: Notify,
}

/// Dropping a channel wakes tasks, and dropping a lease takes the lock. Both happen outside of the lock.
#[derive(Default)]
struct State {
    shared: BTreeMap<ShortStr<'static>, Vec<(ConfirmOptions, Opening<Lease>)>>,
    /// The search for a channel to retire continues after this exchange.
    last_retired: ShortStr<'static>,
    idle: VecDeque<(ConfirmOptions, ConfirmChannel, Seat)>,
    /// The channel for basic.get of each queue.
    getting: BTreeMap<ShortStr<'static>, Weak<Slot<Channel>>>,
    error: Option<(Instant, Error)>,
    /// The last channel for publishing that had each number.
    publishing: BTreeMap<u16, Publishing>,
    /// Why the broker has last closed one of them, unless it was for a message.
    closed: Option<(Instant, Error)>,
}

struct Publishing {
    id: ChannelId,
    exchanges: Arc<Exchanges>,
    /// Then its subscription reports why it has closed.
    has_consumer: bool,
}

/// Makes a channel count as one for publishing.
#[derive(Clone)]
pub(in crate::client) struct Seat {
    seats: Arc<AtomicBool>,
    exchanges: Arc<Exchanges>,
    pub(in crate::client) low_disk: Arc<LowDisk>,
}

/// The first [`MAX_EXCHANGES`] exchanges that a channel has published to.
type Exchanges = Mutex<BTreeSet<ShortStr<'static>>>;

impl Seat {
    /// Notes that the channel is about to publish to this exchange.
    pub(in crate::client) fn note_exchange(&self, exchange: &ShortStr<'static>) {
        let mut exchanges = self.exchanges.lock();
        if !exchanges.contains(exchange) && exchanges.len() < MAX_EXCHANGES {
            exchanges.insert(exchange.clone());
        }
    }

    /// Notes a confirm or a commit. A channel that merely opens does not show that publishing works.
    pub(in crate::client) fn note_success(&self) {
        self.seats.store(true, Ordering::Relaxed);
    }
}

/// A channel in confirm mode that goes back to the pool when it is dropped.
pub(in crate::client) struct Lease {
    channel: ConfirmChannel,
    options: ConfirmOptions,
    pub(in crate::client) seat: Seat,
    pool: Weak<Pool>,
    is_discarded: AtomicBool,
}

enum Found<F> {
    Idle(ConfirmChannel),
    New(F),
}

impl Pool {
    pub(in crate::client) fn new(
        connection: Connection,
        runtime: runtime::Handle,
        patience: Duration,
    ) -> Arc<Self> {
        Arc::new(Pool {
            channel_max: connection.negotiated().map_or(0, |it| it.channel_max),
            connection,
            runtime,
            left: Notify::new(),
            dedicated: Arc::new(Semaphore::new(MAX_DEDICATED)),
            suspects: AtomicUsize::new(0),
            low_disk: Arc::default(),
            patience,
            state: Mutex::default(),
            seats: Arc::default(),
            publishing_turn: tokio::sync::Mutex::default(),
            urgent_turn: tokio::sync::Mutex::default(),
            freed: Notify::new(),
        })
    }

    pub(in crate::client) fn channel_max(&self) -> usize {
        self.channel_max.into()
    }

    /// Returns why the broker takes no publishes on this connection, if it has said so.
    pub(in crate::client) fn blocked(&self) -> Option<ShortStr<'static>> {
        self.connection.blocked().or_else(|| self.low_disk.reason())
    }

    /// Opens a channel for a consumer or for the topology.
    pub(in crate::client) async fn channel(&self) -> Result<Channel, Error> {
        let until = Instant::now() + self.patience;
        let start = || self.connection.start_channel();
        self.in_turn(&self.urgent_turn, until, start).await?.await
    }

    /// Returns the channel for the gets from a queue. It is shared for as long as its slot is held.
    pub(in crate::client) async fn channel_for_gets(
        self: &Arc<Self>,
        queue: &ShortStr<'static>,
    ) -> Result<(Arc<Slot<Channel>>, Channel), Error> {
        let slot: Arc<Slot<Channel>> = self.state.lock().slot_for_gets(queue);
        let pool: Arc<Pool> = self.clone();
        let is_open = |channel: &Channel| channel.close_reason().is_none();
        let open = || async move { pool.channel().await };
        let channel: Channel = slot.get(&self.runtime, is_open, open).await?.share();
        Ok((slot, channel))
    }

    /// Opens a channel for publishing that the caller keeps.
    pub(in crate::client) async fn publishing_channel(&self) -> Result<(Channel, Seat), Error> {
        let until = Instant::now() + self.patience;
        let opened = async {
            let start = || self.start_for_publishing();
            let (opening, seat) = self.in_turn(&self.publishing_turn, until, start).await?;
            Ok((self.for_publishing(opening.await?, &seat), seat))
        };
        self.noted(opened.await)
    }

    /// Notes that a channel for publishing is also that of a consumer.
    pub(in crate::client) fn note_consumer(&self, id: ChannelId) {
        if let Some(record) = self.state.lock().publishing(id) {
            record.has_consumer = true;
        }
    }

    /// Lends a channel in confirm mode. Waits for a free place up to `until`.
    pub(in crate::client) async fn lease(
        self: &Arc<Self>,
        options: &ConfirmOptions,
        until: Instant,
    ) -> Result<Lease, Error> {
        let find = || match self.reuse(options) {
            Some((channel, seat)) => Ok((Found::Idle(channel), seat)),
            None => (self.start_for_publishing()).map(|(it, seat)| (Found::New(it), seat)),
        };
        let leased = async {
            let (found, seat) = self.in_turn(&self.publishing_turn, until, find).await?;
            let channel = match found {
                Found::Idle(channel) => channel,
                Found::New(opening) => {
                    let channel: Channel = self.for_publishing(opening.await?, &seat);
                    channel.confirm_select_with(options.clone()).await?
                }
            };
            Ok(Lease {
                channel,
                options: options.clone(),
                seat,
                pool: Arc::downgrade(self),
                is_discarded: AtomicBool::new(false),
            })
        };
        self.noted(leased.await)
    }

    /// Returns the shared channel for this exchange, without checking that it is still open. Returns `None` while
    /// publishes wait for the broker's disk.
    #[inline]
    pub(in crate::client) fn cached(
        &self,
        exchange: &ShortStr<'static>,
        options: &ConfirmOptions,
    ) -> Option<Opened<Lease>> {
        if self.low_disk.is_low() {
            return None;
        }
        let state = self.state.lock();
        let channels = state.shared.get(exchange)?;
        channels.iter().find(|it| it.0 == *options)?.1.opened()
    }

    /// Returns the shared channel for this exchange, and opens it if necessary.
    pub(in crate::client) async fn shared(
        self: &Arc<Self>,
        exchange: &ShortStr<'static>,
        options: &ConfirmOptions,
    ) -> Result<Opened<Lease>, Error> {
        let (opening, is_new, spent) = {
            let mut state = self.state.lock();
            let channels = state.shared.entry(exchange.clone()).or_default();
            let is_spent = |it: &mut (_, Opening<Lease>)| it.1.is_spent(Lease::is_usable);
            let spent: Vec<_> = channels.extract_if(.., is_spent).collect();
            let found = channels.iter().find(|it| it.0 == *options);
            let is_new = found.is_none();
            let opening = found.map_or_else(Opening::new, |it| it.1.clone());
            if is_new {
                channels.push((options.clone(), opening.clone()));
            }
            (opening, is_new, spent)
        };
        drop(spent);
        if is_new {
            let (pool, exchange, options) = (self.clone(), exchange.clone(), options.clone());
            let this = opening.clone();
            opening.start(&self.runtime, async move {
                let leased = pool.lease(&options, Instant::now() + pool.patience).await;
                if leased.is_err() {
                    let failed = pool.state.lock().take(&exchange, |it| it.is(&this));
                    drop(failed);
                }
                leased
            });
        }
        opening.wait().await
    }

    /// Closes the shared channels, so that the publishes whose confirms wait behind a stall are sent
    /// again. These channels have no deliveries.
    pub(in crate::client) fn leave_after_stall(&self) {
        self.left.notify_waiters();
        let shared = std::mem::take(&mut self.state.lock().shared);
        for channel in shared
            .values()
            .flatten()
            .filter_map(|(_, opening)| opening.opened())
        {
            if channel.is_stalled() {
                let close =
                    async move { channel.close_with(ReplyCode::RESOURCE_ERROR, STALLED).await };
                self.runtime.spawn(close);
            }
        }
    }

    /// Closes the unused channels that a burst has left behind.
    pub(in crate::client) fn trim(&self) {
        while self.seats_taken() > ENOUGH + MAX_IDLE && self.retire(Opening::is_unused) {}
    }

    /// Returns the exchanges that a channel has published to, or `None` if they are not all known.
    pub(in crate::client) fn exchanges_of(&self, id: ChannelId) -> Option<Vec<ShortStr<'static>>> {
        let exchanges: Arc<Exchanges> = self.state.lock().publishing(id)?.exchanges.clone();
        let exchanges = exchanges.lock();
        (1..MAX_EXCHANGES)
            .contains(&exchanges.len())
            .then(|| exchanges.iter().cloned().collect())
    }

    pub(in crate::client) fn channel_closed(&self, id: ChannelId, closed: &Arc<Closed>) {
        let is_for_message = [MethodId::BASIC_PUBLISH, MethodId::TX_COMMIT]
            .map(Some)
            .contains(&closed.method)
            && Verdict::of_close(closed) != Verdict::Unavailable;
        let mut state = self.state.lock();
        let record: Option<&mut Publishing> = state.publishing(id);
        let only_publishes: bool = record.as_ref().is_some_and(|it| !it.has_consumer);
        let exchanges: Option<Arc<Exchanges>> = record.map(|it| it.exchanges.clone());
        let is_low: bool = is_low_on_disk(closed);
        if only_publishes && closed.initiator == Initiator::Server && !is_for_message && !is_low {
            state.closed = Some((
                Instant::now(),
                UsageError::ChannelClosed(closed.clone()).into(),
            ));
            self.seats.store(false, Ordering::Relaxed);
        }
        drop(state);
        if let Some(exchanges) = exchanges.filter(|_| is_low) {
            let exchange = exchanges.lock().first().cloned().unwrap_or_default();
            let reason: ShortStr<'static> = short_text(&closed.reason());
            self.low_disk.set(Some(Refusal { reason, exchange }));
        }
        self.freed.notify_waiters();
    }

    /// Returns why a publisher got no channel or lost it, if that was recent and no other one has done better since.
    pub(in crate::client) fn recent_error(&self) -> Option<Error> {
        let state = self.state.lock();
        let closed = (state.closed.iter()).filter(|_| !self.seats.load(Ordering::Relaxed));
        let mut errors = state.error.iter().chain(closed);
        let (_, error) = errors.find(|(at, _)| at.elapsed() < ERROR_REPORT_TIME)?;
        Some(error.duplicate())
    }

    /// The error for a caller whose deadline has passed while it waited for a channel.
    pub(in crate::client) fn late(&self, after: Duration) -> Error {
        let timeout = || {
            self.connection
                .timed_out(Operation::Reply(MethodId::CHANNEL_OPEN), after)
        };
        self.recent_error().unwrap_or_else(timeout)
    }

    /// Calls `find` when it is the caller's turn, and again until the connection has room.
    async fn in_turn<T>(
        &self,
        turn: &tokio::sync::Mutex<()>,
        until: Instant,
        mut find: impl FnMut() -> Result<T, UsageError>,
    ) -> Result<T, Error> {
        let is_publisher = std::ptr::eq(turn, &self.publishing_turn);
        let found = async {
            let _turn = turn.lock().await;
            loop {
                let freed = self.freed.notified();
                match find() {
                    Err(UsageError::TooManyChannels { .. }) => {}
                    found => return found,
                }
                if !self.make_room() && is_publisher {
                    self.state.lock().error = Some((Instant::now(), self.full().into()));
                }
                let _ = timeout(RETIRE_NEXT, freed).await;
            }
        };
        let found = timeout_at(until, found).await;
        Ok(found.unwrap_or_else(|_| Err(self.full()))?)
    }

    /// Publishers leave a few channels to consumers and repairs, unless they have none at all.
    fn start_for_publishing(
        &self,
    ) -> Result<(impl Future<Output = Result<Channel, Error>> + use<>, Seat), UsageError> {
        let reserve = (self.channel_max() / 8).min(32);
        let is_full = self.connection.open_channels() + reserve >= self.channel_max();
        if is_full && self.seats_taken() > 0 && self.connection.is_open() {
            return Err(self.full());
        }
        let seat = Seat {
            seats: self.seats.clone(),
            exchanges: Arc::default(),
            low_disk: self.low_disk.clone(),
        };
        Ok((self.connection.start_channel()?, seat))
    }

    fn for_publishing(&self, channel: Channel, seat: &Seat) -> Channel {
        let id: ChannelId = channel.id();
        let record = Publishing {
            id,
            exchanges: seat.exchanges.clone(),
            has_consumer: false,
        };
        self.state.lock().publishing.insert(id.number, record);
        channel.without_returns()
    }

    fn reuse(&self, options: &ConfirmOptions) -> Option<(ConfirmChannel, Seat)> {
        let take_idle = || loop {
            let (_, channel, seat) = {
                let idle = &mut self.state.lock().idle;
                idle.remove(idle.iter().position(|it| it.0 == *options)?)?
            };
            if channel.close_reason().is_none() {
                return Some((channel, seat));
            }
        };
        take_idle().or_else(|| {
            let has_retired = self.seats_taken() >= ENOUGH && self.retire(Opening::is_unused);
            has_retired.then(take_idle)?
        })
    }

    /// Closes an idle channel, or retires a shared one. Returns `false` if there is neither.
    fn make_room(&self) -> bool {
        let idle = self.state.lock().idle.pop_front();
        idle.is_some() || self.retire(Opening::is_unused) || self.retire(Opening::is_done)
    }

    /// Retires the next shared channel that fits. Returns `false` if none does.
    fn retire(&self, fits: fn(&Opening<Lease>) -> bool) -> bool {
        let retired = {
            let mut state = self.state.lock();
            let last = &state.last_retired;
            let later = state.shared.range(last.clone()..).filter(|it| it.0 != last);
            let mut exchanges = later.chain(state.shared.range(..=last.clone()));
            let found = exchanges.find(|(_, channels)| channels.iter().any(|it| fits(&it.1)));
            found.map(|it| it.0.clone()).and_then(|exchange| {
                state.last_retired = exchange.clone();
                state.take(&exchange, fits)
            })
        };
        retired.is_some()
    }

    fn seats_taken(&self) -> usize {
        Arc::strong_count(&self.seats) - 1
    }

    fn full(&self) -> UsageError {
        let max = self.channel_max;
        UsageError::TooManyChannels { max }
    }

    /// Records for `Health` whether a publisher got its channel. A blocked or lost connection has its own report.
    fn noted<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        let error = result.as_ref().err();
        let error =
            error.filter(|_| self.connection.is_open() && self.connection.blocked().is_none());
        self.state.lock().error = error.map(|error| (Instant::now(), error.duplicate()));
        result
    }
}

impl State {
    fn slot_for_gets(&mut self, queue: &ShortStr<'static>) -> Arc<Slot<Channel>> {
        self.getting
            .get(queue)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                let slot: Arc<Slot<Channel>> = Arc::default();
                self.getting.retain(|_, slot| slot.strong_count() > 0);
                self.getting.insert(queue.clone(), Arc::downgrade(&slot));
                slot
            })
    }

    /// Returns `None` unless the channel is one for publishing.
    fn publishing(&mut self, id: ChannelId) -> Option<&mut Publishing> {
        (self.publishing.get_mut(&id.number)).filter(|it| it.id == id)
    }

    fn take(
        &mut self,
        exchange: &ShortStr<'static>,
        fits: impl Fn(&Opening<Lease>) -> bool,
    ) -> Option<Opening<Lease>> {
        let channels = self.shared.get_mut(exchange)?;
        let (_, taken) = channels.remove(channels.iter().position(|it| fits(&it.1))?);
        if channels.is_empty() {
            self.shared.remove(exchange);
        }
        Some(taken)
    }
}

impl Lease {
    fn is_usable(&self) -> bool {
        !self.is_discarded.load(Ordering::Relaxed) && self.channel.close_reason().is_none()
    }
}

impl Opened<Lease> {
    /// Keeps later publishes to `exchange` from using the channel. It closes when its last user is done.
    pub(in crate::client) fn discard(&self, exchange: &ShortStr<'static>) {
        self.is_discarded.store(true, Ordering::Relaxed);
        if let Some(pool) = self.pool.upgrade() {
            let shared = pool.state.lock().take(exchange, |it| self.is_of(it));
            drop(shared);
        }
    }

    pub(in crate::client) fn is_blocked(&self) -> bool {
        (self.pool.upgrade()).is_some_and(|pool| pool.blocked().is_some())
    }
}

impl Deref for Lease {
    type Target = ConfirmChannel;

    #[inline]
    fn deref(&self) -> &ConfirmChannel {
        &self.channel
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // Otherwise the channel closes, which is what a waiting consumer needs.
        if let Some(pool) = self.pool.upgrade()
            && self.is_usable()
            && self.channel.status().in_flight == 0
            && pool.urgent_turn.try_lock().is_ok()
        {
            let idle = (
                self.options.clone(),
                self.channel.clone(),
                self.seat.clone(),
            );
            let surplus = {
                let all = &mut pool.state.lock().idle;
                all.push_back(idle);
                (all.len() > MAX_IDLE).then(|| all.pop_front())
            };
            drop(surplus);
            pool.freed.notify_waiters();
        }
    }
}
