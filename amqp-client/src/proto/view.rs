//! The operations on one channel.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::connection::TuneOk;
use amqp_codec::frame::{FRAME_MIN_SIZE, method_frame_len};
use amqp_codec::{EncodeError, MethodFields, ReplyCode, ShortStr, basic, tx};

use super::channel::life::Life;
use super::channel::{Channel, Mode, Select, Shared};
use super::delivery::{Delivery, DeliveryTag, Settle};
use super::ids::{ChannelId, ConsumerId, RequestId};
use super::publishes::PublishData;
use super::queue_types::KnownType;
use super::rpc::Gets;
use super::sent::Refusable;
use crate::config::ConfirmOptions;
use crate::error::{CloseCause, Closed, UsageError};

mod declaring;
mod methods;
mod publishing;

pub use publishing::Permit;

/// One channel, borrowed from its [`Connection`](super::Connection). A call that returns an error sends nothing.
pub struct ChannelView<'a, P> {
    pub(super) channel: &'a mut Channel<P>,
    pub(super) shared: &'a mut Shared<P>,
    pub(super) negotiated: &'a Option<TuneOk>,
    /// Whether the connection accepts publishes, and if not, why.
    pub(super) refusal: Refusal<'a>,
}

/// The reason why the connection refuses publishes, if it does.
#[derive(Clone, Copy)]
pub(super) enum Refusal<'a> {
    /// The connection accepts publishes.
    None,
    Blocked,
    Closing(&'a Arc<Closed>),
}

