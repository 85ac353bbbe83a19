//! The channels of the publishers of a client. Publishers with the same options share one channel per exchange. The
//! first publish to an exchange opens that channel.

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ShortStr;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::failure::NotSentReason;
use crate::api::{ConfirmChannel, Connection};
use crate::config::ConfirmOptions;
use crate::error::Error;

/// The open channels by exchange and options. A refused publish closes its channel, but does not affect publishes to
/// other exchanges.
pub(super) struct Channels {
    open: Mutex<Vec<Open>>,
    /// Held while a channel is opened, so that only one is opened for an exchange.
    opening: Arc<tokio::sync::Mutex<()>>,
    /// Limits the concurrent retries on dedicated channels. If the broker closes a shared channel and it is unknown
    /// which publish was the cause, each unconfirmed publish is retried on a dedicated channel.
    pub(super) dedicated: Semaphore,
    /// The time and the error of the last attempt to open a channel, if it failed.
    refused: Mutex<Option<(Instant, Arc<Error>)>>,
}

struct Open {
    exchange: ShortStr<'static>,
    options: ConfirmOptions,
    channel: Arc<ConfirmChannel>,
}

/// The maximum number of shared channels. Opening one more evicts the oldest channel, which closes after its publishes
/// are settled.
const MAX: usize = 64;

/// The largest number of publishes that have a channel of their own at the same time.
const MAX_DEDICATED: usize = 16;

/// How long `Health` reports a failure to open a channel. Longer than the delay between the attempts of a publish, so
/// that the client does not appear ready between two failures.
const RECENT: Duration = Duration::from_secs(10);

impl Channels {
    pub(super) fn new() -> Self {
        Channels {
            open: Mutex::default(),
            opening: Arc::default(),
            dedicated: Semaphore::new(MAX_DEDICATED),
            refused: Mutex::default(),
        }
    }

    /// The channel for this exchange. It may have ended meanwhile.
    #[inline]
    pub(super) fn get(
        &self,
        exchange: &ShortStr<'_>,
        options: &ConfirmOptions,
    ) -> Option<Arc<ConfirmChannel>> {
        let open = self.open.lock();
        let is_it = |open: &&Open| open.exchange == *exchange && open.options == *options;
        open.iter().find(is_it).map(|open| open.channel.clone())
    }

    /// The channel for this exchange. Opens it on this connection if necessary.
    pub(super) async fn get_or_open(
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
        // The task fails only if the runtime ends.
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
            open.push(Open {
                exchange,
                options,
                channel,
            });
            (open.len() > MAX).then(|| open.remove(0))
        };
        drop(oldest);
    }

    /// The channel for this exchange. If the channel has ended, removes it and returns `None`.
    fn get_open(
        &self,
        exchange: &ShortStr<'_>,
        options: &ConfirmOptions,
    ) -> Option<Arc<ConfirmChannel>> {
        let channel = self.get(exchange, options)?;
        let is_open = channel.close_reason().is_none();
        if !is_open {
            self.give_up(&channel);
        }
        is_open.then_some(channel)
    }

    /// Removes a channel, so that it is not used any more.
    pub(super) fn give_up(&self, channel: &Arc<ConfirmChannel>) {
        let given_up = {
            let mut open = self.open.lock();
            let place = open
                .iter()
                .position(|open| Arc::ptr_eq(&open.channel, channel));
            place.map(|place| open.remove(place))
        };
        drop(given_up);
    }

    /// Opens a channel in confirm mode. Does not add it to the shared channels.
    pub(super) async fn open(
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
        let refused = match &opened {
            Err(NotSentReason::NoChannel(error)) => Some((Instant::now(), error.clone())),
            Ok(_) | Err(_) => None,
        };
        let before = std::mem::replace(&mut *self.refused.lock(), refused);
        drop(before);
        opened
    }

    /// The error of the last attempt to open a channel, if it failed a short time ago.
    pub(super) fn refused(&self) -> Option<Arc<Error>> {
        let refused = self.refused.lock().clone();
        refused.and_then(|(at, error)| (at.elapsed() < RECENT).then_some(error))
    }
}
