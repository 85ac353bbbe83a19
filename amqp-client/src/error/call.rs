//! Errors of individual calls, such as a publish or a request.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::content::Property;
use amqp_codec::{DecodeError, EncodeError, MethodId, ShortStr, TooLong};

use super::{BrokerText, Chain, Closed, MessageTooLarge};
use crate::message::Publication;

/// An invalid call. Nothing was sent.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum UsageError {
    /// The handshake is not complete.
    #[error("the connection is not open yet")]
    NotConnected,
    /// The connection is not open any more.
    #[error("the connection is {0}")]
    ConnectionClosed(Arc<Closed>),
    /// The channel is not open yet, is closing, or closed so long ago that the client no longer has the reason.
    #[error("the channel is not open")]
    NoChannel,
    /// The channel is not open any more.
    #[error("the channel is {0}")]
    ChannelClosed(Arc<Closed>),
    /// The channel is in a mode that does not allow the call.
    #[error("the channel's mode does not allow this")]
    WrongMode,
    /// The connection already has the maximum number of open channels.
    #[error(
        "all {max} channels of the connection are open: raise `channel_max` on the broker, and in \
         the options if you set it, or spread the work over several clients or connections"
    )]
    TooManyChannels {
        /// The negotiated `channel_max`, or what a limit of the user or the node leaves to a `Client`.
        max: u16,
    },
    /// A property of the message was set to an invalid value.
    #[error("the message's {0} cannot be sent unless {rule}", rule = rule_for(*.0))]
    InvalidProperty(Property),
    /// The message's headers are not a table that brokers accept.
    #[error("the message's headers cannot be sent: {0}")]
    InvalidHeaders(DecodeError),
    /// A name, key or other short string is longer than 255 bytes.
    #[error("the {field} has {len} bytes, and at most 255 can be sent")]
    StringTooLong {
        /// The name of the field that is too long, such as the routing key.
        field: &'static str,
        /// The length of the string in bytes.
        len: usize,
    },
    /// The [`Publication`] comes from a publish whose exchange or routing key was too long. Set a valid name before you
    /// publish the message again.
    #[error("the message has no destination, because its exchange or routing key was too long")]
    NameWasTooLong,
    /// A method or content header does not fit in a frame.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// An argument has a value that brokers refuse: a duration or length that is too large, or a float that is infinite
    /// or NaN.
    #[error("the argument {0:?} cannot be sent unless {rule}", rule = rule_for_argument(.0))]
    InvalidArgument(ShortStr<'static>),
    /// The name begins with `amq.`. Only the server creates queues and exchanges with such names.
    #[error("the name {0:?} is reserved for the server")]
    ReservedName(ShortStr<'static>),
    /// The call would change the default exchange (the exchange with the empty name). The server creates that exchange
    /// and binds every queue to it.
    #[error("the default exchange cannot be declared, deleted, bound or unbound")]
    DefaultExchange,
    /// The method always has a reply, and cannot be sent with no-wait.
    #[error("{0} cannot be sent with no-wait")]
    NeedsAnswer(MethodId),
    /// The channel already has a consumer with this tag.
    #[error("the channel already has a consumer with the tag {0:?}")]
    ConsumerTagInUse(ShortStr<'static>),
    /// A consumer that is started with no-wait needs a tag from the caller, because the server sends no consume-ok with
    /// a generated tag.
    #[error("a consumer that is started with no-wait needs a tag")]
    NoConsumerTag,
    /// A consumer of `amq.rabbitmq.reply-to` must be started without acks.
    #[error("amq.rabbitmq.reply-to can only be consumed without acks")]
    ReplyToWithAcks,
    /// The delivery tag is from another channel, or from an earlier channel with the same number.
    #[error("the delivery tag belongs to another channel")]
    ForeignDeliveryTag,
    /// The delivery was already acked, nacked or rejected, or needs no ack.
    #[error("delivery tag {0} is not outstanding")]
    UnknownDeliveryTag(u64),
    /// The queue is a stream, and streams do not support this method.
    #[error("a stream does not support {0}")]
    NotForStreams(MethodId),
    /// This function of [`ChannelView`](crate::proto::ChannelView) cannot send the method. Or a
    /// transaction cannot take a direct reply, because LavinMQ would corrupt the commit. Or an
    /// ordered publisher has several channels.
    #[error("{method} cannot be sent with this function: {advice}")]
    WrongFunction {
        /// The method that was not sent.
        method: MethodId,
        /// What to do instead.
        advice: &'static str,
    },
}

/// The error does not keep the value, so its text names all that the property has to satisfy.
fn rule_for(property: Property) -> &'static str {
    match property {
        Property::Headers => "names and CC/BCC keys have at most 255 bytes, and floats are finite",
        Property::Expiration => "it is whole milliseconds, up to ten years, in at most 255 bytes",
        Property::Timestamp => "it is in 1970 or later",
        _ => "it has at most 255 bytes",
    }
}

/// Like [`rule_for`], for an argument of a declaration, a binding or a consumer.
fn rule_for_argument(name: &ShortStr<'_>) -> &'static str {
    match name.as_bytes() {
        b"x-message-ttl" | b"x-consumer-timeout" => "it is at most ten years",
        b"x-expires" => "it is from one millisecond to ten years",
        b"x-max-age" => "it is at least one second",
        b"x-max-length" | b"x-max-length-bytes" => "it is below 2^63",
        b"x-max-priority" => "it is at least 1",
        b"x-stream-offset" => "it is an offset below 2^63, or a time in 1970 or later",
        _ => "its floats are finite",
    }
}

/// Converts the error that a caller gets when it builds a `ShortStr` itself. `TooLong` does not name a field, so
/// `field` is set to "string".
impl From<TooLong> for UsageError {
    fn from(TooLong { len }: TooLong) -> Self {
        UsageError::StringTooLong {
            field: "string",
            len,
        }
    }
}

/// Why a publish was not sent. The caller gets the message back in a [`PublishError`].
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum NotSent {
    /// The channel has reached its limit on publishes or bytes in flight, the outgoing buffer is full, or the broker
    /// has paused the channel (channel.flow). Or the message has to wait for a request of the channel, such as a commit.
    #[error("there is no room for the message now")]
    Full,
    /// The channel is at its in-flight limit because of timed-out publishes. A timed-out publish counts as in flight
    /// until the broker confirms it. If the confirms never arrive, the channel accepts no more messages, and you must
    /// open another channel.
    ///
    /// With `ConfirmOptions::without_return_numbers` set, a single unconfirmed mandatory publish blocks all later
    /// ones that look like it.
    #[error(
        "there is no room until the broker confirms publishes that timed out (count: {timed_out}): open another channel"
    )]
    Unconfirmed {
        /// How many publishes have timed out.
        timed_out: usize,
    },
    /// The broker has blocked the connection (connection.blocked).
    #[error("the broker has blocked the connection")]
    Blocked,
    /// The call is invalid.
    #[error(transparent)]
    Usage(#[from] UsageError),
}

/// The error for a publish that was not sent. It contains the unsent message.
/// `{:#}` also shows the causes.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub struct PublishError {
    /// Why the message was not sent.
    #[source]
    pub reason: NotSent,
    /// The message, with its exchange and routing key. A name that was too long is replaced, as [`Publication`]
    /// describes.
    pub publication: Box<Publication>,
}

