//! Passes methods and messages between a client's [`server::Connection`] and the broker, for a
//! proxy. No conversion copies a body.

use amqp_codec::{Method, MethodId, ReplyCode, basic, channel, server, tx};

use super::delivery::{Delivery, DeliveryTag, Settle};
use super::event::Reply;
use super::ids::RequestId;
use super::publishes::PublishData;
use super::view::ChannelView;
use crate::config::ConfirmOptions;
use crate::error::{Closed, Initiator, MessageTooLarge, UsageError};
use crate::message::{Message, Publication};
use crate::outcome::{Outcome, UnknownReason};

/// The connection to a client of the proxy. It keeps the broker's tag for each of its deliveries.
type Client = server::Connection<DeliveryTag>;

impl<P: PublishData> ChannelView<'_, P> {
    /// Like [`call`](Self::call), for the method of a [`server::Event::Request`]. It differs in what
    /// a proxy needs:
    ///
    /// - It clears `no_wait`, because `server` waits for an answer even if its client does not.
    /// - confirm.select leaves messages [as they are](ConfirmOptions::without_return_numbers), and
    ///   sets no timeout for confirms. That is the client's choice.
    /// - channel.close waits for confirms, like [`close_when_settled`](Self::close_when_settled).
    ///
    /// The first confirm.select of a channel takes the default options, which add return numbers.
    /// For other options, call [`select_confirms`](Self::select_confirms) in its place.
    ///
    /// # Errors
    /// Fails like `call`. That includes channel.open, for which a proxy calls
    /// [`open_channel`](super::Connection::open_channel).
    pub fn forward(&mut self, request: RequestId, method: Method<'_>) -> Result<(), UsageError> {
        macro_rules! call {
            (with_no_wait: $($optional:ident)*; others: $($always:ident)*) => {
                match method {
                    $(Method::$optional(mut fields) => {
                        fields.no_wait = false;
                        self.call(request, &fields)
                    })*
                    $(Method::$always(fields) => self.call(request, &fields),)*
                    other => Err(UsageError::WrongFunction {
                        method: other.id(),
                        advice: "it is no request that a client makes on an open channel",
                    }),
                }
            };
        }
        if let Method::ChannelClose(close) = method {
            let code = close.reply_code;
            let text = close.reply_text.into_owned();
            (self.channel).close(Some(request), false, code, text, self.shared);
            return Ok(());
        }
        if matches!(method, Method::ConfirmSelect(_)) && self.confirm_status().is_none() {
            let options = ConfirmOptions::default().without_return_numbers();
            return self.select_confirms(request, options.timeout(None));
        }
        call! {
            with_no_wait: ExchangeDeclare ExchangeDelete ExchangeBind ExchangeUnbind QueueDeclare
                QueueBind QueuePurge QueueDelete BasicConsume BasicCancel ConfirmSelect;
            others: ChannelOpen ChannelFlow AccessRequest QueueUnbind BasicQos BasicGet
                BasicRecover TxSelect TxCommit TxRollback
        }
    }
}

impl Reply {
    /// Answers the request of a client's channel with this reply of the broker. Each message in the
    /// reply passes through `edit`, which may be [`identity`](std::convert::identity).
    ///
    /// Nothing is sent unless the channel waits for such a reply, so the proxy may make requests of
    /// its own. If the channel has ended, the message of a basic.get stays unsettled until the
    /// broker's channel closes.
    pub fn forward(
        self,
        client: &mut Client,
        channel: server::ChannelId,
        mut edit: impl FnMut(server::Message) -> server::Message,
    ) {
        let (returns, answer) = match self {
            Reply::Method(method) => (Vec::new(), method),
            Reply::Channel(_) => (Vec::new(), channel::OpenOk::default().into()),
            Reply::Committed(returns) => (returns, tx::CommitOk {}.into()),
            Reply::RolledBack(returns) => (returns, tx::RollbackOk {}.into()),
            Reply::Got(None) => (Vec::new(), basic::GetEmpty::default().into()),
            Reply::Got(Some((delivery, ready))) => {
                let tag = delivery.tag();
                let redelivered = server::Redelivered(delivery.redelivered());
                let _ = client.reply_get(channel, &edit(delivery.into()), redelivered, ready, tag);
                return;
            }
        };
        for returned in returns {
            client.return_on(
                channel,
                returned.code,
                &edit((&returned.publication).into()),
            );
        }
        let is_answer = |request: MethodId| request.replies().contains(&answer.id());
        // A commit counts as unanswered even after the end of its channel.
        if client.awaited(channel).is_some_and(is_answer) || answer.id() == MethodId::TX_COMMIT_OK {
            client.reply(channel, answer);
        }
    }
}

