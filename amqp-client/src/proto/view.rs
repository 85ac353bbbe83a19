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

/// The bytes of a content header's payload before the properties: class, weight and body size.
const CONTENT_HEADER_FIXED: usize = 12;
/// The bytes of a table's length field.
const TABLE_LEN: usize = 4;

/// One channel, borrowed from its [`Connection`](super::Connection). A call that returns an error sends nothing.
pub struct ChannelView<'a, P> {
    pub(super) channel: &'a mut Channel<P>,
    pub(super) shared: &'a mut Shared<P>,
    pub(super) negotiated: &'a Option<TuneOk>,
    /// Whether the connection accepts publishes, and if not, why.
    pub(super) refusal: Refusal<'a>,
}

/// Permission to publish one message. All checks have passed.
pub struct Permit<'a, P> {
    channel: &'a mut Channel<P>,
    shared: &'a mut Shared<P>,
}

impl<P: PublishData> Permit<'_, P> {
    /// Encodes the message into the outgoing buffer. In confirm mode this call also registers the publish, so the
    /// client knows the publish before its confirm arrives. `data` is the caller's own data for this publish.
    /// [`Event::Settled`](super::Event::Settled) returns `data` with the outcome. Outside confirm mode `data` is
    /// dropped.
    ///
    /// Returns the number of the publish. Outside confirm mode there is none.
    #[inline]
    pub fn publish(self, unsent: &mut Unsent, data: P) -> Option<PublishSeq> {
        self.channel.publish(unsent, data, self.shared)
    }
}

/// Why the connection accepts no publishes.
pub(super) enum Refusal<'a> {
    /// It accepts them.
    None,
    Blocked,
    Closing(&'a Arc<Closed>),
}

/// The error for a message with an invalid property.
#[cold]
fn fault(message: &Message, property: Property) -> UsageError {
    match message.headers_checked() {
        Err(error) if property == Property::Headers => UsageError::InvalidHeaders(error),
        Ok(_) | Err(_) => UsageError::InvalidProperty(property),
    }
}

/// The largest frame that the server accepts.
pub(super) fn frame_max(negotiated: &Option<TuneOk>) -> u32 {
    negotiated.map_or(FRAME_MIN_SIZE, |negotiated| negotiated.frame_max)
}

/// Why there is no room for a message.
#[cold]
fn why_full<P: PublishData>(mode: &Mode<P>, need: RoomNeeded) -> NotSent {
    match mode {
        Mode::Confirm(publishes) if publishes.is_held_by_timed_out(need) => {
            let timed_out = publishes.timed_out();
            NotSent::Unconfirmed { timed_out }
        }
        Mode::Plain | Mode::Selecting(_) | Mode::Confirm(_) | Mode::Tx(_) => NotSent::Full,
    }
}

