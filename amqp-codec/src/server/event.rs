use std::borrow::ToOwned;
use std::fmt;
use std::string::String;
use std::time::Duration;
use std::vec::Vec;

use super::Message;
use crate::basic;
use crate::connection::StartOk;
use crate::{LongStr, Method, MethodId, ReplyCode, ShortStr, Table};

/// What a connection tells its broker. `D` is what the broker keeps for a delivery until the client settles it.
#[derive(Debug)]
pub enum Event<D> {
    /// The client logs in, or answers a [`challenge`](super::Connection::challenge).
    Login(Login),
    /// The client chooses a virtual host.
    Open {
        /// The name of the virtual host. Clients choose `/` by default.
        virtual_host: ShortStr<'static>,
    },
    /// A synchronous method that only the broker can answer: exchange.declare, delete, bind and unbind; queue.declare, bind,
    /// unbind, purge and delete; basic.get; tx.commit and rollback; connection.update-secret (on [`ChannelId::CONNECTION`]).
    /// Each [`Decision`](super::Decision) that the broker takes adds its method.
    ///
    /// An empty queue name has been replaced by the channel's last declared queue. The channel's next frames wait until
    /// the request is answered. With [`Config::new`](super::Config::new), the connection answers
    /// tx.rollback itself.
    Request {
        /// The channel.
        channel: ChannelId,
        /// The method.
        method: Method<'static>,
    },
    /// The client starts a consumer.
    Consume {
        /// The consumer's id, for [`deliver`](super::Connection::deliver).
        consumer: ConsumerId,
        /// The method. An empty queue name and an empty consumer tag have been replaced.
        consume: basic::Consume<'static>,
    },
    /// The client published a message.
    Publish(Publish),
    /// The client settled deliveries.
    Settled {
        /// The channel.
        channel: ChannelId,
        /// What the client wants to happen with the messages.
        outcome: Outcome,
        /// How the client has said so: basic.ack, nack, reject or recover, which stands for
        /// recover-async too. RabbitMQ 4.3 counts a reject against the delivery limit of a quorum
        /// queue, but not a nack.
        method: MethodId,
        /// What the broker kept for each delivery, in the order of the deliveries.
        deliveries: Vec<D>,
    },
    /// The consumer can take deliveries again after it had no room, whichever call said so.
    ///
    /// Consumers share the output and the prefetch of their channel. Serve them in the order of
    /// these events, and they take turns.
    Room {
        /// The consumer.
        consumer: ConsumerId,
    },
    /// The client cancelled a consumer. Its unsettled deliveries stay with the channel.
    Cancelled {
        /// The consumer.
        consumer: ConsumerId,
    },
    /// A channel has ended, whoever closed it. If the connection ends, each of its channels ends first.
    ChannelClosed {
        /// The channel.
        channel: ChannelId,
        /// Who ended the channel.
        ended: ChannelEnded,
        /// The consumers that ended with it.
        consumers: Vec<ConsumerId>,
        /// What the broker kept for deliveries that were not settled, in the order of the deliveries: messages to be
        /// requeued.
        unsettled: Vec<D>,
    },
    /// The connection has ended. The last event: write the remaining output, then end the transport.
    Closed(Ended),
}

impl<D> Event<D> {
    /// The channel that the event is about, or [`ChannelId::CONNECTION`].
    pub fn channel(&self) -> ChannelId {
        match self {
            Event::Login(_) | Event::Open { .. } | Event::Closed(_) => ChannelId::CONNECTION,
            Event::Request { channel, .. }
            | Event::Settled { channel, .. }
            | Event::ChannelClosed { channel, .. } => *channel,
            Event::Consume { consumer, .. }
            | Event::Room { consumer }
            | Event::Cancelled { consumer } => consumer.channel,
            Event::Publish(publish) => publish.id.channel,
        }
    }
}

/// A client's credentials.
#[derive(Clone)]
pub struct Login {
    /// The mechanism the client chose, one of [`Config::mechanisms`](super::Config::mechanisms).
    pub mechanism: ShortStr<'static>,
    /// The mechanism's data, from start-ok or secure-ok.
    pub response: LongStr<'static>,
    /// What the client says about itself: product, version, capabilities, `connection_name`.
    pub client_properties: Table<'static>,
}