impl Outcome {
    /// Answers a client's publish with this outcome: an ack, a return and an ack, or a nack. A
    /// returned message passes through `edit`.
    ///
    /// If the broker has closed the channel, or has blamed this publish for closing the connection,
    /// the client gets that close. Any other [unknown](Outcome::Unknown) outcome becomes a nack, so
    /// the client may publish a duplicate.
    pub fn forward(
        self,
        client: &mut Client,
        publish: server::PublishId,
        edit: impl FnOnce(server::Message) -> server::Message,
    ) {
        match self {
            Outcome::Acked => client.confirm(publish),
            Outcome::Returned(returned) => {
                let message = edit((&returned.publication).into());
                client.return_message(publish, returned.code, &message);
                client.confirm(publish);
            }
            Outcome::Unknown {
                reason: UnknownReason::ChannelClosed(closed) | UnknownReason::Refused(closed),
                ..
            } => client.fail_with(publish.channel(), &*closed),
            Outcome::Nacked(_) | Outcome::Unknown { .. } => client.reject(publish),
        }
    }
}

/// For [`server::Connection::fail_with`]. The broker's refusal keeps its code, text and method. Any
/// other end, such as a lost transport, becomes 320, which closes the client's connection.
impl From<&Closed> for channel::Close<'static> {
    fn from(closed: &Closed) -> Self {
        if closed.initiator != Initiator::Server || closed.code == ReplyCode::REPLY_SUCCESS {
            let text = "CONNECTION_FORCED - the connection to the broker has failed";
            return channel::Close::new(ReplyCode::CONNECTION_FORCED, text);
        }
        let method = closed.method.unwrap_or_default();
        channel::Close {
            reply_code: closed.code,
            reply_text: closed.text.clone(),
            class_id: method.class,
            method_id: method.method,
        }
    }
}

impl Delivery {
    /// Delivers the message to a client's consumer, after it has passed through `edit`. Accepts the
    /// consumer first, because a delivery can come before the reply to its basic.consume.
    ///
    /// Unless the result is `Unsettled`, it has the broker's tag, which no event of the client will
    /// return.
    pub fn forward(
        self,
        client: &mut Client,
        consumer: server::ConsumerId,
        edit: impl FnOnce(server::Message) -> server::Message,
    ) -> server::Delivered<DeliveryTag> {
        let tag = self.tag();
        let redelivered = server::Redelivered(self.redelivered());
        client.accept_consumer(consumer);
        client.deliver(consumer, &edit(self.into()), redelivered, tag)
    }
}

impl Settle {
    /// How to settle with the broker what a client has settled, from the fields of
    /// [`server::Event::Settled`] or [`server::Settlement`]. basic.recover becomes a nack.
    pub fn from_client(outcome: server::Outcome, method: MethodId) -> Self {
        let requeue = outcome == server::Outcome::Requeued;
        match (outcome, method) {
            (server::Outcome::Acked, _) => Settle::Ack,
            (_, MethodId::BASIC_REJECT) => Settle::Reject { requeue },
            (server::Outcome::Requeued | server::Outcome::Rejected, _) => Settle::Nack { requeue },
        }
    }
}

/// Keeps the route, the mandatory flag and all properties. Fails for a publish whose body was
/// [skipped](server::Publish::too_large).
///
/// A channel that adds [`RETURN_NUMBER`](crate::RETURN_NUMBER) replaces the client's header of that
/// name. One that has got its confirm.select from [`ChannelView::forward`] does not.
impl TryFrom<&server::Publish> for Publication {
    type Error = Box<MessageTooLarge>;

    fn try_from(publish: &server::Publish) -> Result<Self, Self::Error> {
        let exchange = publish.message.exchange().into_owned();
        let routing_key = publish.message.routing_key().into_owned();
        let properties = publish.message.properties();
        if let Some(size) = publish.too_large {
            return Err(Box::new(MessageTooLarge {
                size,
                exchange,
                routing_key,
                message_id: properties.message_id.map(|id| id.into_owned()),
            }));
        }

        let mut message = Message::verbatim(publish.message.to_body(), &properties);
        if publish.mandatory {
            message.set_mandatory();
        }
        Ok(Publication {
            exchange,
            routing_key,
            message,
        })
    }
}

/// For a message that the broker has returned.
impl From<&Publication> for server::Message {
    fn from(publication: &Publication) -> Self {
        let Publication {
            exchange,
            routing_key,
            message,
        } = publication;
        let body = message.body().clone();
        server::Message::new(exchange, routing_key, &message.properties(), body)
    }
}

/// Take the [`tag`](Delivery::tag) and [`redelivered`](Delivery::redelivered) first.
impl From<Delivery> for server::Message {
    fn from(delivery: Delivery) -> Self {
        delivery.into_content().into()
    }
}
