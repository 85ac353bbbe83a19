//! Short ways to write names and methods.

use amqp_codec::{ShortStr, basic, exchange, queue};

pub(crate) fn short(text: &str) -> ShortStr<'static> {
    ShortStr::cut(text).into_owned()
}

/// A method whose other fields have their defaults: `method!(basic::Get { queue })`.
macro_rules! method {
    ($class:ident::$method:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        #[allow(clippy::needless_update, reason = "some methods have no other fields")]
        let fields = amqp_codec::$class::$method { $($field $(: $value)?,)* ..Default::default() };
        amqp_codec::Method::from(fields)
    }};
}
pub(crate) use method;

/// Through the default exchange.
pub(crate) fn publish(routing_key: ShortStr<'_>) -> basic::Publish<'_> {
    basic::Publish {
        routing_key,
        ..Default::default()
    }
}

pub(crate) fn passive(queue: ShortStr<'_>) -> queue::Declare<'_> {
    queue::Declare {
        queue,
        passive: true,
        ..Default::default()
    }
}

pub(crate) fn get(queue: ShortStr<'_>) -> basic::Get<'_> {
    basic::Get {
        queue,
        ..Default::default()
    }
}

pub(crate) fn purge(queue: ShortStr<'_>) -> queue::Purge<'_> {
    queue::Purge {
        queue,
        ..Default::default()
    }
}

pub(crate) fn delete(queue: ShortStr<'_>) -> queue::Delete<'_> {
    queue::Delete {
        queue,
        ..Default::default()
    }
}

pub(crate) fn cancel(consumer_tag: ShortStr<'_>) -> basic::Cancel<'_> {
    basic::Cancel {
        consumer_tag,
        ..Default::default()
    }
}

pub(crate) fn consume<'a>(queue: ShortStr<'a>, consumer_tag: ShortStr<'a>) -> basic::Consume<'a> {
    basic::Consume {
        queue,
        consumer_tag,
        ..Default::default()
    }
}

pub(crate) fn unbind<'a>(
    queue: &ShortStr<'a>,
    exchange: &ShortStr<'a>,
    routing_key: ShortStr<'a>,
) -> queue::Unbind<'a> {
    queue::Unbind {
        queue: queue.clone(),
        exchange: exchange.clone(),
        routing_key,
        ..Default::default()
    }
}

pub(crate) fn delete_exchange(exchange: ShortStr<'_>) -> exchange::Delete<'_> {
    exchange::Delete {
        exchange,
        ..Default::default()
    }
}
