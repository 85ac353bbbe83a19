//! The events of a connection.

use std::sync::Arc;

use amqp_codec::{ReplyCode, ShortStr};
use tracing::Level;

use crate::error::{Closed, MessageTooLarge, OneLine, STALLED};
use crate::proto::ChannelId;

/// Something that happened on a connection.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Event {
    /// The broker has blocked the connection for the given reason. RabbitMQ sends connection.blocked after the first
    /// publish during a resource alarm, and confirms that publish after the alarm has cleared.
    Blocked(ShortStr<'static>),
    /// The broker has unblocked the connection.
    Unblocked,
    /// A channel ended.
    ChannelClosed {
        /// The channel.
        channel: ChannelId,
        /// How the channel ended.
        closed: Arc<Closed>,
    },
    /// The server cancelled a consumer, for example because the queue was deleted.
    ConsumerCancelled {
        /// The channel of the consumer.
        channel: ChannelId,
        /// The tag of the consumer.
        consumer_tag: ShortStr<'static>,
    },
    /// The broker returned a message, and no [`Confirm`](crate::Confirm) is waiting to report the return. Either the
    /// message was published outside confirm mode, its `Confirm` was dropped, or the publish already has an outcome.
    /// The message itself is available from the channel's [`returns`](crate::Channel::returns).
    Returned {
        /// The channel of the publish.
        channel: ChannelId,
        /// The sequence number of the publish on its channel. `None` outside confirm mode, or if the returned message
        /// does not carry the number in its `x-return-number` header.
        number: Option<u64>,
        /// The broker's reply code.
        code: ReplyCode,
        /// The broker's reply text.
        text: ShortStr<'static>,
        /// The exchange of the publish.
        exchange: ShortStr<'static>,
        /// The routing key of the publish.
        routing_key: ShortStr<'static>,
        /// The message id, if the message has one.
        message_id: Option<ShortStr<'static>>,
    },
    /// The connection ended. This is the last event.
    Closed(Arc<Closed>),
    /// The given number of events were dropped because they were not read in time. See
    /// [`Limits::events`](crate::Limits::events).
    Lagged(u64),
    /// The unread deliveries of a consumer have exceeded its budget for the first time, and
    /// [stall the connection](crate::Overflow::StallConnection).
    #[non_exhaustive]
    Stalled {
        /// The channel of the consumer.
        channel: ChannelId,
    },
    /// A [`Consumer`](crate::Consumer) has passed over a message that exceeds the limits.
    #[non_exhaustive]
    MessageTooLarge {
        /// The channel of the consumer.
        channel: ChannelId,
        /// What is known about the message.
        message: MessageTooLarge,
    },
}

/// Logs an event.
pub(super) fn log(level: Level, event: &Event) {
    macro_rules! log {
        ($($event:tt)*) => {
            match level {
                Level::WARN => tracing::warn!($($event)*),
                Level::INFO => tracing::info!($($event)*),
                _ => tracing::debug!($($event)*),
            }
        };
    }
    match event {
        Event::Blocked(reason) => {
            log!(reason = %OneLine(reason), "the broker has blocked the connection");
        }
        Event::Unblocked => log!("the broker has unblocked the connection"),
        Event::ChannelClosed { channel, closed } => {
            log!(channel = channel.number, %closed, "channel closed");
        }
        Event::ConsumerCancelled {
            channel,
            consumer_tag,
        } => {
            log!(channel = channel.number, consumer_tag = %OneLine(consumer_tag), "the broker has cancelled a consumer");
        }
        Event::Returned {
            channel,
            code,
            exchange,
            routing_key,
            ..
        } => {
            let (exchange, routing_key) = (OneLine(exchange), OneLine(routing_key));
            log!(channel = channel.number, code = code.0, %exchange, %routing_key, "the broker has returned a message");
        }
        Event::Closed(closed) => log!(%closed, "connection closed"),
        Event::Stalled { channel } => log!(channel = channel.number, "{STALLED}"),
        Event::MessageTooLarge { channel, message } => {
            log!(channel = channel.number, error = %message, "a delivery was skipped");
        }
        Event::Lagged(_) => {}
    }
}
