//! Keeps the exchange and the routing key of a message through its retries. Dead-lettering replaces both.

use amqp_codec::{LongStr, ShortStr, Table};

use super::retry_queues;
use crate::client::consume::delivery::Delivery;
use crate::message::Message;
use crate::proto;

/// The header that holds the offset of a parked message that may be from a stream.
pub(super) const OFFSET: &str = "x-first-offset";
pub(super) const EXCHANGE: &str = "x-first-exchange";
pub(super) const ROUTING_KEY: &str = "x-first-routing-key";

/// Writes the route of `delivery` into the headers of its copy, in place of any that a publisher has put there.
pub(super) fn record(copy: Message, delivery: &Delivery) -> Message {
    let offset: Option<i64> = delivery
        .offset_in_stream()
        .and_then(|it| it.try_into().ok());
    let copy: Message = match offset {
        Some(offset) => copy.header(OFFSET, offset),
        None => copy,
    };
    copy.header(EXCHANGE, LongStr::from(delivery.exchange().as_bytes()))
        .header(
            ROUTING_KEY,
            LongStr::from(delivery.routing_key().as_bytes()),
        )
}

/// Gives a copy from the worker of `queue` the route of its original. Returns `false` for any
/// other message.
pub(super) fn restore(delivery: &mut Delivery, queue: &str) -> bool {
    let Some((exchange, key)) = recorded(delivery, queue) else {
        return false;
    };
    delivery.set_route(&exchange, &key);
    true
}

/// Removes a route that the worker of `queue` may not have written. After a replay it would look genuine.
pub(super) fn remove_unless_genuine(
    headers: &mut Table<'_>,
    parked: &proto::Delivery,
    queue: &str,
) {
    if recorded(parked, queue).is_none() {
        headers.remove(EXCHANGE);
        headers.remove(ROUTING_KEY);
    }
}

/// A publisher can set any header. But a message to an ordinary exchange arrives with the name of that exchange, unless
/// a queue has dead-lettered it, and the broker records that queue in `x-death`.
fn recorded(
    delivery: &proto::Delivery,
    queue: &str,
) -> Option<(ShortStr<'static>, ShortStr<'static>)> {
    if !delivery.exchange().is_empty() || delivery.header(EXCHANGE).is_none() {
        return None;
    }
    // If the headers cannot be decoded, `deaths` misses entries.
    let headers = delivery.headers().ok()?;
    let is_own =
        (delivery.deaths().iter()).all(|death| retry_queues::belongs_to(queue, &death.queue));
    (name(&headers, EXCHANGE).zip(name(&headers, ROUTING_KEY))).filter(|_| is_own)
}

fn name(headers: &Table<'_>, header: &str) -> Option<ShortStr<'static>> {
    let value = headers.get(header)?;
    let name = ShortStr::try_from(value.as_bytes()?).ok()?;
    Some(name.into_owned())
}
