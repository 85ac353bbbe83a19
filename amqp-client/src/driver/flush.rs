//! Waits until the broker has read what the program has sent.
//!
//! It is not enough that the socket has taken the bytes. A process that exits with unread input
//! resets the connection, and that discards what is still on its way.

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::MethodId;
use tokio::time::{Instant, sleep_until, timeout};

use super::call::Call;
use super::discards::Discards;
use super::state::{Shared, State};
use crate::error::{Error, RequestError, UsageError};
use crate::proto::ChannelId;

/// A close can wait long for confirms, and meanwhile another channel can free its number.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

impl Shared {
    pub(crate) fn report_discards_to(&self, discards: Discards) {
        self.with(|state| state.discards = discards);
    }

    pub(crate) async fn flush(self: &Arc<Self>) -> Result<(), Error> {
        let discards: Discards = self.read(|state| state.discards.clone());
        discards.report_after(self.flush_channels()).await
    }

    /// Makes a round trip on each channel that needs one, all at the same time.
    pub(crate) async fn flush_channels(self: &Arc<Self>) -> Result<(), Error> {
        let mut channels: Vec<ChannelId> = self.read(|state| state.conn.channels_to_flush())?;
        let mut flushed: Vec<ChannelId> = Vec::new();
        // If a close ends the round trip of a channel, the second pass waits for its close-ok.
        for _ in 0..2 {
            let mut calls: Vec<(ChannelId, Call)> = Vec::new();
            for channel in channels.drain(..) {
                match self.start_flush(channel) {
                    Ok(call) => calls.push((channel, call)),
                    Err(UsageError::NoChannel) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            for (channel, call) in calls {
                match call.answer(MethodId::CHANNEL_FLOW).await {
                    Ok(_) => flushed.push(channel),
                    Err(RequestError::ChannelClosed { .. }) => channels.push(channel),
                    Err(error) => return Err(error.into()),
                }
            }
        }
        self.pause_after_flush(&flushed).await;
        Ok(())
    }

    /// Gives the queues time for the settlements that the broker's channels may hold back.
    pub(crate) async fn pause_after_flush(&self, channels: &[ChannelId]) {
        let now: std::time::Instant = Instant::now().into_std();
        let end_of_pause = |channel: &ChannelId| {
            self.with(|state| state.conn.channel(*channel).ok()?.pause_after_flush(now))
        };
        if let Some(end) = channels.iter().filter_map(end_of_pause).max() {
            sleep_until(end.into()).await;
        }
    }

    /// Waits for a channel that is closing, until its number may be free or it is time to look for
    /// another. Returns `false` if there is none.
    pub(crate) async fn wait_for_closing_channel(self: &Arc<Self>) -> bool {
        let Some(channel) = self.read(|state| state.conn.closing_channel()) else {
            return false;
        };
        if let Ok(call) = self.start_flush(channel) {
            let _ = timeout(LOOK_AGAIN, call.answer(MethodId::CHANNEL_CLOSE)).await;
        }
        true
    }

    pub(crate) fn may_lose_frames(&self) -> bool {
        self.read(|state| state.conn.may_lose_frames())
    }

    /// Whether an open channel could send a request at once.
    pub(crate) fn has_channel_at_rest(&self) -> bool {
        self.read(|state| state.conn.channels_to_ask().any(|(_, is_busy)| !is_busy))
    }

    /// Makes a round trip on an open channel, if possible on one at rest. Does nothing if there is
    /// no open channel.
    pub(crate) async fn round_trip(self: &Arc<Self>) -> Result<(), Error> {
        let choose = |state: &State| {
            state
                .conn
                .channels_to_ask()
                .min_by_key(|(_, is_busy)| *is_busy)
        };
        if let Some((channel, _)) = self.read(choose) {
            self.start_flush(channel)?
                .answer(MethodId::CHANNEL_FLOW)
                .await?;
        }
        Ok(())
    }

    fn start_flush(self: &Arc<Self>, channel: ChannelId) -> Result<Call, UsageError> {
        let flush = |state: &mut State, request| {
            state.conn.channel(channel)?.flush(request);
            Ok(())
        };
        let (request, ()) = self.with(|state| state.request(flush))?;
        Ok(Call::new(self.clone(), request, channel))
    }
}
