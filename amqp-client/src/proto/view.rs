//! The operations on one channel.

use std::sync::Arc;

use amqp_codec::connection::TuneOk;
use amqp_codec::content::Property;
use amqp_codec::frame::{FRAME_MIN_SIZE, FRAME_OVERHEAD, method_frame_len};
use amqp_codec::{EncodeError, MethodFields, ReplyCode, ShortStr, basic, tx};

use super::channel::{Channel, Mode, Select, Shared};
use super::delivery::{Delivery, DeliveryTag, Settle};
use super::ids::{ChannelId, ConsumerId, PublishSeq, RequestId};
use super::publication::RETURN_HEADER_LEN;
use super::publishes::{ConfirmStatus, PublishData, RoomNeeded};
use crate::config::ConfirmOptions;
use crate::error::{CloseCause, Closed, NotSent, UsageError};
use crate::message::{Message, Unsent};

/// The size of the fields that precede the properties in a content header: class, weight and body size.
const CONTENT_HEADER_FIXED: usize = 12;
/// The size of a table's length field.
const TABLE_PREFIX_LEN: usize = 4;

/// One channel, borrowed from its [`Connection`](super::Connection). A call that returns an error sends nothing.
pub struct ChannelView<'a, P> {
    pub(super) channel: &'a mut Channel<P>,
    pub(super) shared: &'a mut Shared<P>,
    pub(super) negotiated: &'a Option<TuneOk>,
    /// Whether the connection accepts publishes, and if not, why.
    pub(super) refusal: Refusal<'a>,
}

/// Permission to publish one message. [`ChannelView::permit`] returns it when the message has passed all checks.
pub struct Permit<'a, P> {
    channel: &'a mut Channel<P>,
    shared: &'a mut Shared<P>,
}

impl<P: PublishData> Permit<'_, P> {
    /// Encodes the message into the outgoing buffer. In confirm mode this call also registers the publish, so that the
    /// client can match the broker's confirm to it. `data` is the caller's own data for this publish.
    /// [`Event::Settled`](super::Event::Settled) returns `data` with the outcome. Outside confirm mode `data` is
    /// dropped.
    ///
    /// Returns the sequence number of the publish, or `None` outside confirm mode.
    #[inline]
    pub fn publish(self, unsent: &mut Unsent, data: P) -> Option<PublishSeq> {
        self.channel.publish(unsent, data, self.shared)
    }
}

/// The reason why the connection refuses publishes, if it does.
pub(super) enum Refusal<'a> {
    /// The connection accepts publishes.
    None,
    Blocked,
    Closing(&'a Arc<Closed>),
}

/// The error for a message with an invalid property.
#[cold]
fn invalid_property_error(message: &Message, property: Property) -> UsageError {
    match message.headers_checked() {
        Err(error) if property == Property::Headers => UsageError::InvalidHeaders(error),
        Ok(_) | Err(_) => UsageError::InvalidProperty(property),
    }
}

/// The largest frame that the server accepts.
pub(super) fn frame_max(negotiated: &Option<TuneOk>) -> u32 {
    negotiated.map_or(FRAME_MIN_SIZE, |negotiated| negotiated.frame_max)
}

/// Returns the error for a message that the channel cannot accept now.
#[cold]
fn channel_full_error<P: PublishData>(mode: &Mode<P>, need: RoomNeeded) -> NotSent {
    match mode {
        Mode::Confirm(publishes) if publishes.is_blocked_by_timeouts(need) => {
            let timed_out = publishes.timed_out();
            NotSent::Unconfirmed { timed_out }
        }
        Mode::Plain | Mode::Selecting(_) | Mode::Confirm(_) | Mode::Tx(_) => NotSent::Full,
    }
}

