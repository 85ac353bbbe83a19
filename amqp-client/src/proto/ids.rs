//! Identifiers of channels, publishes, consumers and requests.

/// Identifies one channel of one connection. Channel numbers are reused after a close, so the field `incarnation`
/// distinguishes channels that have the same number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ChannelId {
    /// The number of the connection, unique in the process.
    pub connection: u64,
    /// A counter that grows by one for each channel opened on the connection.
    pub incarnation: u64,
    /// The channel number on the wire.
    pub number: u16,
}

/// Identifies one publish on a channel in confirm mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PublishId {
    /// The channel on which the message was published.
    pub channel: ChannelId,
    /// The sequence number of the publish on the channel.
    pub seq: PublishSeq,
}

/// A consumer, identified by the request that started it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(pub RequestId);

/// The sequence number of a publish on its channel. The first publish after `confirm.select` has the number 1. The
/// broker's acks and nacks carry this number in their `delivery_tag` field. Do not confuse it with a
/// [`DeliveryTag`](super::DeliveryTag), which identifies a message that the broker has delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublishSeq(pub u64);

/// Identifies a request made by the caller. The [`Event::Reply`](super::Event::Reply) that answers the request carries
/// the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);