impl<P: PublishData> ChannelView<'_, P> {
    /// The channel.
    pub fn id(&self) -> ChannelId {
        self.channel.id
    }

    /// Checks that the channel is open.
    ///
    /// # Errors
    /// How the channel ended, or that it is closing.
    #[inline]
    pub(crate) fn check_open(&self) -> Result<(), UsageError> {
        match self.channel.is_open() {
            true => Ok(()),
            false => Err(self.channel.not_open()),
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
    /// The reason why the message cannot be published. A permanent error takes precedence over a temporary error.
    #[inline]
    pub fn permit(&mut self, message: &Message) -> Result<Permit<'_, P>, NotSent> {
        self.check_open()?;
        if let Some(property) = message.invalid_property() {
            return Err(fault(message, property).into());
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

    /// Checks that the content header fits a frame, including the `x-return-number` header if the channel adds it.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "the length of a message in memory, and a few bytes"
    )]
    fn check_header(&self, message: &Message) -> Result<(), UsageError> {
        let properties = message.encoded_properties();
        let numbered = matches!(
            &self.channel.mode,
            Mode::Confirm(publishes) if publishes.return_number(message).is_some()
        );
        let number = match properties.has(Property::Headers) {
            _ if !numbered => 0,
            true => RETURN_HEADER_LEN,
            false => TABLE_LEN + RETURN_HEADER_LEN,
        };
        let header = CONTENT_HEADER_FIXED + properties.encoded_len() + number;
        self.check_fits(FRAME_OVERHEAD + header)
    }

    /// Checks whether there is room for a message with the body length and mandatory flag in `need`.
    ///
    /// # Errors
    /// If [`NotSent::is_temporary`], the message has to wait. Otherwise the connection is closing.
    #[inline]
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
            return Err(why_full(&self.channel.mode, need));
        }
        Ok(())
    }

    /// The state of the publishes of a channel in confirm mode; `None` in another mode.
    pub fn confirm_status(&self) -> Option<ConfirmStatus> {
        self.channel.confirm_status()
    }

    /// The number of entries kept for publishes that wait for confirms. Tests check that it does not grow.
    #[cfg(test)]
    pub(super) fn tracker_footprint(&self) -> usize {
        match &self.channel.mode {
            Mode::Confirm(publishes) => publishes.footprint(),
            Mode::Plain | Mode::Selecting(_) | Mode::Tx(_) => 0,
        }
    }

    // ----- synchronous methods -----

    /// Sends a synchronous method, once the earlier ones of the channel have been answered.
    /// [`Event::Reply`](super::Event::Reply) has the reply. Use [`send`](Self::send) for methods with `no_wait`,
    /// because they have no reply.
    ///
    /// Consume, cancel, get, select, commit, rollback and close have their own functions. [`consume`](Self::consume)
    /// and [`consume_no_wait`](Self::consume_no_wait) remember the last prefetch that they sent, and do not repeat it.
    /// A basic.qos sent with `call` does not update the remembered prefetch.
    ///
    /// # Errors
    /// The channel is not open, or the method does not fit a frame.
    pub fn call(
        &mut self,
        request: RequestId,
        method: &impl MethodFields,
    ) -> Result<(), UsageError> {
        self.check(method)?;
        self.channel.call(request, method, self.shared);
        Ok(())
    }

    /// Limits the unsettled deliveries on the whole channel (basic.qos with `global`); 0 is no limit. RabbitMQ drops
    /// this limit when it receives a basic.qos for a consumer. The client therefore sends the channel's limit again
    /// after each per-consumer basic.qos.
    ///
    /// # Errors
    /// Like [`call`](Self::call).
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

    /// Sends a method that has no reply, such as one with `no_wait`.
    ///
    /// # Errors
    /// Like [`call`](Self::call).
    pub fn send(&mut self, method: &impl MethodFields) -> Result<(), UsageError> {
        self.check(method)?;
        self.channel.send(method, self.shared);
        Ok(())
    }

    /// Starts a consumer. Its `ConsumerId` is made from `request`. Ignores `no_wait`, so the server always replies.
    ///
    /// `prefetch` limits the unsettled deliveries of this consumer; 0 is no limit. It is sent in a basic.qos before
    /// consume. With `None`, the last basic.qos of the channel applies.
    ///
    /// # Errors
    /// Like [`call`](Self::call), or the channel already has a consumer with this tag.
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

    /// Starts a consumer without waiting for a reply, even if `no_wait` is not set. Messages for it can arrive from now
    /// on. If the server refuses the consumer, it closes the channel.
    ///
    /// # Errors
    /// Like [`call`](Self::call). Also if there is no tag, or if a consumer with this tag exists or is being started or
    /// cancelled.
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

    /// Checks that the tag is free. RabbitMQ would end the connection (530) for a second consumer with the same tag.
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

    /// Cancels a consumer. The reply is always awaited, because messages can arrive until then.
    ///
    /// # Errors
    /// Like [`call`](Self::call).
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
    /// Like [`call`](Self::call).
    pub fn get(&mut self, request: RequestId, get: &basic::Get<'_>) -> Result<(), UsageError> {
        self.check(get)?;
        self.channel.get(request, get, self.shared);
        Ok(())
    }

    /// Puts the channel in confirm mode. Publishing is possible after the reply.
    ///
    /// # Errors
    /// Like [`call`](Self::call), or the channel already has a mode.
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
    /// Like [`call`](Self::call), or the channel already has a mode.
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

    /// Commits all publishes and acks since the last commit or rollback. Until the reply, all other frames of the
    /// channel are held back.
    ///
    /// # Errors
    /// Like [`call`](Self::call), or the channel is not in transaction mode.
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
    /// Like [`commit`](Self::commit).
    pub fn rollback(&mut self, request: RequestId) -> Result<(), UsageError> {
        self.check_open()?;
        let Mode::Tx(_) = self.channel.mode else {
            return Err(UsageError::WrongMode);
        };
        self.call(request, &tx::Rollback {})
    }

    /// Gives up a request, so that its reply causes no event. When the reply arrives, the client undoes the request: it
    /// closes the channel after channel.open, cancels the consumer after basic.consume, or requeues the unsettled
    /// message after basic.get. If a select, commit or rollback was already sent, the channel is closed.
    pub fn abandon(&mut self, request: RequestId) {
        self.channel.abandon(request, self.shared);
    }

    // ----- consuming -----

    /// Acks, nacks or rejects a delivery. A delivery can be settled once.
    ///
    /// # Errors
    /// The tag belongs to another channel, the delivery is already settled, or the channel is not open. Nothing is
    /// sent.
    pub fn settle(&mut self, tag: DeliveryTag, how: Settle) -> Result<(), UsageError> {
        self.settle_up_to(tag, false, how)
    }

    /// Acks or nacks a delivery and all unsettled ones before it. basic.reject always settles a single delivery.
    ///
    /// # Errors
    /// Like [`settle`](Self::settle).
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

    /// Requeues a delivery that the program has dropped, if it is unsettled.
    ///
    /// A message with the header `x-stream-offset` stays unsettled until the channel closes. A stream keeps its
    /// messages anyway, and RabbitMQ before 4.0 ends the connection if one is requeued.
    pub fn requeue_dropped(&mut self, delivery: &Delivery) {
        if self.check_open().is_ok() && delivery.tag().channel == self.channel.id {
            self.channel.requeue_dropped(delivery, self.shared);
        }
    }

    /// Cancels a consumer that the program has dropped. Messages that still arrive for it are requeued.
    pub fn forget_consumer(&mut self, consumer: ConsumerId) {
        if self.check_open().is_ok() {
            self.channel.forget_consumer(consumer, self.shared);
        }
    }

    // ----- closing -----

    /// Closes the channel at once. The outcome of publishes without a confirm is unknown.
    pub fn close(&mut self, request: Option<RequestId>, code: ReplyCode, text: ShortStr<'static>) {
        self.channel.close(request, true, code, text, self.shared);
    }

    /// Closes the channel because of an error on this side. The server is told the code and the text of the cause.
    pub fn close_because(&mut self, code: ReplyCode, cause: CloseCause) {
        self.channel.close_because(code, cause, self.shared);
    }

    /// Closes the channel when every publish has its outcome. No other call is possible from now on.
    pub fn close_when_settled(&mut self, request: Option<RequestId>) {
        let (code, text) = (ReplyCode::REPLY_SUCCESS, ShortStr::default());
        self.channel.close(request, false, code, text, self.shared);
    }
}
