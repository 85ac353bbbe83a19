//! What the observer reports.

use core::time::Duration;

use super::rule::{Breach, Side};
use crate::{Frame, Method, MethodId, ReplyCode, ShortStr};

/// Something that the frames have shown.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A publish has its final state. Each publish is reported once.
    PublishEnded(Publish),
    /// The server has returned a message.
    Returned(Return),
    /// The server has nacked publishes that a gap has hidden, or has left without numbers.
    #[non_exhaustive]
    UnmatchedNack {
        /// The number of the channel.
        channel: u16,
        /// The number in the nack.
        number: u64,
        /// Whether the nack also covers lower numbers.
        multiple: bool,
    },
    /// The header of a delivery has gone by. This includes the answers to basic.get.
    Delivered(Delivery),
    /// A delivery has its final state. Each delivery is reported once.
    DeliveryEnded(Delivery),
    /// One side closes a channel or the connection. What is still open ends with the other side's
    /// answer. If two closes cross, both are reported.
    Closed(Close),
    /// The server closes a channel or its connection, and may have ignored the last frames on it.
    /// Their messages were already reported as sent or settled, but no reply has followed them.
    #[non_exhaustive]
    InDoubt {
        /// The number of the channel.
        channel: u16,
        /// So many of the last publishes without confirms may be lost.
        publishes: u64,
        /// So many of the last settled deliveries may be back in their queues.
        settlements: u64,
    },
    /// One side has broken a rule.
    Broken(Breach),
    /// More was open than the [limit](super::Observer::limit) allows. This counts as a gap.
    LimitReached,
}

/// What tells one message from another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The number of the channel.
    pub channel: u16,
    /// How many frames the observer was given before the message's method frame.
    pub frame: u64,
    /// The time of that frame.
    pub time: Duration,
    /// The exchange that it was published to.
    pub exchange: ShortStr<'static>,
    /// Its routing key.
    pub routing_key: ShortStr<'static>,
    /// Its property `message_id`.
    pub message_id: Option<ShortStr<'static>>,
    /// The size of its body in bytes.
    pub body_size: u64,
}

/// A message from the client.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Publish {
    /// Which message it is.
    pub message: Message,
    /// Its number in confirm mode, counted from 1.
    pub number: Option<u64>,
    /// The reply code, if the message was returned while it was open. A return has no number, so it
    /// counts for the oldest mandatory publish with the same address, message id and body.
    pub returned: Option<ReplyCode>,
    /// What has become of it.
    pub state: PublishState,
}

/// What has become of a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum PublishState {
    /// It was sent without confirms or a transaction, so no answer is due.
    Sent,
    /// No confirm has come. A publish without confirms also ends like this if it was cut short, or
    /// followed a close.
    Unconfirmed,
    /// The server has acked it.
    Acked,
    /// The server has nacked it.
    Nacked,
    /// Its transaction has not ended.
    Uncommitted,
    /// The server has answered its commit.
    Committed,
    /// The server has answered its rollback.
    RolledBack,
    /// Frames are missing, or its commit was never answered.
    Unknown,
}

/// A message that the server has given back to its publisher.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Return {
    /// Which message it is.
    pub message: Message,
    /// The number of its publish, if that is known.
    pub number: Option<u64>,
    /// Why it was returned.
    pub reply_code: ReplyCode,
}

/// A message from the server, for a consumer or a get.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery {
    /// Which message it is.
    pub message: Message,
    /// Its delivery tag.
    pub tag: u64,
    /// The tag of its consumer, or `None` for a get.
    pub consumer: Option<ShortStr<'static>>,
    /// The queue as the client named it, if that is known.
    pub queue: Option<ShortStr<'static>>,
    /// Its flag `redelivered`.
    pub redelivered: bool,
    /// What has become of it.
    pub state: DeliveryState,
}

/// What has become of a delivery. In a transaction, a settlement counts from the commit-ok.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DeliveryState {
    /// It needs no ack.
    NoAck,
    /// The client has not settled it. If its channel ends, the broker requeues it.
    Unsettled,
    /// The client has settled it in a transaction that has not ended. This is never a final state.
    Uncommitted,
    /// The client has acked it.
    Acked,
    /// The client has given it back, with a nack, a reject or basic.recover.
    Requeued,
    /// The client has nacked or rejected it without `requeue`.
    Discarded,
    /// Frames are missing, or its commit was never answered. Or it may have crossed a frame that
    /// settles all deliveries, which is basic.recover or a settlement of tag 0.
    Unknown,
}

/// A channel.close or a connection.close.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Close {
    /// The number of the channel, or 0 for the connection.
    pub channel: u16,
    /// The side that closes.
    pub side: Side,
    /// The reply code.
    pub reply_code: ReplyCode,
    /// The reply text. It can contain any bytes.
    pub reply_text: ShortStr<'static>,
    /// The method that caused the close, if the close names one.
    pub method: Option<MethodId>,
}

impl Close {
    pub(super) fn of(side: Side, frame: &Frame<'_>) -> Option<Self> {
        let Frame::Method { channel, method } = frame else {
            return None;
        };
        let close = |reply_code: ReplyCode, text: &ShortStr<'_>, class: u16, method: u16| Self {
            channel: *channel,
            side,
            reply_code,
            reply_text: text.clone().into_owned(),
            method: (class != 0).then_some(MethodId { class, method }),
        };
        match (channel, method) {
            (0, Method::ConnectionClose(sent)) => Some(close(
                sent.reply_code,
                &sent.reply_text,
                sent.class_id,
                sent.method_id,
            )),
            (1.., Method::ChannelClose(sent)) => Some(close(
                sent.reply_code,
                &sent.reply_text,
                sent.class_id,
                sent.method_id,
            )),
            _ => None,
        }
    }
}
