//! Sends any method of the codec, without letting it bypass the channel's state.

use amqp_codec::{Direction, Limits, Method, MethodFields, MethodId, basic, queue};

use super::ChannelView;
use crate::config::ConfirmOptions;
use crate::error::UsageError;
use crate::proto::channel::Mode;
use crate::proto::delivery::{DeliveryTag, Settle};
use crate::proto::ids::RequestId;
use crate::proto::publishes::PublishData;
use crate::proto::queue_types::KnownType;

impl<P: PublishData> ChannelView<'_, P> {
    /// Sends a method that has a reply, as soon as all earlier ones on the channel have been answered. The reply arrives
    /// as [`Event::Reply`](crate::proto::Event::Reply).
    ///
    /// A method that has a function of its own, such as confirm.select or basic.get, has the effect of that function.
    ///
    /// # Errors
    /// Fails if the channel is not open, if the method does not fit in a frame, or if its own function would fail. A
    /// method without a reply, or one that a client does not send on an open channel, is refused with
    /// [`UsageError::WrongFunction`]. basic.recover is refused with [`UsageError::NotForStreams`] while
    /// the channel reads a stream, or may have unsettled deliveries from one.
    pub fn call(
        &mut self,
        request: RequestId,
        method: &impl MethodFields,
    ) -> Result<(), UsageError> {
        self.check(method)?;
        let (id, payload): (MethodId, Vec<u8>) = encoded(method)?;
        let decoded: Option<Method<'_>> = Method::decode(&payload, &Limits::default()).ok();
        if !has_reply(id, decoded.as_ref()) || !belongs_on_a_channel(id) {
            return Err(wrong_function(id, "it has no reply, so use `send`"));
        }
        match (decoded, &self.channel.mode) {
            // To select the same mode again changes nothing.
            (Some(Method::ConfirmSelect(_)), Mode::Confirm(_))
            | (Some(Method::TxSelect(_)), Mode::Tx(_)) => {}
            (Some(Method::ConfirmSelect(_)), _) => {
                return self.select_confirms(request, ConfirmOptions::default());
            }
            (Some(Method::TxSelect(_)), _) => return self.select_tx(request),
            (Some(Method::TxCommit(_)), _) => return self.commit(request),
            (Some(Method::TxRollback(_)), _) => return self.rollback(request),
            (Some(Method::BasicConsume(consume)), _) => {
                return self.consume(request, &consume, None);
            }
            (Some(Method::BasicCancel(it)), _) => {
                return self.cancel(request, it.consumer_tag.into_owned());
            }
            (Some(Method::BasicGet(get)), _) => return self.get(request, &get),
            (Some(Method::QueueDeclare(declare)), _) => {
                self.channel.declare_queue(request, &declare, self.shared);
                return Ok(());
            }
            (
                Some(
                    Method::QueueDelete(queue::Delete { queue, .. })
                    | Method::QueuePurge(queue::Purge { queue, .. })
                    | Method::QueueBind(queue::Bind { queue, .. }),
                ),
                _,
            ) => {
                self.channel
                    .call_for_queue(request, method, &queue, self.shared);
                return Ok(());
            }
            (Some(Method::BasicQos(qos)), _) if qos.global && qos.prefetch_size == 0 => {
                return self.set_shared_prefetch(request, qos.prefetch_count);
            }
            (Some(Method::BasicRecover(_)), _) => self.channel.check_recover(self.shared)?,
            (Some(Method::ChannelFlow(flow)), _) => self.channel.wants_deliveries = flow.active,
            (Some(Method::ChannelClose(close)), _) => {
                self.close(
                    Some(request),
                    close.reply_code,
                    close.reply_text.into_owned(),
                );
                return Ok(());
            }
            _ => {}
        }
        self.channel.call(request, method, self.shared);
        Ok(())
    }

    /// Sends a method that has no reply, such as a declaration with `no_wait` set. An ack, nack or reject has the effect
    /// of [`settle`](Self::settle).
    ///
    /// # Errors
    /// Fails if the channel is not open, if the method does not fit in a frame, or if `settle` would fail. These are
    /// refused with [`UsageError::WrongFunction`]: a method with a reply, a publish, a consume, a select, and a method
    /// that a client does not send on an open channel.
    pub fn send(&mut self, method: &impl MethodFields) -> Result<(), UsageError> {
        self.check(method)?;
        let (id, payload): (MethodId, Vec<u8>) = encoded(method)?;
        let decoded: Option<Method<'_>> = Method::decode(&payload, &Limits::default()).ok();
        let has_own_function: bool =
            matches!(id, MethodId::BASIC_CONSUME | MethodId::CONFIRM_SELECT);
        // If the method exceeds the limits of decoding, its no-wait flag is unknown, and the caller is believed.
        let is_answered: bool = decoded.is_some() && has_reply(id, decoded.as_ref());
        if is_answered || has_own_function || !belongs_on_a_channel(id) {
            return Err(wrong_function(id, "it has a reply, so use `call`"));
        }
        match decoded {
            Some(Method::BasicAck(it)) => {
                self.settle_number(it.delivery_tag, it.multiple, Settle::Ack)?
            }
            Some(Method::BasicNack(nack)) => {
                let requeue: bool = nack.requeue;
                self.settle_number(nack.delivery_tag, nack.multiple, Settle::Nack { requeue })?;
            }
            Some(Method::BasicReject(reject)) => {
                let requeue: bool = reject.requeue;
                self.settle_number(reject.delivery_tag, false, Settle::Reject { requeue })?;
            }
            // The channel needs the replies to these two, to know which deliveries can still arrive.
            Some(Method::BasicCancel(it)) => {
                self.channel
                    .cancel(None, it.consumer_tag.into_owned(), self.shared)
            }
            Some(Method::BasicRecoverAsync(basic::RecoverAsync { requeue, .. })) => {
                self.channel.check_recover(self.shared)?;
                let recover = basic::Recover {
                    requeue,
                    ..Default::default()
                };
                self.channel.recover(&recover, self.shared);
            }
            Some(Method::QueueDeclare(declare))
                if KnownType::after(&declare) == KnownType::Quorum =>
            {
                self.note_queue_type(&declare.queue, KnownType::Quorum);
                self.channel.send(method, self.shared);
            }
            Some(Method::QueueDelete(delete)) => {
                self.shared.queue_types.forget(&delete.queue);
                self.channel.send(method, self.shared);
            }
            _ => self.channel.send(method, self.shared),
        }
        Ok(())
    }

    fn settle_number(&mut self, tag: u64, multiple: bool, how: Settle) -> Result<(), UsageError> {
        // With `multiple`, 0 stands for all deliveries.
        let tag: Option<u64> = match (tag, multiple) {
            (0, true) => self.channel.unsettled.iter().last(),
            _ => Some(tag),
        };
        let Some(tag) = tag else { return Ok(()) };
        let tag = DeliveryTag {
            channel: self.channel.id,
            tag,
            needs_ack: true,
        };
        self.settle_up_to(tag, multiple, how)
    }
}