impl Login {
    /// User name and password, for the mechanisms `PLAIN` and `AMQPLAIN`. `None` for others, and for malformed data.
    pub fn user_and_password(&self) -> Option<(String, String)> {
        let start_ok = StartOk {
            mechanism: self.mechanism.as_borrowed(),
            response: self.response.as_borrowed(),
            ..Default::default()
        };
        let (user, password) = start_ok.user_and_password()?;
        Some((user.to_owned(), password.to_owned()))
    }
}

/// Does not show the response, which contains the password.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login")
            .field("mechanism", &self.mechanism)
            .field("client_properties", &self.client_properties)
            .finish_non_exhaustive()
    }
}

/// A published message.
#[derive(Debug)]
pub struct Publish {
    /// Identifies the publish in [`confirm`](super::Connection::confirm), [`reject`](super::Connection::reject) and
    /// [`return_message`](super::Connection::return_message).
    pub id: PublishId,
    /// The message.
    pub message: Message,
    /// The client wants the message returned if no queue takes it.
    pub mandatory: bool,
    /// The channel is transactional: the message counts when the broker answers tx.commit, and is dropped when it answers
    /// tx.rollback or the channel closes. With [`Config::new`](super::Config::new), such a publish
    /// comes only as a part of a [`Commit`].
    pub in_transaction: bool,
    /// The size of a body above `message_max`, which `message` lacks. Do not store such a message:
    /// [`reject`](super::Connection::reject) it, or fail its channel if that has no confirms.
    /// Always `None` unless the broker takes [`Decision::TooLarge`](super::Decision::TooLarge).
    pub too_large: Option<u64>,
}

/// All that a transaction does, from [`take_commit`](super::Connection::take_commit). The broker
/// stores all of it or nothing.
#[derive(Debug)]
#[non_exhaustive]
pub struct Commit<D> {
    /// The publishes, in their order. The answer to the commit stands for their confirms. Empty if
    /// `transaction_max` is `None`, because the broker has got them as events then.
    pub publishes: Vec<Publish>,
    /// The acks, nacks and rejects, in their order.
    pub settlements: Vec<Settlement<D>>,
}

/// Deliveries that a client has settled in the same way, in a transaction.
#[derive(Debug)]
#[non_exhaustive]
pub struct Settlement<D> {
    /// What the client wants to happen with the messages.
    pub outcome: Outcome,
    /// The method that it used for them: basic.ack, nack or reject.
    pub method: MethodId,
    /// What the broker kept for each delivery, in the order of the deliveries.
    pub deliveries: Vec<D>,
}

/// Room for one delivery, from [`try_reserve`](super::Connection::try_reserve). Give it back to the
/// same connection. If it is dropped instead, the room stays taken until the consumer ends.
#[derive(Debug)]
#[must_use = "pass it to `deliver_reserved` or `cancel_reservation`"]
pub struct Reservation {
    pub(super) consumer: ConsumerId,
    pub(super) serial: u64,
}

impl Reservation {
    /// The consumer that has the room.
    pub fn consumer(&self) -> ConsumerId {
        self.consumer
    }
}

/// What a client wants to happen with the messages it settles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// basic.ack: the messages have been processed.
    Acked,
    /// basic.nack, basic.reject or basic.recover with requeue: the messages go back to their queue, marked as
    /// redelivered.
    Requeued,
    /// basic.nack or basic.reject without requeue: the messages are dropped, or dead-lettered with the reason
    /// `rejected`.
    Rejected,
}

/// Whether a message was delivered before, to this client or another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redelivered(pub bool);

/// The result of a delivery. Returns what the broker wanted to keep for it, except for [`Unsettled`](Self::Unsettled).
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub enum Delivered<D> {
    /// The message was sent, and the client must settle it. [`Event::Settled`] or [`Event::ChannelClosed`] returns `D`.
    Unsettled,
    /// The message was sent and needs no acknowledgement.
    Settled(D),
    /// The message was not sent: prefetch is exhausted, or the client does not read. [`Event::Room`] follows.
    NoRoom(D),
    /// The message was not sent: the consumer or the channel has ended.
    Gone(D),
}

