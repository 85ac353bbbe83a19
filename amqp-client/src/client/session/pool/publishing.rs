//! The channels for publishing: how many there are, which exchanges each has used, and what
//! `Health` reports about them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{MethodId, ShortStr};
use tokio::time::Instant;

use super::{Pool, Purpose};
use crate::api::{Channel, ConfirmChannel, OpeningChannel, TxChannel};
use crate::client::broker_errors::{ErrorClass, is_low_on_disk};
use crate::client::session::low_disk::{LowDisk, Refusal};
use crate::counts::Counts;
use crate::error::{Closed, Error, Initiator, Operation, UsageError, short_text};
use crate::mutex::Mutex;
use crate::proto::ChannelId;

/// The number of exchanges that a channel remembers.
const MAX_EXCHANGES: usize = 256;

/// How long `Health` reports a fault whose end the broker does not announce, such as a lost
/// channel. Only more work could show that it is over, and a service that is not ready may get
/// none.
pub(in crate::client) const FAULT_REPORT_TIME: Duration = Duration::from_secs(10);

/// A channel for publishing. `C` is its handle, whose type tells the mode.
#[derive(Clone)]
pub(in crate::client) struct PublishChannel<C> {
    channel: C,
    /// When the channel was ready for its first message.
    opened_at: Instant,
    /// How long the broker has taken to open the channel. Can be zero if the channel was idle.
    round_trip: Duration,
    /// The pool counts its channels for publishing by these references.
    registry: Arc<Registry>,
    exchanges: Arc<Exchanges>,
    pub(in crate::client) low_disk: Arc<LowDisk>,
}

/// The first [`MAX_EXCHANGES`] exchanges that a channel has published to.
type Exchanges = Mutex<BTreeSet<ShortStr<'static>>>;

#[derive(Default)]
pub(super) struct Registry {
    /// The last channel for publishing that had each number.
    records: Mutex<BTreeMap<u16, Record>>,
    /// Why a publisher got no channel. The next one that gets a channel clears this.
    open_error: Mutex<Option<(Instant, Error)>>,
    /// Why the broker has closed a channel, unless a message was the cause. The next confirm or
    /// commit clears this, because a channel that merely opens does not show that publishing works.
    close_error: Mutex<Option<(Instant, Error)>>,
}

#[derive(Clone)]
struct Record {
    id: ChannelId,
    exchanges: Arc<Exchanges>,
    /// If so, its subscription reports why the channel has closed.
    has_consumer: bool,
}

impl<C> PublishChannel<C> {
    /// Notes that the channel is about to publish to this exchange.
    pub(in crate::client) fn note_exchange(&self, exchange: &ShortStr<'static>) {
        let mut exchanges = self.exchanges.lock();
        if !exchanges.contains(exchange) && exchanges.len() < MAX_EXCHANGES {
            exchanges.insert(exchange.clone());
        }
    }

    pub(in crate::client) fn age(&self) -> Duration {
        self.opened_at.elapsed()
    }

    /// Notes a confirm or a commit.
    pub(in crate::client) fn note_success(&self) {
        *self.registry.close_error.lock() = None;
    }
}

impl PublishChannel<TxChannel> {
    /// Returns a second handle, for a consumer on the same channel.
    pub(in crate::client) fn share_with_consumer(&self) -> Channel {
        let number: u16 = self.id().number;
        if let Some(record) = self.registry.records.lock().get_mut(&number) {
            record.has_consumer = true;
        }
        self.share()
    }
}

impl PublishChannel<ConfirmChannel> {
    /// The time since its first confirm could have arrived.
    pub(in crate::client) fn time_to_confirm(&self) -> Duration {
        self.age().saturating_sub(self.round_trip)
    }

    /// Whether a publish has timed out, and its confirm has not come since.
    pub(in crate::client) fn has_overdue_confirm(&self) -> bool {
        let counts: Counts = self.status().counts;
        counts.unknown > counts.late
    }
}

impl<C> Deref for PublishChannel<C> {
    type Target = C;

    #[inline]
    fn deref(&self) -> &C {
        &self.channel
    }
}

impl<C> DerefMut for PublishChannel<C> {
    fn deref_mut(&mut self) -> &mut C {
        &mut self.channel
    }
}

impl Pool {
    /// Opens a channel for publishing that the caller keeps. `finish` selects its mode.
    pub(in crate::client) async fn publishing_channel<M, F>(
        &self,
        finish: impl Fn(OpeningChannel) -> F + Copy,
    ) -> Result<PublishChannel<Channel<M>>, Error>
    where
        F: Future<Output = Result<Channel<M>, Error>>,
    {
        let start = || self.start_for_publishing(finish);
        let opened = async { self.in_turn(Purpose::Publishing, start).await?.await }.await;
        self.note_opening(opened.as_ref().err());
        opened
    }

