//! A channel between channel.open and its reply.
//!
//! On RabbitMQ, a declaration or tx.select follows channel.open at once, and a publish follows
//! confirm.select. Other requests wait for open-ok. On a silent link, each attempt would otherwise
//! leave a request that takes effect long after its timeout.

use amqp_codec::MethodId;

use super::{Channel, ConfirmChannel, TxChannel};
use crate::config::ConfirmOptions;
use crate::driver::Call;
use crate::error::Error;

/// Dropping this before open-ok closes the channel.
pub(crate) struct OpeningChannel {
    /// `None` once the channel is open.
    call: Option<Call>,
    channel: Channel,
}

impl OpeningChannel {
    pub(super) fn new(channel: Channel, call: Call) -> Self {
        let call = Some(call);
        OpeningChannel { call, channel }
    }

    /// Stands for a channel that is open already.
    pub(crate) fn of_open(channel: Channel) -> Self {
        let call = None;
        OpeningChannel { call, channel }
    }

    /// Returns a handle whose first request need not wait for open-ok, if the broker allows that.
    /// The broker may then handle the request long after a timeout, so it must be harmless.
    pub(crate) async fn use_early(&mut self) -> Result<Channel, Error> {
        let is_early = self.channel.core.with(|view| Ok(view.use_early()));
        if !matches!(is_early, Ok(true)) {
            self.wait().await?;
        }
        Ok(self.channel.share())
    }

    pub(crate) async fn opened_for_tx(mut self) -> Result<TxChannel, Error> {
        let selecting = self.use_early().await?.start_tx_select();
        self.wait().await?;
        selecting.await
    }

    pub(crate) async fn opened_for_confirms(
        self,
        options: ConfirmOptions,
    ) -> Result<ConfirmChannel, Error> {
        let channel = self.opened().await?;
        match channel.core.broker().reads_ahead {
            true => channel.confirm_select_ahead(options),
            false => channel.confirm_select_with(options).await,
        }
    }

    pub(crate) async fn opened(mut self) -> Result<Channel, Error> {
        self.wait().await?;
        Ok(self.channel)
    }

    async fn wait(&mut self) -> Result<(), Error> {
        if let Some(call) = self.call.take() {
            call.answer(MethodId::CHANNEL_OPEN).await?;
        }
        Ok(())
    }
}
