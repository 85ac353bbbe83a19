//! Keeps the exchange and the routing key of a message through its retries. Dead-lettering replaces both.

use amqp_codec::{LongStr, ShortStr, Table};

use super::delivery::Delivery;
use crate::message::Message;

const EXCHANGE: &str = "x-first-exchange";
const ROUTING_KEY: &str = "x-first-routing-key";

/// Writes the route of `delivery` into the headers of its copy, in place of any that a publisher has put there.
pub(super) fn record(copy: Message, delivery: &Delivery) -> Message {
    copy.header(EXCHANGE, LongStr::from(delivery.exchange().as_bytes()))
        .header(
            ROUTING_KEY,
            LongStr::from(delivery.routing_key().as_bytes()),
        )
}

/// Gives a copy the route of its original. `own_queues` are the worker's queues for failed messages.
///
/// A publisher can set any header. But a message to an ordinary exchange arrives with the name of that exchange, unless
/// a queue has dead-lettered it, and the broker records that queue in `x-death`.
pub(super) fn restore(delivery: &mut Delivery, own_queues: [&str; 2]) {
    if delivery.exchange().is_empty()
        && delivery.header(EXCHANGE).is_some()
        // If the headers cannot be decoded, `deaths` misses entries.
        && let Ok(headers) = delivery.headers()
        && (delivery.deaths().iter()).all(|death| own_queues.contains(&death.queue.as_str()))
        && let (Some(exchange), Some(key)) = (name(&headers, EXCHANGE), name(&headers, ROUTING_KEY))
    {
        delivery.set_route(&exchange, &key);
    }
}

fn name(headers: &Table<'_>, header: &str) -> Option<ShortStr<'static>> {
    let value = headers.get(header)?;
    let name = ShortStr::try_from(value.as_bytes()?).ok()?;
    Some(name.into_owned())
}