/// Identifies a channel from its opening to its end. If a client closes channel 1 and opens it again, the channel has a
/// new id.
///
/// The ids of two connections can be equal, unless the connections come from
/// [`accept_with_id`](super::Connection::accept_with_id).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelId {
    /// The connection's id above the 16 bits of the channel number. They share a word, because ids
    /// are copied and compared for each message.
    address: u64,
    serial: u64,
}

impl ChannelId {
    /// Channel 0: the connection itself. It is the same for every connection.
    pub const CONNECTION: ChannelId = ChannelId::new(0, 0, 0);

    pub(super) const fn new(connection: u64, number: u16, serial: u64) -> Self {
        ChannelId {
            address: (connection << u16::BITS) | number as u64,
            serial,
        }
    }

    /// The channel number on the wire.
    #[expect(clippy::cast_possible_truncation, reason = "takes the low 16 bits")]
    pub fn number(self) -> u16 {
        self.address as u16
    }

    pub(super) fn belongs_to(self, connection: u64) -> bool {
        self == Self::CONNECTION || self == Self::new(connection, self.number(), self.serial)
    }
}

impl fmt::Debug for ChannelId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChannelId")
            .field("connection", &(self.address >> u16::BITS))
            .field("number", &self.number())
            .field("serial", &self.serial)
            .finish()
    }
}

/// Identifies a consumer of a connection. An id is not reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId {
    pub(super) channel: ChannelId,
    pub(super) serial: u64,
}

impl ConsumerId {
    /// The consumer's channel.
    pub fn channel(self) -> ChannelId {
        self.channel
    }
}

/// Identifies a publish on a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublishId {
    pub(super) channel: ChannelId,
    pub(super) number: u64,
    /// Its entry among the unanswered publishes; 0 if it has none.
    pub(super) serial: u64,
}

impl PublishId {
    /// The channel.
    pub fn channel(self) -> ChannelId {
        self.channel
    }

    /// The delivery tag in the confirm, counted from confirm.select on; 0 without confirms.
    pub fn number(self) -> u64 {
        self.number
    }
}

/// How a channel ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChannelEnded {
    /// The client closed the channel.
    ByClient {
        /// The reply code; [`ReplyCode::REPLY_SUCCESS`] if nothing went wrong.
        code: ReplyCode,
        /// The reply text.
        text: String,
    },
    /// The broker closed the channel, or the client broke a rule.
    ByServer {
        /// The reply code that the client was sent.
        code: ReplyCode,
        /// The reply text that the client was sent.
        text: String,
    },
    /// The connection ended. [`Event::Closed`] follows.
    WithConnection,
}

/// How a connection ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Ended {
    /// The client closed the connection.
    #[error("the client closed the connection: {code} {text}")]
    ByClient {
        /// The reply code; [`ReplyCode::REPLY_SUCCESS`] if nothing went wrong.
        code: ReplyCode,
        /// The reply text.
        text: String,
    },
    /// The broker closed the connection, or the client broke the protocol.
    #[error("the server closed the connection: {} {text}", .code.0)]
    ByServer {
        /// The reply code that the client was sent.
        code: ReplyCode,
        /// The reply text that the client was sent.
        text: String,
    },
    /// The broker refused the login, and the client does not understand connection.close at that stage.
    #[error("the login was refused: {0}")]
    LoginRefused(String),
    /// The client uses another protocol or another version.
    #[error("the client does not speak AMQP 0-9-1")]
    WrongProtocol,
    /// The client broke the protocol before the connection was open. The connection ends without connection.close, as
    /// the specification requires.
    #[error("the client broke the protocol during the handshake: {0}")]
    InvalidHandshake(String),
    /// The connection was not open in time.
    #[error("the handshake took more than {0:?}")]
    HandshakeTimeout(Duration),
    /// The client was silent for two heartbeat intervals.
    #[error("the client sent nothing for {0:?}")]
    HeartbeatTimeout(Duration),
    /// The transport ended without connection.close.
    #[error("the client ended the transport without closing the connection")]
    Disconnected,
}
