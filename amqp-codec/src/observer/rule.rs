//! The rules that the observer checks.

use core::fmt;

use crate::MethodId;

/// One end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Side {
    /// The end that opened the connection.
    Client,
    /// The broker.
    Server,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Client => "client",
            Self::Server => "server",
        })
    }
}

/// One side has broken a rule. `Display` says so in a sentence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the {side} {rule} (channel {channel})")]
#[non_exhaustive]
pub struct Breach {
    /// The side at fault.
    pub side: Side,
    /// The number of the channel.
    pub channel: u16,
    /// What that side did.
    pub rule: Rule,
}

/// A way to break the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum Rule {
    /// This method is on a channel that is not open.
    #[error("used a channel that is not open, for {0}")]
    ChannelNotOpen(MethodId),
    /// The client opened an open channel.
    #[error("opened a channel that is open")]
    ChannelOpenedTwice,
    /// A message has too few frames, too many, or has them in the wrong order.
    #[error("sent the frames of a message out of order")]
    ContentOrder,
    /// This method mixes confirms and transactions, or ends a transaction without tx.select.
    #[error("sent {0} on a channel in another mode")]
    WrongMode(MethodId),
    /// The server answered a get, a commit or a rollback that the client has not sent.
    #[error("sent {0} without a request")]
    UnrequestedReply(MethodId),
    /// The server acked or nacked a number that no publish of this channel has.
    #[error("confirmed publish {0}, which was never sent")]
    UnknownPublish(u64),
    /// The server acked or nacked this number again. With `multiple`, the frame covers nothing new.
    #[error("confirmed publish {0} twice")]
    ConfirmedTwice(u64),
    /// A returned message equals no mandatory publish that is still open. After an ack, the client
    /// has already taken that message for routed.
    #[error("returned a message that is confirmed, changed, returned before or not mandatory")]
    UnexpectedReturn,
    /// The delivery with this tag names a consumer that the channel never had.
    #[error("sent delivery {0} to an unknown consumer")]
    UnknownConsumer(u64),
    /// This delivery tag is zero, or no higher than an earlier one of the channel.
    #[error("used the delivery tag {0}, which is not a new and higher one")]
    RepeatedDeliveryTag(u64),
    /// A consumer has more unsettled deliveries than this limit.
    ///
    /// Brokers read basic.qos in several ways, so the limit is the widest: it counts for each
    /// consumer, and is the highest since that consumer began. Streams are exempt, because RabbitMQ
    /// delivers their chunks whole. RabbitMQ 3.10 does break this rule, after a message of a quorum
    /// queue has reached its delivery limit.
    #[error("exceeded a consumer's prefetch limit of {0}")]
    PrefetchExceeded(u16),
    /// The client acked, nacked or rejected this tag, which is not outstanding.
    #[error("settled delivery {0}, which is not outstanding")]
    UnknownDelivery(u64),
}