    /// Returns the exchanges that a channel has published to, or `None` if they are not all known.
    pub(in crate::client) fn exchanges_of(&self, id: ChannelId) -> Option<Vec<ShortStr<'static>>> {
        let record: Record = self.record(id)?;
        let exchanges = record.exchanges.lock();
        let is_complete: bool = (1..MAX_EXCHANGES).contains(&exchanges.len());
        is_complete.then(|| exchanges.iter().cloned().collect())
    }

    pub(in crate::client) fn channel_closed(&self, id: ChannelId, closed: &Arc<Closed>) {
        match self.record(id) {
            Some(record) if is_low_on_disk(closed) => {
                let first: Option<ShortStr<'static>> = record.exchanges.lock().first().cloned();
                self.low_disk.set(Some(Refusal {
                    reason: short_text(&closed.explanation()),
                    exchange: first.unwrap_or_default(),
                }));
            }
            Some(record) if !record.has_consumer && is_fault_of_broker(closed) => {
                let error: Error = UsageError::ChannelClosed(closed.clone()).into();
                *self.publishing.close_error.lock() = Some((Instant::now(), error));
            }
            Some(_) | None => {}
        }
        self.waiters().freed.notify_waiters();
    }

    /// Returns why a publisher got no channel or lost it, if that was recent and no other one has
    /// done better since.
    pub(in crate::client) fn recent_error(&self) -> Option<Error> {
        let if_recent = |noted: &Mutex<Option<(Instant, Error)>>| match &*noted.lock() {
            Some((at, error)) if at.elapsed() < FAULT_REPORT_TIME => Some(error.duplicate()),
            Some(_) | None => None,
        };
        if_recent(&self.publishing.open_error).or_else(|| if_recent(&self.publishing.close_error))
    }

    /// The error for a caller whose deadline has passed while it waited for a channel.
    pub(in crate::client) fn timeout_error(&self, after: Duration) -> Error {
        let operation = Operation::Reply(MethodId::CHANNEL_OPEN);
        self.recent_error()
            .unwrap_or_else(|| self.connection.timed_out(operation, after))
    }

    /// Sends channel.open, and returns the future of the channel. Publishers leave a few channels
    /// to consumers and repairs, unless they have none at all.
    pub(super) fn start_for_publishing<M, F, S>(
        &self,
        finish: S,
    ) -> Result<
        impl Future<Output = Result<PublishChannel<Channel<M>>, Error>> + use<M, F, S>,
        UsageError,
    >
    where
        S: FnOnce(OpeningChannel) -> F,
        F: Future<Output = Result<Channel<M>, Error>>,
    {
        let numbers: usize = self.channel_max.into();
        let reserve: usize = (numbers / 8).min(32);
        let is_full: bool =
            self.connection.open_channels() + reserve >= numbers || self.budget.waiters.has_other();
        if is_full && self.publishing_channels() > 0 && self.connection.is_open() {
            return Err(self.too_many_channels());
        }
        let opening = self.start_channel()?;
        let (registry, low_disk) = (self.publishing.clone(), self.low_disk.clone());
        let asked_at: Instant = Instant::now();
        Ok(async move {
            let channel = finish(opening).await?.without_returns();
            let exchanges: Arc<Exchanges> = Arc::default();
            let record = Record {
                id: channel.id(),
                exchanges: exchanges.clone(),
                has_consumer: false,
            };
            registry.records.lock().insert(record.id.number, record);
            Ok(PublishChannel {
                channel,
                opened_at: Instant::now(),
                round_trip: asked_at.elapsed(),
                registry,
                exchanges,
                low_disk,
            })
        })
    }

    /// Includes those that are opening, and those that are idle.
    pub(super) fn publishing_channels(&self) -> usize {
        Arc::strong_count(&self.publishing) - 1
    }

    /// Records for `Health` whether a publisher got its channel. A blocked or lost connection has
    /// its own report.
    pub(super) fn note_opening(&self, error: Option<&Error>) {
        let error: Option<(Instant, Error)> = error
            .filter(|_| self.connection.is_open() && self.connection.blocked().is_none())
            .map(|error| (Instant::now(), error.duplicate()));
        *self.publishing.open_error.lock() = error;
    }

    /// Returns `None` unless the channel is one for publishing.
    fn record(&self, id: ChannelId) -> Option<Record> {
        let record: Record = self.publishing.records.lock().get(&id.number)?.clone();
        (record.id == id).then_some(record)
    }
}

/// Whether the broker has closed a channel although nothing was wrong with its messages.
fn is_fault_of_broker(closed: &Closed) -> bool {
    let is_for_message: bool = matches!(
        closed.method,
        Some(MethodId::BASIC_PUBLISH | MethodId::TX_COMMIT)
    ) && ErrorClass::of_close(closed) != ErrorClass::Unavailable;
    closed.initiator == Initiator::Server && !is_for_message
}
