//! Channels and their modes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{confirm, tx};

use super::confirm::Confirm;
use super::reported::Reported;
use crate::config::{ConfirmOptions, DEFAULT_WAIT};
use crate::driver::{ChannelCore, PublishSpan, View};
use crate::error::Error;
use crate::proto::PublishSeq;

/// A channel. Its mode `M` determines what happens to publishes:
///
/// | type | opened by | publishes |
/// |---|---|---|
/// | `Channel` | [`Connection::open_channel`](super::Connection::open_channel) | are sent without an outcome |
/// | [`ConfirmChannel`] | [`confirm_select`](Channel::confirm_select) | each have an [`Outcome`](crate::Outcome) |
/// | [`TxChannel`] | [`tx_select`](Channel::tx_select) | take effect with a [`commit`](TxChannel::commit) |
///
/// All other calls are the same in every mode.
///
/// # Calls to the broker
/// The channel sends its synchronous methods one at a time. Each call completes or fails within the RPC deadline, by
/// default 30 seconds. If the broker refuses a method, it closes the channel. The error contains the broker's reply
/// code and text (see [`Error::closed`]).
///
/// Calls and publishes reach the broker in the order in which their futures are first polled, so
/// `join!(declare, bind, publish)` works. Only a publish that has to [wait](Self::publish)
/// loses its place.
///
/// The client returns a [`UsageError`](crate::error::UsageError) for requests that the protocol forbids: names
/// longer than 255 bytes, reserved names, methods that do not fit in a frame, and changes to the default exchange. A
/// broker may accept some of them, as RabbitMQ does a declaration of `amq.rabbitmq.reply-to`. The lower layers,
/// [`proto`](crate::proto) and the codec, do not have these checks.
///
/// This API omits the features that make RabbitMQ close the connection (540): `immediate` of basic.publish,
/// `prefetch_size` of basic.qos, basic.recover without requeue, and channel.flow from the client. The client obeys a
/// channel.flow from the broker.
///
/// [`no_wait`](Self::no_wait) sends methods with the no-wait flag, so that the broker does not reply.
///
/// # Cancel safety
/// Dropping the future of a commit, a rollback or a change of mode closes the channel. After any other call the channel
/// stays usable, and the reply is ignored. If the call started a consumer, the
/// client cancels the consumer. If the call fetched a message, the client requeues the message. A declare, bind or
/// delete that was already sent still takes effect.
///
/// # Closing
/// Dropping the last handle closes the channel in the background, once every publish in confirm mode has an outcome.
/// Consumers, deliveries and [`Confirm`] futures count as handles.
pub struct Channel<M = Plain> {
    pub(super) core: Arc<ChannelCore>,
    pub(super) mode: M,
}

/// A channel on which every publish has an [`Outcome`](crate::Outcome). Clones are handles to the same channel, for use
/// by several tasks.
pub type ConfirmChannel = Channel<Confirms>;

/// A channel whose publishes and acks take effect with a [`commit`](TxChannel::commit).
pub type TxChannel = Channel<Tx>;

/// The mode of a new channel: publishes are neither confirmed nor part of a transaction. See [`Channel`].
#[derive(Debug)]
pub struct Plain(());

/// Confirm mode. See [`ConfirmChannel`].
#[derive(Debug)]
pub struct Confirms {
    /// The longest time that a publish waits to be sent.
    wait: Duration,
    /// The outcome counts that [`wait_for_confirms`](Channel::wait_for_confirms) has already returned.
    pub(super) reported: Reported,
}

/// The clone's `wait_for_confirms` skips the outcomes that the original has already reported.
impl Clone for Confirms {
    fn clone(&self) -> Self {
        Confirms {
            wait: self.wait,
            reported: self.reported.for_clone(),
        }
    }
}

/// Transaction mode. See [`TxChannel`].
#[derive(Debug)]
pub struct Tx(());

/// The mode of a channel: [`Plain`], [`Confirms`] or [`Tx`].
pub trait Mode: sealed::Mode {
    /// The value that a publish returns once the message is in the outgoing buffer.
    type Sent;
}

impl Mode for Plain {
    type Sent = ();
}

impl Mode for Confirms {
    type Sent = Confirm;
}

impl Mode for Tx {
    type Sent = ();
}

#[expect(
    private_interfaces,
    reason = "the trait cannot be named outside of this crate"
)]
pub(super) mod sealed {
    use super::*;

    pub trait Mode {
        /// The longest time that a publish waits to be sent.
        fn wait(&self) -> Duration {
            DEFAULT_WAIT
        }

        /// Called before each attempt to publish through this handle.
        fn note_publish(&self) {}