/// Checks that the server accepts a frame of this length.
#[inline]
pub(super) fn check_fits(frame: usize, negotiated: &Option<TuneOk>) -> Result<(), UsageError> {
    let frame_max: u32 = negotiated.map_or(FRAME_MIN_SIZE, |negotiated| negotiated.frame_max);
    let size: u64 = frame as u64;
    if size > u64::from(frame_max) {
        return Err(EncodeError::FrameTooLarge { size, frame_max }.into());
    }
    Ok(())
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
            false if self.channel.life == Life::OpeningInUse => Ok(()),
            false => Err(self.channel.not_open_error()),
        }
    }

    fn check<M: MethodFields>(&self, method: &M) -> Result<(), UsageError> {
        self.check_open()?;
        check_fits(method_frame_len(method), self.negotiated)
    }

    // ----- synchronous methods -----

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

    /// Starts a consumer with the id `ConsumerId(request)`. Clears the `no_wait` flag, so the server always replies.
    ///
    /// `prefetch` limits the number of unsettled deliveries for this consumer. 0 means no limit. The client sends the
    /// prefetch in a basic.qos before basic.consume. If `prefetch` is `None`, the channel's last basic.qos applies.
    ///
    /// # Errors
    /// Fails if the channel is not open, if the method does not fit in a frame, or if the channel already has a consumer with this tag.
    pub fn consume(
        &mut self,
        request: RequestId,
        consume: &basic::Consume<'_>,
        prefetch: Option<u16>,
    ) -> Result<(), UsageError> {
        self.check(consume)?;
        self.check_consumer_tag(consume)?;
        self.channel
            .consume(request, consume, prefetch, self.shared);
        Ok(())
    }

    /// Starts a consumer without waiting for a reply. Sets the `no_wait` flag, unless the channel has used the tag
    /// before. No reply is reported, and messages for the consumer can arrive at any time after this call.
    /// The server closes the channel if it refuses the consumer.
    ///
    /// # Errors
    /// Fails in the same cases as [`consume`](Self::consume). Also fails if the consumer tag is empty.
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
        self.check_consumer_tag(&consume)?;
        self.channel
            .consume_no_wait(consumer, &consume, prefetch, self.shared);
        Ok(())
    }

    /// Checks that the consumer tag is not in use. RabbitMQ closes the connection with code 530 if a second consumer on
    /// the channel uses the same tag.
    fn check_consumer_tag(&self, consume: &basic::Consume<'_>) -> Result<(), UsageError> {
        let tag = &consume.consumer_tag;
        if self.channel.has_consumer(tag) {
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
        self.channel
            .cancel(Some(request), consumer_tag, self.shared);
        Ok(())
    }

    /// Gets one message. The reply is [`Reply::Got`](super::Reply::Got).
    ///
    /// # Errors
    /// Fails if the channel is not open, or if the method does not fit in a frame.
    pub fn get(&mut self, request: RequestId, get: &basic::Get<'_>) -> Result<(), UsageError> {
        self.check(get)?;
        // The close of the connection waits for such a get, so new ones could hold it up.
        if let (Refusal::Closing(closed), true) = (self.refusal, get.no_ack) {
            return Err(UsageError::ConnectionClosed(closed.clone()));
        }
        self.channel.get(request, get, self.shared);
        Ok(())
    }

    /// Sends gets without waiting for the replies to earlier ones, as far as the broker allows. All must be alike.
    pub(crate) fn pipeline_gets(&mut self, gets: Gets) {
        self.channel.pipeline_gets(gets, self.shared);
    }

    /// Lets calls follow channel.open at once, if the broker takes that. Returns whether it does.
    pub(crate) fn use_early(&mut self) -> bool {
        if self.shared.broker.reads_ahead {
            self.channel.use_early(self.shared);
        }
        self.shared.broker.reads_ahead
    }

    /// Records that a reply has followed all no-wait methods, so that no later error is theirs.
    pub(crate) fn note_all_answered(&mut self) {
        self.channel.sent.refusable = Refusable::default();
    }

    /// Whether the channel is open, and waits for neither a reply nor a settlement.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.channel.is_at_rest()
    }

    /// Whether a message has begun to arrive, and is not complete yet.
    pub(crate) fn is_receiving(&self) -> bool {
        self.channel.is_receiving()
    }

    /// Whether the channel is at rest, and all its settlements are in effect.
    pub(crate) fn is_finished(&self) -> bool {
        self.channel.is_finished(self.shared)
    }

    /// Puts a new channel in confirm mode, and takes publishes at once.
    pub(crate) fn select_confirms_ahead(
        &mut self,
        options: ConfirmOptions,
    ) -> Result<(), UsageError> {
        self.check_open()?;
        self.channel.select_confirms_ahead(options, self.shared);
        Ok(())
    }

    /// Puts the channel in confirm mode. The channel refuses publishes until the reply arrives.
    ///
    /// # Errors
    /// Fails if the channel is not open, or if confirm mode or transaction mode has already been selected.
    pub fn select_confirms(
        &mut self,
        request: RequestId,
        mut options: ConfirmOptions,
    ) -> Result<(), UsageError> {
        if !options.has_own_timeout {
            options = options.timeout(self.shared.deadlines.confirm);
        }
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

    /// Commits all publishes and acks since the last commit or rollback. Until the reply arrives, the
    /// channel refuses publishes as temporary, and holds back acks for the next transaction. If the request times out,
    /// the channel closes, and it is unknown whether the transaction was committed.
    ///
    /// # Errors
    /// Fails if the channel is not open or not in transaction mode.
    pub fn commit(&mut self, request: RequestId) -> Result<(), UsageError> {
        self.check_open()?;
        let Mode::Tx(_) = self.channel.mode else {
            return Err(UsageError::WrongMode);
        };
        self.channel
            .commit_or_rollback(request, &tx::Commit {}, self.shared);
        Ok(())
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
        self.channel
            .commit_or_rollback(request, &tx::Rollback {}, self.shared);
        Ok(())
    }

    /// Answers `request` when the broker has read the earlier frames of an open or closing channel.
    pub(crate) fn flush(&mut self, request: RequestId) {
        self.channel.flush(request, self.shared);
    }

    /// Returns until when the broker may hold back the settlements that it has just read.
    pub(crate) fn pause_after_flush(&mut self, now: Instant) -> Option<Instant> {
        let unconfirmed: u64 = self.channel.max_unconfirmed();
        let end: Option<Instant> = self.channel.held_back.pause_after_flush(now, unconfirmed);
        end.filter(|_| self.shared.broker.holds_back_settlements)
    }

    /// Abandons a request, so that its reply causes no event. When the reply arrives, the client undoes the request: it
    /// closes the channel after channel.open, cancels the consumer after basic.consume, or requeues the unsettled
    /// message after basic.get. If the request is a commit, a rollback, or a select that was already sent, the client
    /// closes the channel. Messages that arrive without acks for an abandoned consume or get are lost.
    pub fn abandon(&mut self, request: RequestId) {
        self.channel.abandon(request, self.shared);
    }

    // ----- consuming -----

    /// Records the type of a queue that no reply on this connection has shown.
    pub(crate) fn note_queue_type(&mut self, queue: &ShortStr<'_>, known: KnownType) {
        self.shared.queue_types.set(queue, known);
    }

    /// Records that the channel's consumers read no stream, whatever the headers of their messages.
    pub(crate) fn note_no_stream(&mut self) {
        self.channel.note_no_stream();
    }

    pub(crate) fn hold_acks(&mut self, acks: usize) {
        self.channel.hold_acks(acks, self.shared);
    }

    /// The number of deliveries that have arrived and are not settled.
    pub(crate) fn unsettled(&self) -> usize {
        self.channel.unsettled.len()
    }

    /// Acks, nacks or rejects a delivery. A delivery can be settled only once.
    ///
    /// Acks that wait for the same [write](super::Connection::poll_transmit) become one frame with `multiple`, up to
    /// the first delivery that is still unsettled.
    ///
    /// # Errors
    /// Fails without sending anything if the tag belongs to another channel, the delivery is already settled or needs no
    /// ack, the channel is not open, or two commits or rollbacks wait for their replies. The broker requeues the unsettled deliveries of a
    /// channel that has ended, so those that you still get from it need nothing more.
    pub fn settle(&mut self, tag: DeliveryTag, how: Settle) -> Result<(), UsageError> {
        self.settle_up_to(tag, false, how)
    }

    /// Acks or nacks a delivery and all earlier unsettled deliveries. A reject settles only the given delivery, because
    /// basic.reject has no `multiple` flag. A message that was [too large](super::Event::MessageTooLarge) is left out.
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
        if self.channel.is_two_transactions_ahead() {
            return Err(UsageError::WrongMode);
        }
        let DeliveryTag { tag, needs_ack, .. } = tag;
        if !needs_ack || !self.channel.unsettled.contains(tag) {
            return Err(UsageError::UnknownDeliveryTag(tag));
        }
        self.channel.settle(tag, multiple, how, self.shared);
        Ok(())
    }

    /// Requeues a delivery that the program has dropped. Does nothing if the delivery is already settled.
    /// In transaction mode, the requeue takes effect with the next commit.
    ///
    /// A message from a stream is not requeued, and stays unsettled until the channel closes.
    /// RabbitMQ before 3.13 ends the connection if such a message is requeued, and a stream keeps its
    /// messages anyway. The header `x-stream-offset` marks it, unless all consumers of the channel
    /// are known to read other types of queue.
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

    /// Requeues the deliveries whose bodies were skipped.
    #[cfg(feature = "tokio")]
    pub(crate) fn requeue_too_large(&mut self) {
        if self.check_open().is_ok() {
            self.channel.requeue_too_large(self.shared);
        }
    }

    /// Treats an unsettled delivery like one that is too large.
    #[cfg(feature = "tokio")]
    pub(crate) fn pass_over(&mut self, tag: DeliveryTag) {
        self.channel.pass_over(tag.number());
    }

    /// Cancels a consumer that the program has dropped. Messages that still arrive for it are requeued.
    pub fn forget_consumer(&mut self, consumer: ConsumerId) {
        if self.check_open().is_ok() {
            self.channel.forget_consumer(consumer, self.shared);
        }
    }

    // ----- closing -----

    /// Closes the channel at once. Unconfirmed publishes get the outcome `Unknown`. If the server
    /// closes the channel too, the request fails with the server's reason.
    pub fn close(&mut self, request: Option<RequestId>, code: ReplyCode, text: ShortStr<'static>) {
        self.channel.close(request, true, code, text, self.shared);
    }

    /// Closes the channel because of a client-side error. The channel.close carries `code` and a description of
    /// `cause`.
    pub fn close_because(&mut self, code: ReplyCode, cause: CloseCause) {
        self.channel.close_because(code, cause, self.shared);
    }

    /// Closes the channel as soon as every publish and request has its outcome, and on RabbitMQ after acks have had time
    /// to take effect. In the meantime, calls that need an open channel fail.
    pub fn close_when_settled(&mut self, request: Option<RequestId>) {
        let (code, text) = (ReplyCode::REPLY_SUCCESS, ShortStr::default());
        self.channel.close(request, false, code, text, self.shared);
    }
}
