//! Identifiers.

/// One channel of one connection. Channel numbers are reused after a close. The field `incarnation` distinguishes
/// channels that have the same number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ChannelId {
    /// The number of the connection, unique in the process.
    pub connection: u64,
    /// A counter that grows by one for each channel opened on the connection.
    pub incarnation: u64,
    /// The channel number on the wire.
    pub number: u16,
}

/// One publish on a channel in confirm mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PublishId {
    /// The channel.
    pub channel: ChannelId,
    /// The number of the publish on the channel.
    pub seq: PublishSeq,
}

/// A consumer, identified by the request that started it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(pub RequestId);

/// The number of a publish on its channel: 1 for the first after `confirm.select`. The broker's acks and nacks carry it
/// as their delivery tag. A [`DeliveryTag`](super::DeliveryTag) is something else: it identifies a message that the
/// broker has delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublishSeq(pub u64);

/// A request of the caller. [`Event::Reply`](super::Event::Reply) has the same number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);
