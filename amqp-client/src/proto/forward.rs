//! Passes methods and messages between a client's [`server::Connection`] and the broker, for a
//! proxy. No conversion copies a body.

use amqp_codec::{Method, MethodId, ReplyCode, basic, channel, server, tx};

use super::{ChannelView, Delivery, DeliveryTag, PublishData, Reply, RequestId, Settle};
use crate::error::{Closed, Initiator, MessageTooLarge, UsageError};
use crate::message::{Message, Publication};
use crate::outcome::Outcome;

/// The connection to a client of the proxy. It keeps the broker's tag for each of its deliveries.
type Client = server::Connection<DeliveryTag>;

impl<P: PublishData> ChannelView<'_, P> {
    /// Like [`call`](Self::call), for the method of a [`server::Event::Request`]. Clears `no_wait`,
    /// because `server` waits for an answer even if its client does not.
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
        call! {
            with_no_wait: ExchangeDeclare ExchangeDelete ExchangeBind ExchangeUnbind QueueDeclare
                QueueBind QueuePurge QueueDelete BasicConsume BasicCancel ConfirmSelect;
            others: ChannelOpen ChannelFlow ChannelClose AccessRequest QueueUnbind BasicQos BasicGet
                BasicRecover TxSelect TxCommit TxRollback
        }
    }
}

impl Reply {
    /// Answers the request of a client's channel with this reply of the broker. Each message in the
    /// reply passes through `edit`, which may be [`identity`](std::convert::identity).
    ///
    /// If the client's channel has ended, nothing is sent, and the message of a basic.get stays
    /// unsettled until the broker's channel closes.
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
        client.reply(channel, answer);
    }
}

impl Outcome {
    /// Answers a client's publish with this outcome: an ack, a return and an ack, or a nack. A
    /// returned message passes through `edit`.
    ///
    /// An [unknown](Outcome::Unknown) outcome becomes a nack, so the client may publish a duplicate.
    /// If the outcome is unknown because the broker has closed the channel, close the client's
    /// channel in its place, as the broker would.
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
/// name, so a proxy chooses [`without_return_numbers`](crate::ConfirmOptions::without_return_numbers).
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