impl<P: PublishData> ChannelView<'_, P> {
    /// Returns the id of the channel.
    pub fn id(&self) -> ChannelId {
        self.channel.id
    }

    /// Checks that the channel is open.
    ///
    /// # Errors
    /// Fails if the channel is still opening, or is closing. If channel.close has been sent, the error contains the
    /// reason.
    #[inline]
    pub(crate) fn check_open(&self) -> Result<(), UsageError> {
        match self.channel.is_open() {
            true => Ok(()),
            false => Err(self.channel.not_open_error()),
        }
    }

    fn check_fits(&self, frame: usize) -> Result<(), UsageError> {
        let (size, frame_max) = (frame as u64, frame_max(self.negotiated));
        if size > u64::from(frame_max) {
            return Err(EncodeError::FrameTooLarge { size, frame_max }.into());
        }
        Ok(())
    }

    fn check<M: MethodFields>(&self, method: &M) -> Result<(), UsageError> {
        self.check_open()?;
        self.check_fits(method_frame_len(method))
    }

    // ----- publishing -----

    /// Checks whether this message can be published now.
    ///
    /// # Errors
    /// Returns the reason why the message cannot be published. A permanent error takes precedence over a temporary
    /// error.
    #[inline]
    pub fn permit(&mut self, message: &Message) -> Result<Permit<'_, P>, NotSent> {
        self.check_open()?;
        if let Some(property) = message.invalid_property() {
            return Err(invalid_property_error(message, property).into());
        }
        if !message.encoded_properties().is_empty() {
            self.check_header(message)?;
        }
        self.room_for(message.into())?;
        Ok(Permit {
            channel: self.channel,
            shared: self.shared,
        })
    }

    /// Checks that the content header fits in a frame. Counts the `x-return-number` header if the channel may add it.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "adds a few bytes to the length of a message that is in memory"
    )]
    fn check_header(&self, message: &Message) -> Result<(), UsageError> {
        let properties = message.encoded_properties();
        let numbered = matches!(
            &self.channel.mode,
            Mode::Confirm(publishes) if publishes.may_number(message)
        );
        let return_header_len = match properties.has(Property::Headers) {
            _ if !numbered => 0,
            true => RETURN_HEADER_LEN,
            false => TABLE_PREFIX_LEN + RETURN_HEADER_LEN,
        };
        let header = CONTENT_HEADER_FIXED + properties.encoded_len() + return_header_len;
        self.check_fits(FRAME_OVERHEAD + header)
    }

    /// Checks whether flow control, the in-flight limits and the outgoing buffer allow a publish now. `need` has the
    /// body length and the mandatory flag of the message.
    ///
    /// # Errors
    /// If [`NotSent::is_temporary`] is true for the error, the caller can try again later. Any other error means that
    /// the connection is closing.
    // Without `always`, each publish takes 30 more instructions.
    #[inline(always)]
    pub fn room_for(&self, need: RoomNeeded) -> Result<(), NotSent> {
        match self.refusal {
            Refusal::None => {}
            Refusal::Blocked => return Err(NotSent::Blocked),
            Refusal::Closing(closed) => {
                return Err(UsageError::ConnectionClosed(closed.clone()).into());
            }
        }
        let room_in_channel = if let Mode::Confirm(publishes) = &self.channel.mode {
            publishes.has_room(need)
        } else {
            self.channel.can_publish_without_confirms()
        };
        let outgoing = &self.shared.outgoing;
        if !room_in_channel
            || !self.channel.flow
            || !outgoing.has_room(&self.channel.backlog, need.body_len)
        {
            return Err(channel_full_error(&self.channel.mode, need));
        }
        Ok(())
    }

    /// Returns the state of the channel's publishes, or `None` if the channel is not in confirm mode.
    pub fn confirm_status(&self) -> Option<ConfirmStatus> {
        self.channel.confirm_status()
    }

    /// The number of entries in memory for tracking confirms. Tests check that this number stays bounded.
    #[cfg(test)]
    pub(super) fn tracker_footprint(&self) -> usize {
        match &self.channel.mode {
            Mode::Confirm(publishes) => publishes.footprint(),
            Mode::Plain | Mode::Selecting(_) | Mode::Tx(_) => 0,
        }
    }

    // ----- synchronous methods -----

    /// Sends a synchronous method as soon as all earlier synchronous methods on the channel have been answered. The
    /// reply arrives as [`Event::Reply`](super::Event::Reply). Use [`send`](Self::send) for methods with `no_wait`,
    /// because they have no reply.
    ///
    /// Use the dedicated functions for consume, cancel, get, select, commit, rollback and close.
    ///
    /// [`consume`](Self::consume) and [`consume_no_wait`](Self::consume_no_wait) remember the last prefetch that they
    /// sent, and skip basic.qos if the prefetch is unchanged. A basic.qos sent with `call` does not update the
    /// remembered prefetch.
    ///
    /// # Errors
    /// Fails if the channel is not open, or if the method does not fit in a frame.
    pub fn call(
        &mut self,
        request: RequestId,
        method: &impl MethodFields,
    ) -> Result<(), UsageError> {
        self.check(method)?;
        self.channel.call(request, method, self.shared);
        Ok(())
    }

    /// Limits the number of unsettled deliveries on the whole channel (basic.qos with `global`). 0 means no limit.
    /// RabbitMQ drops the channel's limit when it receives a basic.qos for a consumer. The client therefore sends the
    /// channel's limit again after each per-consumer basic.qos.
    ///
    /// # Errors
    /// Fails if the channel is not open.
    pub fn set_shared_prefetch(
        &mut self,
        request: RequestId,
        deliveries: u16,
    ) -> Result<(), UsageError> {
        self.check_open()?;
        self.channel
            .set_shared_prefetch(request, deliveries, self.shared);
        Ok(())
    }

    /// Sends a method that has no reply, such as a method with `no_wait` set.
    ///
    /// # Errors
    /// Fails in the same cases as [`call`](Self::call).
    pub fn send(&mut self, method: &impl MethodFields) -> Result<(), UsageError> {
        self.check(method)?;
        self.channel.send(method, self.shared);
        Ok(())
    }

    /// Starts a consumer with the id `ConsumerId(request)`. Clears the `no_wait` flag, so the server always replies.
    ///
    /// `prefetch` limits the number of unsettled deliveries for this consumer. 0 means no limit. The client sends the
    /// prefetch in a basic.qos before basic.consume. If `prefetch` is `None`, the channel's last basic.qos applies.
    ///
    /// # Errors
    /// Fails in the same cases as [`call`](Self::call), or if the channel already has a consumer with this tag.
    pub fn consume(
        &mut self,
        request: RequestId,
        consume: &basic::Consume<'_>,
        prefetch: Option<u16>,
    ) -> Result<(), UsageError> {
        let consume = basic::Consume {
            no_wait: false,
            ..consume.clone()
        };
        self.check(&consume)?;
        self.check_consumer_tag(&consume, true)?;
        self.channel
            .consume(request, &consume, prefetch, self.shared);
        Ok(())
    }

    /// Starts a consumer without waiting for a reply. Always sets the `no_wait` flag. Messages for the consumer can
    /// arrive at any time after this call. The server closes the channel if it refuses the consumer.
    ///
    /// # Errors
    /// Fails in the same cases as [`call`](Self::call). Also fails if the consumer tag is empty, or if a consumer with
    /// this tag exists or is being started or cancelled.
    pub fn consume_no_wait(
        &mut self,
        consumer: ConsumerId,
        consume: &basic::Consume<'_>,
        prefetch: Option<u16>,
    ) -> Result<(), UsageError> {
        let consume = basic::Consume {
            no_wait: true,
            ..consume.clone()
        };
        self.check(&consume)?;
        if consume.consumer_tag.is_empty() {
            return Err(UsageError::NoConsumerTag);
        }
        self.check_consumer_tag(&consume, false)?;
        self.channel
            .consume_no_wait(consumer, &consume, prefetch, self.shared);
        Ok(())
    }

    /// Checks that the consumer tag is not in use. RabbitMQ closes the connection with code 530 if a second consumer on
    /// the channel uses the same tag. `after_queued_methods` is true if the basic.consume waits behind the queued
    /// synchronous methods, which may free the tag.
    fn check_consumer_tag(
        &self,
        consume: &basic::Consume<'_>,
        after_queued_methods: bool,
    ) -> Result<(), UsageError> {
        let tag = &consume.consumer_tag;
        if self.channel.has_consumer(tag, after_queued_methods) {
            return Err(UsageError::ConsumerTagInUse(tag.clone().into_owned()));
        }
        Ok(())
    }

    /// Cancels a consumer. The client always waits for cancel-ok, because messages for the consumer can arrive until
    /// that reply.
    ///
    /// # Errors
    /// Fails if the channel is not open.
    pub fn cancel(
        &mut self,
        request: RequestId,
        consumer_tag: ShortStr<'static>,
    ) -> Result<(), UsageError> {
        self.check_open()?;
        self.channel.cancel(request, consumer_tag, self.shared);
        Ok(())
    }

    /// Gets one message. The reply is [`Reply::Got`](super::Reply::Got).
    ///
    /// # Errors
    /// Fails in the same cases as [`call`](Self::call).
    pub fn get(&mut self, request: RequestId, get: &basic::Get<'_>) -> Result<(), UsageError> {
        self.check(get)?;
        self.channel.get(request, get, self.shared);
        Ok(())
    }

    /// Puts the channel in confirm mode. The channel refuses publishes until the reply arrives.
    ///
    /// # Errors
    /// Fails if the channel is not open, or if confirm mode or transaction mode has already been selected.
    pub fn select_confirms(
        &mut self,
        request: RequestId,
        options: ConfirmOptions,
    ) -> Result<(), UsageError> {
        self.select(request, Select::Confirm(options))
    }

    /// Puts the channel in transaction mode.
    ///
    /// # Errors
    /// Fails if the channel is not open, or if confirm mode or transaction mode has already been selected.
    pub fn select_tx(&mut self, request: RequestId) -> Result<(), UsageError> {
        self.select(request, Select::Tx)
    }

    fn select(&mut self, request: RequestId, select: Select) -> Result<(), UsageError> {
        self.check_open()?;
        let Mode::Plain = self.channel.mode else {
            return Err(UsageError::WrongMode);
        };
        self.channel.select(request, select, self.shared);
        Ok(())
    }

    /// Commits all publishes and acks since the last commit or rollback. The client holds back all other frames on the
    /// channel until the reply arrives.
    ///
    /// # Errors
    /// Fails if the channel is not open or not in transaction mode.
    pub fn commit(&mut self, request: RequestId) -> Result<(), UsageError> {
        self.check_open()?;
        let Mode::Tx(_) = self.channel.mode else {
            return Err(UsageError::WrongMode);
        };
        self.call(request, &tx::Commit {})
    }

    /// Rolls back all publishes and acks since the last commit or rollback.
    ///
    /// # Errors
    /// Fails if the channel is not open or not in transaction mode.
    pub fn rollback(&mut self, request: RequestId) -> Result<(), UsageError> {
        self.check_open()?;
        let Mode::Tx(_) = self.channel.mode else {
            return Err(UsageError::WrongMode);
        };
        self.call(request, &tx::Rollback {})
    }

    /// Abandons a request, so that its reply causes no event. When the reply arrives, the client undoes the request: it
    /// closes the channel after channel.open, cancels the consumer after basic.consume, or requeues the unsettled
    /// message after basic.get. If the request is a select, commit or rollback that was already sent, the client closes
    /// the channel.
    pub fn abandon(&mut self, request: RequestId) {
        self.channel.abandon(request, self.shared);
    }

    // ----- consuming -----

    /// Acks, nacks or rejects a delivery. A delivery can be settled only once.
    ///
    /// Acks that wait for the same [write](super::Connection::poll_transmit) become one frame with `multiple`, up to
    /// the first delivery that is still unsettled.
    ///
    /// # Errors
    /// Fails without sending anything if the tag belongs to another channel, the delivery is already settled, or the
    /// channel is not open.
    pub fn settle(&mut self, tag: DeliveryTag, how: Settle) -> Result<(), UsageError> {
        self.settle_up_to(tag, false, how)
    }

    /// Acks or nacks a delivery and all earlier unsettled deliveries. A reject settles only the given delivery, because
    /// basic.reject has no `multiple` flag.
    ///
    /// # Errors
    /// Fails in the same cases as [`settle`](Self::settle).
    pub fn settle_multiple(&mut self, tag: DeliveryTag, how: Settle) -> Result<(), UsageError> {
        self.settle_up_to(tag, !matches!(how, Settle::Reject { .. }), how)
    }

    fn settle_up_to(
        &mut self,
        tag: DeliveryTag,
        multiple: bool,
        how: Settle,
    ) -> Result<(), UsageError> {
        self.check_open()?;
        if tag.channel != self.channel.id {
            return Err(UsageError::ForeignDeliveryTag);
        }
        let DeliveryTag { tag, .. } = tag;
        if !self.channel.consumers.is_unsettled(tag) {
            return Err(UsageError::UnknownDeliveryTag(tag));
        }
        self.channel.settle(tag, multiple, how, self.shared);
        Ok(())
    }

    /// Requeues a delivery that the program has dropped. Does nothing if the delivery is already settled.
    ///
    /// A message from a stream (recognised by its `x-stream-offset` header) is not requeued, and stays unsettled until
    /// the channel closes. RabbitMQ before 4.0 ends the connection if such a message is requeued, and a stream keeps
    /// its messages anyway.
    pub fn requeue_dropped(&mut self, delivery: &Delivery) {
        if self.check_open().is_ok() && delivery.tag().channel == self.channel.id {
            self.channel.requeue_dropped(delivery, self.shared);
        }
    }

    /// Like [`requeue_dropped`](Self::requeue_dropped) for each of these deliveries of this channel, in fewer frames.
    #[cfg(feature = "tokio")]
    pub(crate) fn requeue_unread(&mut self, unread: &[Delivery]) {
        if self.check_open().is_ok() {
            self.channel.requeue_unread(unread, self.shared);
        }
    }

    /// Cancels a consumer that the program has dropped. Messages that still arrive for it are requeued.
    pub fn forget_consumer(&mut self, consumer: ConsumerId) {
        if self.check_open().is_ok() {
            self.channel.forget_consumer(consumer, self.shared);
        }
    }

    // ----- closing -----

    /// Closes the channel at once. Unconfirmed publishes get the outcome `Unknown`.
    pub fn close(&mut self, request: Option<RequestId>, code: ReplyCode, text: ShortStr<'static>) {
        self.channel.close(request, true, code, text, self.shared);
    }

    /// Closes the channel because of a client-side error. The channel.close carries `code` and a description of
    /// `cause`.
    pub fn close_because(&mut self, code: ReplyCode, cause: CloseCause) {
        self.channel.close_because(code, cause, self.shared);
    }

    /// Closes the channel as soon as every publish has its outcome, and on RabbitMQ after acks have had time to take
    /// effect. In the meantime, calls that need an open channel fail.
    pub fn close_when_settled(&mut self, request: Option<RequestId>) {
        let (code, text) = (ReplyCode::REPLY_SUCCESS, ShortStr::default());
        self.channel.close(request, false, code, text, self.shared);
    }
}
