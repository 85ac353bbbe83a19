//! The copy that takes the place of a message which a requeue would drop. Pure.
//!
//! A copy reaches its queue through an exchange of another name. A header keeps what it has lost of
//! its route by that, and the client shows the first route to the application.
//!
//! | the copy goes through | with the key | `x-saved-route` is |
//! |---|---|---|
//! | a temporary exchange, `QUEUE.retry.` and nine digits | of the original | the name of the first exchange |
//! | the default exchange | `QUEUE` | a table with `queue`, `exchange` and `routing-key` |

use amqp_codec::{LongStr, ShortStr, Table, TooLong, table};

use super::build_copy::{self, Target};
use crate::message::{Message, Publication};
use crate::proto;

pub(in crate::client) const SAVED_ROUTE: &str = "x-saved-route";

/// Permissions and policies for a worker's exchanges match a name of this form.
const EXCHANGE_INFIX: &str = ".retry.";
const EXCHANGE_DIGITS: usize = 9;

/// A copy of a message, whose delivery count begins at zero.
pub(in crate::client) struct SavedCopy {
    message: Message,
    queue: ShortStr<'static>,
    exchange: ShortStr<'static>,
    routing_key: ShortStr<'static>,
    has_cc: bool,
}

impl SavedCopy {
    pub(in crate::client) fn of(original: &proto::Delivery, queue: &ShortStr<'static>) -> Self {
        let shown = || {
            (
                original.exchange().into_owned(),
                original.routing_key().into_owned(),
            )
        };
        let (exchange, routing_key) = first_route(original, queue).unwrap_or_else(shown);
        SavedCopy {
            message: build_copy::of(original, Target::SameQueue).mandatory(),
            queue: queue.clone(),
            exchange,
            routing_key,
            has_cc: original.header("CC").is_some(),
        }
    }

    /// Whether the original has another key than the name of its queue.
    pub(in crate::client) fn has_own_keys(&self) -> bool {
        self.has_cc || self.routing_key != self.queue
    }

    /// Addresses the copy to a temporary exchange of its queue, or else to the default exchange.
    pub(in crate::client) fn through(&self, exchange: Option<&ShortStr<'static>>) -> Publication {
        let text = |name: &ShortStr<'_>| LongStr::from(name.as_bytes()).into_owned();
        let message = self.message.clone();
        if let Some(exchange) = exchange {
            // The original may have had the name of its queue as a hidden key, as a retry has.
            let message = message.bcc([&self.queue]);
            return Publication {
                exchange: exchange.clone(),
                routing_key: self.routing_key.clone(),
                message: message.header(SAVED_ROUTE, text(&self.exchange)),
            };
        }

        // The default exchange would also route the copy to the queues in `CC`.
        let mut message = message.without_header("CC");
        if !self.exchange.is_empty() || self.routing_key != self.queue {
            let route = table! {
                "queue" => text(&self.queue),
                "exchange" => text(&self.exchange),
                "routing-key" => text(&self.routing_key),
            };
            message = message.header(SAVED_ROUTE, route);
        }
        Publication {
            exchange: ShortStr::EMPTY,
            routing_key: self.queue.clone(),
            message,
        }
    }
}

/// Returns a new random name.
pub(in crate::client) fn temporary_exchange_name(
    queue: &ShortStr<'_>,
) -> Result<ShortStr<'static>, TooLong> {
    let number = fastrand::u32(100_000_000..1_000_000_000);
    format!("{queue}{EXCHANGE_INFIX}{number}").try_into()
}

/// Gives a saved copy the route of its original, unless it was forwarded from another queue.
#[inline]
pub(in crate::client) fn restore_route(message: &mut proto::Delivery, queue: &ShortStr<'_>) {
    if let Some((exchange, routing_key)) = first_route(message, queue) {
        message.set_route(&exchange, &routing_key);
    }
}

#[inline]
fn first_route(
    message: &proto::Delivery,
    queue: &ShortStr<'_>,
) -> Option<(ShortStr<'static>, ShortStr<'static>)> {
    let exchange = message.exchange();
    if !exchange.is_empty() {
        let first = first_exchange(message, &exchange, queue.as_bytes())?;
        return Some((first, message.routing_key().into_owned()));
    }
    let route = message.header(SAVED_ROUTE)?;
    let route = route.as_table()?;
    name(route, "queue").filter(|saved_in| saved_in == queue)?;
    name(route, "exchange").zip(name(route, "routing-key"))
}

/// The exchange of the original, if `exchange` is a temporary exchange through which a copy has reached `queue`.
#[inline]
pub(in crate::client) fn first_exchange(
    copy: &proto::Delivery,
    exchange: &ShortStr<'_>,
    queue: &[u8],
) -> Option<ShortStr<'static>> {
    let suffix = exchange.as_bytes().strip_prefix(queue)?;
    let number = suffix.strip_prefix(EXCHANGE_INFIX.as_bytes())?;
    if number.len() != EXCHANGE_DIGITS || !number.iter().all(u8::is_ascii_digit) {
        return None;
    }
    name(&copy.headers().ok()?, SAVED_ROUTE)
}

/// Reads the name of an exchange, a queue or a routing key from a table.
pub(in crate::client) fn name(table: &Table<'_>, key: &str) -> Option<ShortStr<'static>> {
    let value = table.get(key)?;
    let name = ShortStr::try_from(value.as_bytes()?).ok()?;
    Some(name.into_owned())
}
