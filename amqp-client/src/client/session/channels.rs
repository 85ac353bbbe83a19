//! The channels that a client's publishers use. Publishers with the same options share one channel per exchange. The
//! first publish to an exchange opens that channel.

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ShortStr;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::api::{ConfirmChannel, Connection};
use crate::client::publish::failure::NotSentReason;
use crate::config::ConfirmOptions;
use crate::error::Error;

/// The shared channels, one for each combination of exchange and options. When the broker closes a channel because of a
/// publish, publishes to other exchanges are therefore not affected.
pub(in crate::client) struct Channels {
    open: Mutex<Vec<SharedChannel>>,
    /// A lock that is held while a shared channel is being opened. Without the lock, concurrent publishes could open
    /// several channels for the same exchange.
    opening: Arc<tokio::sync::Mutex<()>>,
    /// Limits the concurrent retries on dedicated channels. If the broker closes a shared channel and it is unknown
    /// which publish was the cause, each unconfirmed publish is retried on a dedicated channel.
    pub(in crate::client) dedicated: Semaphore,
    /// The time and the error of the last attempt to open a channel, if it failed.
    open_error: Mutex<Option<(Instant, Arc<Error>)>>,
}

struct SharedChannel {
    exchange: ShortStr<'static>,
    options: ConfirmOptions,
    channel: Arc<ConfirmChannel>,
}

/// The maximum number of shared channels. Opening one more evicts the oldest channel, which closes after its publishes
/// are settled.
const MAX_SHARED: usize = 64;

/// The maximum number of publishes that use a dedicated channel at the same time.
const MAX_DEDICATED: usize = 16;

/// How long `Health` reports a failure to open a channel. This time is longer than the delay between the attempts of a
/// publish, so that the client does not appear ready between two failures.
const ERROR_REPORT_TIME: Duration = Duration::from_secs(10);

impl Channels {
    pub(in crate::client) fn new() -> Self {
        Channels {
            open: Mutex::default(),
            opening: Arc::default(),
            dedicated: Semaphore::new(MAX_DEDICATED),
            open_error: Mutex::default(),
        }
    }

    /// Returns the shared channel for this exchange, without checking whether the channel is still open.
    #[inline]
    pub(in crate::client) fn get(
        &self,
        exchange: &ShortStr<'_>,
        options: &ConfirmOptions,
    ) -> Option<Arc<ConfirmChannel>> {
        let open = self.open.lock();
        let is_match =
            |open: &&SharedChannel| open.exchange == *exchange && open.options == *options;
        open.iter().find(is_match).map(|open| open.channel.clone())
    }

    /// Returns the shared channel for this exchange. Opens the channel on `connection` if necessary.
    pub(in crate::client) async fn get_or_open(
        self: &Arc<Self>,
        connection: &Connection,
        exchange: &ShortStr<'static>,
        options: &ConfirmOptions,
    ) -> Result<Arc<ConfirmChannel>, NotSentReason> {
        if let Some(channel) = self.get_open(exchange, options) {
            return Ok(channel);
        }
        let opening = self.opening.clone().lock_owned().await;
        if let Some(channel) = self.get_open(exchange, options) {
            return Ok(channel);
        }
        let (channels, connection) = (self.clone(), connection.clone());
        let (exchange, options) = (exchange.clone(), options.clone());
        // A separate task finishes opening the channel even if this caller times out. The next caller can then use the
        // channel.
        let opened = tokio::spawn(async move {
            let _opening = opening;
            let channel = Arc::new(channels.open(&connection, &options).await?);
            channels.add(exchange, options, channel.clone());
            Ok(channel)
        });
        // Joining the task fails only if the runtime shuts down.
        opened.await.unwrap_or(Err(NotSentReason::Disconnected))
    }

    fn add(
        &self,
        exchange: ShortStr<'static>,
        options: ConfirmOptions,
        channel: Arc<ConfirmChannel>,
    ) {
        let oldest = {
            let mut open = self.open.lock();
            open.push(SharedChannel {
                exchange,
                options,
                channel,
            });
            (open.len() > MAX_SHARED).then(|| open.remove(0))
        };
        drop(oldest);
    }

    /// Returns the shared channel for this exchange. If the channel has ended, removes it and returns `None`.
    fn get_open(
        &self,
        exchange: &ShortStr<'_>,
        options: &ConfirmOptions,
    ) -> Option<Arc<ConfirmChannel>> {
        let channel = self.get(exchange, options)?;
        let is_open = channel.close_reason().is_none();
        if !is_open {
            self.remove(&channel);
        }
        is_open.then_some(channel)
    }

    /// Removes a shared channel, so that later publishes do not use it.
    pub(in crate::client) fn remove(&self, channel: &Arc<ConfirmChannel>) {
        let removed = {
            let mut open = self.open.lock();
            let index = open
                .iter()
                .position(|open| Arc::ptr_eq(&open.channel, channel));
            index.map(|index| open.remove(index))
        };
        drop(removed);
    }

    /// Opens a channel in confirm mode. Does not add it to the shared channels.
    pub(in crate::client) async fn open(
        &self,
        connection: &Connection,
        options: &ConfirmOptions,
    ) -> Result<ConfirmChannel, NotSentReason> {
        let opened = async {
            let channel = connection.open_channel().await?;
            channel.confirm_select_with(options.clone()).await
        };
        let opened = opened.await;
        let opened = opened.map_err(|error| NotSentReason::no_channel(connection, error));
        let open_error = match &opened {
            Err(NotSentReason::NoChannel(error)) => Some((Instant::now(), error.clone())),
            Ok(_) | Err(_) => None,
        };
        let previous_error = std::mem::replace(&mut *self.open_error.lock(), open_error);
        drop(previous_error);
        opened
    }

    /// Returns the error of the last attempt to open a channel, if that attempt failed within `ERROR_REPORT_TIME`.
    pub(in crate::client) fn recent_open_error(&self) -> Option<Arc<Error>> {
        let open_error = self.open_error.lock().clone();
        open_error.and_then(|(at, error)| (at.elapsed() < ERROR_REPORT_TIME).then_some(error))
    }
}