impl fmt::Display for PublishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return Chain(self).fmt(f);
        }
        let reply = BrokerText(self.reason.closed());
        write!(f, "the message was not sent{reply}")
    }
}

impl UsageError {
    pub(crate) fn closed(&self) -> Option<&Closed> {
        match self {
            UsageError::ConnectionClosed(closed) | UsageError::ChannelClosed(closed) => {
                Some(closed)
            }
            _ => None,
        }
    }
}

impl NotSent {
    /// Whether a later attempt to send the same message on the same channel can succeed.
    pub fn is_temporary(&self) -> bool {
        match self {
            NotSent::Full | NotSent::Unconfirmed { .. } | NotSent::Blocked => true,
            NotSent::Usage(_) => false,
        }
    }

    /// Returns how the channel or connection ended, or `None` if the publish failed for another reason.
    pub fn closed(&self) -> Option<&Closed> {
        match self {
            NotSent::Usage(error) => error.closed(),
            NotSent::Full | NotSent::Unconfirmed { .. } | NotSent::Blocked => None,
        }
    }
}

impl PublishError {
    #[cold]
    pub(crate) fn new(reason: NotSent, publication: Publication) -> Self {
        PublishError {
            reason,
            publication: Box::new(publication),
        }
    }
}

/// Why a request got no reply. `{:#}` also shows the causes.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The channel ended before the reply arrived.
    ChannelClosed {
        /// The request's method.
        method: MethodId,
        /// How the channel ended.
        #[source]
        closed: Arc<Closed>,
    },
    /// The connection ended before the reply arrived.
    ConnectionClosed {
        /// The request's method.
        method: MethodId,
        /// How the connection ended.
        #[source]
        closed: Arc<Closed>,
    },
    /// The request is invalid, and was not sent.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// No reply came within the RPC deadline, or within the close deadline for a close. The method may still take
    /// effect. The request is [abandoned](crate::proto::ChannelView::abandon).
    TimedOut {
        /// The request's method.
        method: MethodId,
        /// The deadline that has passed.
        after: Duration,
    },
    /// Like [`TimedOut`](Self::TimedOut), but the tokio driver was not reading the connection,
    /// because the buffer of a consumer was full.
    ConnectionStalled {
        /// The request's method.
        method: MethodId,
        /// The deadline that has passed.
        after: Duration,
    },
    /// The reply to basic.get was a message above the limits. The channel stays open.
    #[error(transparent)]
    MessageTooLarge(Box<MessageTooLarge>),
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            _ if f.alternate() => Chain(self).fmt(f),
            RequestError::ChannelClosed { method, closed } => write!(
                f,
                "{method} was not answered before the channel ended{}",
                BrokerText(Some(closed))
            ),
            RequestError::ConnectionClosed { method, closed } => write!(
                f,
                "{method} was not answered before the connection ended{}",
                BrokerText(Some(closed))
            ),
            RequestError::Usage(error) => error.fmt(f),
            RequestError::TimedOut { method, after } => {
                write!(f, "{method} was not answered within {after:?}")
            }
            RequestError::ConnectionStalled { method, after } => {
                write!(f, "{method} was not answered within {after:?}: {STALLED}")
            }
            RequestError::MessageTooLarge(error) => error.fmt(f),
        }
    }
}

/// The cause of a timeout during a stall, and its remedy.
pub(crate) const STALLED: &str = "a consumer's unread deliveries stall the connection \
    (give that consumer acks and a prefetch limit, or a connection of its own)";