        fn sent(
            core: &Arc<ChannelCore>,
            published: Option<PublishSeq>,
            span: PublishSpan,
        ) -> Self::Sent
        where
            Self: super::Mode;
    }

    impl Mode for Plain {
        fn sent(_: &Arc<ChannelCore>, _: Option<PublishSeq>, _: PublishSpan) {}
    }

    impl Mode for Tx {
        fn sent(_: &Arc<ChannelCore>, _: Option<PublishSeq>, _: PublishSpan) {}
    }

    impl Mode for Confirms {
        fn wait(&self) -> Duration {
            self.wait
        }

        #[inline]
        fn note_publish(&self) {
            self.reported.note_publish();
        }

        #[inline]
        fn sent(
            core: &Arc<ChannelCore>,
            published: Option<PublishSeq>,
            span: PublishSpan,
        ) -> Confirm {
            // `published` is always `Some`, because every publish in confirm mode has a sequence number.
            Confirm::new(core, published.unwrap_or(PublishSeq(0)), span)
        }
    }
}

impl Channel {
    pub(super) fn new(core: Arc<ChannelCore>) -> Self {
        Channel {
            core,
            mode: Plain(()),
        }
    }

    /// Puts the channel in confirm mode (confirm.select), so that every publish has an outcome.
    /// [`ConfirmOptions::timeout`] is set to the connection's
    /// [`confirm_deadline`](crate::ConnectOptions::confirm_deadline). The other options are the defaults of
    /// [`ConfirmOptions`].
    ///
    /// # Errors
    /// The channel or connection ended, or there was no reply within the RPC deadline. The channel is closed after any
    /// of these errors.
    ///
    /// # Cancel safety
    /// Dropping the future closes the channel.
    pub async fn confirm_select(self) -> Result<ConfirmChannel, Error> {
        let timeout = self.core.deadlines().confirm;
        self.confirm_select_with(ConfirmOptions::default().timeout(timeout))
            .await
    }

    /// Like [`confirm_select`](Self::confirm_select), but with the given options.
    ///
    /// # Errors
    /// Like [`confirm_select`](Self::confirm_select).
    ///
    /// # Cancel safety
    /// Like [`confirm_select`](Self::confirm_select).
    pub async fn confirm_select_with(
        self,
        options: ConfirmOptions,
    ) -> Result<ConfirmChannel, Error> {
        let (wait, timeout) = (options.wait, options.timeout);
        // Even if it is the default, this timeout replaces the connection's.
        let options: ConfirmOptions = options.timeout(timeout);
        let select = |view: &mut View<'_>, request| view.select_confirms(request, options);
        let call = self.core.send(select)?;
        call.reply::<confirm::Select>().await?;
        Ok(self.into_confirms(wait))
    }

    /// Like [`confirm_select_with`](Self::confirm_select_with) on a channel without a mode, but
    /// does not wait for the reply.
    pub(super) fn confirm_select_ahead(
        self,
        options: ConfirmOptions,
    ) -> Result<ConfirmChannel, Error> {
        let wait = options.wait;
        self.core.with(|view| view.select_confirms_ahead(options))?;
        Ok(self.into_confirms(wait))
    }

    fn into_confirms(self, wait: Duration) -> ConfirmChannel {
        Channel {
            core: self.core,
            mode: Confirms {
                wait,
                reported: Reported::default(),
            },
        }
    }

    /// Puts the channel in transaction mode (tx.select).
    ///
    /// # Errors
    /// Like [`confirm_select`](Self::confirm_select).
    ///
    /// # Cancel safety
    /// Like [`confirm_select`](Self::confirm_select).
    pub async fn tx_select(self) -> Result<TxChannel, Error> {
        self.start_tx_select().await
    }

    /// Sends tx.select. The future waits for the reply.
    pub(super) fn start_tx_select(self) -> impl Future<Output = Result<TxChannel, Error>> {
        let select = |view: &mut View<'_>, request| view.select_tx(request);
        let call = self.core.send(select);
        async move {
            call?.reply::<tx::Select>().await?;
            Ok(Channel {
                core: self.core,
                mode: Tx(()),
            })
        }
    }
}

/// Only channels in confirm mode can be cloned. A clone of a plain channel could still publish after confirm.select,
/// but would have no way to return the outcomes of those publishes.
impl Clone for ConfirmChannel {
    fn clone(&self) -> Self {
        Channel {
            core: self.core.clone(),
            mode: self.mode.clone(),
        }
    }
}

impl<M> Channel<M> {
    /// Returns another handle, for callers that do not publish with it.
    pub(crate) fn share(&self) -> Channel {
        Channel::new(self.core.clone())
    }
}

impl<M> fmt::Debug for Channel<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Channel")
            .field(&self.core.id().number)
            .finish()
    }
}
