//! The copy that takes the place of a message which a requeue would drop. Pure.
//!
//! The copy goes through the default exchange, so its routing key is the name of its queue. A
//! header keeps the route of the original, and the client shows that route to the application.

use amqp_codec::{LongStr, ShortStr, Table, table};

use crate::message::Message;
use crate::proto;

/// A table with the keys `queue`, `exchange` and `routing-key`.
pub(in crate::client) const SAVED_ROUTE: &str = "x-saved-route";

/// Copies a message of `queue`. The copy's delivery count begins at zero.
pub(in crate::client) fn of(message: &proto::Delivery, queue: &ShortStr<'_>) -> Message {
    // The default exchange would also route the copy to the queues in `CC`.
    let copy = Message::from(message).without_header("CC").mandatory();
    if message.exchange().is_empty() && message.routing_key() == *queue {
        return copy;
    }
    let text = |name: &ShortStr<'_>| LongStr::from(name.as_bytes()).into_owned();
    let route = table! {
        "queue" => text(queue),
        "exchange" => text(&message.exchange()),
        "routing-key" => text(&message.routing_key()),
    };
    copy.header(SAVED_ROUTE, route)
}

/// Gives a saved copy the route of its original, unless it was forwarded from another queue.
#[inline]
pub(in crate::client) fn restore_route(message: &mut proto::Delivery, queue: &ShortStr<'_>) {
    if message.exchange().is_empty()
        && let Some(route) = message.header(SAVED_ROUTE)
        && let Some(route) = route.as_table()
        && name(route, "queue").is_some_and(|saved_in| saved_in == *queue)
        && let Some(exchange) = name(route, "exchange")
        && let Some(routing_key) = name(route, "routing-key")
    {
        message.set_route(&exchange, &routing_key);
    }
}

/// Reads the name of an exchange, a queue or a routing key from a table.
pub(in crate::client) fn name(table: &Table<'_>, key: &str) -> Option<ShortStr<'static>> {
    let value = table.get(key)?;
    let name = ShortStr::try_from(value.as_bytes()?).ok()?;
    Some(name.into_owned())
}
