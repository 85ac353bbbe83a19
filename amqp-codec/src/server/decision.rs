//! What the connection decides itself, unless its owner wants to.

/// A decision that the owner of a connection can take over with
/// [`Config::decisions`](super::Config::decisions). A proxy needs them, because its answer depends
/// on another broker.
///
/// Each method then comes as an [`Event::Request`](super::Event::Request), unless the connection
/// refuses it as a breach of the protocol. Answer it at any time with
/// [`reply`](super::Connection::reply) or [`fail`](super::Connection::fail), also if it has
/// `no_wait`. The later frames of its channel wait until then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Decision {
    /// channel.open. The request has the id of the new channel.
    ChannelOpen,
    /// A client's channel.close. Until the answer, the channel sends confirms, returns and
    /// deliveries, and can still fail. [`Event::ChannelClosed`](super::Event::ChannelClosed)
    /// follows the answer.
    ChannelClose,
    /// A client's connection.close on an open connection. The request comes after the end of each
    /// channel. Without an answer within `close_timeout`, the connection ends without close-ok.
    ConnectionClose,
    /// confirm.select, each time that the client sends it.
    ConfirmSelect,
    /// tx.select, each time that the client sends it.
    TxSelect,
    /// basic.qos. The connection then applies no prefetch limit, which is left to the owner.
    /// [`consumer_prefetch`](super::Connection::consumer_prefetch) still tells what the client wants.
    Qos,
    /// basic.cancel, also for a tag that no consumer has. The consumer takes deliveries until the
    /// answer, which [`Event::Cancelled`](super::Event::Cancelled) follows.
    Cancel,
    /// What happens to a message above `message_max`. As soon as its header has arrived, it comes
    /// as a publish with [`too_large`](super::Publish::too_large) and without its body. The
    /// connection skips the body, and keeps none of it.
    TooLarge,
}

impl Decision {
    /// All decisions, as a proxy needs them.
    pub const ALL: &[Decision] = &[
        Decision::ChannelOpen,
        Decision::ChannelClose,
        Decision::ConnectionClose,
        Decision::ConfirmSelect,
        Decision::TxSelect,
        Decision::Qos,
        Decision::Cancel,
        Decision::TooLarge,
    ];
}
