//! The report of a message that the client has not read.

use amqp_codec::ShortStr;

use super::OneLine;

/// The broker has delivered a message above [`Limits::message_bytes`](crate::Limits::message_bytes).
///
/// The client has skipped the body without storing it, and has not settled the message. It
/// therefore goes back to its queue when its channel closes. With `no_ack` the message is lost,
/// because the broker has already removed it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a body of {size} bytes with the routing key '{}' exceeds the client's limits",
    OneLine(.routing_key)
)]
#[non_exhaustive]
pub struct MessageTooLarge {
    /// The size of the body in bytes.
    pub size: u64,
    /// The exchange that the message was published to.
    pub exchange: ShortStr<'static>,
    /// The routing key that the message was published with.
    pub routing_key: ShortStr<'static>,
    /// The message id, if the message has one.
    pub message_id: Option<ShortStr<'static>>,
}