/// Returns the id of a method, and the payload of its frame. Decoding that is the way to read a method of any type.
fn encoded<M: MethodFields>(method: &M) -> Result<(MethodId, Vec<u8>), UsageError> {
    let mut payload: Vec<u8> = [M::ID.class, M::ID.method].map(u16::to_be_bytes).concat();
    method.encode_fields(&mut payload)?;
    Ok((M::ID, payload))
}

fn has_reply(id: MethodId, method: Option<&Method<'_>>) -> bool {
    !id.replies().is_empty() && !method.is_some_and(Method::no_wait)
}

/// Whether the program may send this method on an open channel, without a content.
fn belongs_on_a_channel(id: MethodId) -> bool {
    let is_ours: bool = matches!(
        id,
        MethodId::CHANNEL_OPEN
            | MethodId::CHANNEL_CLOSE_OK
            | MethodId::CHANNEL_FLOW_OK
            | MethodId::BASIC_CANCEL_OK
    );
    !is_ours
        && !id.carries_content()
        && id.class != MethodId::CONNECTION_CLOSE.class
        && id.direction() != Some(Direction::ToClient)
}

/// `otherwise` is the advice for a method that the other of `call` and `send` would take.
fn wrong_function(method: MethodId, otherwise: &'static str) -> UsageError {
    let advice: &str = match method {
        MethodId::BASIC_PUBLISH => "use `publish`",
        MethodId::BASIC_CONSUME => "use `consume` or `consume_no_wait`",
        MethodId::CONFIRM_SELECT => "use `select_confirms`",
        MethodId::CHANNEL_OPEN => "use `Connection::open_channel`",
        _ if !belongs_on_a_channel(method) => "only the connection or the server sends it",
        _ => otherwise,
    };
    UsageError::WrongFunction { method, advice }
}
