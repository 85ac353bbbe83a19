//! Keeps the exchange and the routing key of a message through its retries and replays.
//! Dead-lettering replaces both.

use amqp_codec::{Array, LongStr, ShortStr, Value};

use super::{retry_exchanges, retry_queues};
use crate::client::consume::control::Control;
use crate::client::consume::delivery::Delivery;
use crate::client::consume::saved_copy::{self, first_exchange};
use crate::message::Message;
use crate::proto::{self, Death};

/// The header that holds the offset of a parked message that may be from a stream.
pub(in crate::client) const OFFSET: &str = "x-first-offset";
const EXCHANGE: &str = "x-first-exchange";
const ROUTING_KEY: &str = "x-first-routing-key";
/// Holds the header `CC`, by which the default exchange would route a copy.
const CC: &str = "x-first-cc";

/// The headers that hold a [`FirstRoute`].
pub(in crate::client) const HEADERS: [&str; 3] = [EXCHANGE, ROUTING_KEY, CC];

/// The route with which a message has first reached the queue of its worker.
pub(in crate::client) struct FirstRoute {
    exchange: ShortStr<'static>,
    key: ShortStr<'static>,
    cc: Option<Value<'static>>,
}

/// A copy that can be published to a fanout with the keys of its original.
pub(in crate::client) struct WithFirstKeys {
    pub(in crate::client) routing_key: ShortStr<'static>,
    pub(in crate::client) message: Message,
}

/// Writes the route of `delivery` into the headers of its copy, in place of any that a publisher has put there.
pub(super) fn record(copy: Message, delivery: &Delivery) -> Message {
    let offset: Option<i64> = Control::of(delivery)
        .offset_in_stream()
        .and_then(|it| it.try_into().ok());
    let copy = match offset {
        Some(offset) => copy.header(OFFSET, offset),
        None => copy,
    };
    FirstRoute::shown_by(delivery).record(copy)
}

/// Gives a copy the keys that [`record`] has written into it. Returns `None` if it has none.
///
/// The name of `queue` is a further key, because a dead-letter exchange may be bound by that alone.
pub(in crate::client) fn with_first_keys(copy: &Message, queue: &str) -> Option<WithFirstKeys> {
    let headers = copy.headers_checked().ok()??;
    let routing_key = saved_copy::name(&headers, ROUTING_KEY)?;
    let message = copy.clone().bcc([queue]);
    let message = match headers.get(CC) {
        Some(cc @ Value::Array(_)) => message.header("CC", cc),
        _ => message,
    };
    Some(WithFirstKeys {
        routing_key,
        message,
    })
}

/// Gives a copy from the worker of `queue`, or a dead letter that somebody has put back through the
/// default exchange, the route of its original. Returns `false` for any other message.
pub(super) fn restore(delivery: &mut Delivery, queue: &str) -> bool {
    let put_back = || {
        if !delivery.exchange().is_empty() {
            return None;
        }
        let deaths = delivery.deaths();
        let has_died_here = deaths.first()?.queue == queue;
        FirstRoute::before(&deaths, delivery).filter(|_| has_died_here)
    };
    let Some(route) = FirstRoute::recorded(delivery, queue).or_else(put_back) else {
        return false;
    };
    delivery.set_route(&route.exchange, &route.key);
    true
}

impl FirstRoute {
    /// The route of a message that is replayed from one queue to another. `None` if the message
    /// shows only how it has got to `from` by that queue's name.
    pub(in crate::client) fn of(message: &proto::Delivery, from: &str, to: &str) -> Option<Self> {
        let worker = from.strip_suffix(".parked");
        if let Some(route) = worker.and_then(|queue| Self::recorded(message, queue)) {
            return Some(route);
        }
        let deaths = message.deaths();
        if deaths.is_empty() {
            let shown = Self::shown_by(message);
            return (!shown.exchange.is_empty()).then_some(shown);
        }
        // The message may have passed through other queues since it has failed.
        let failure = deaths.iter().position(|death| death.queue == to);
        Self::before(deaths.get(failure.unwrap_or(0)..)?, message)
    }

    pub(in crate::client) fn on_copy_of(&self, message: &proto::Delivery) -> proto::Delivery {
        message.to_rerouted(&self.exchange, &self.key)
    }

    pub(in crate::client) fn record(self, copy: Message) -> Message {
        let copy = match self.cc {
            Some(cc) => copy.header(CC, cc),
            None => copy,
        };
        copy.header(EXCHANGE, LongStr::from(self.exchange.as_bytes()))
            .header(ROUTING_KEY, LongStr::from(self.key.as_bytes()))
    }

    fn shown_by(message: &proto::Delivery) -> Self {
        FirstRoute {
            exchange: message.exchange().into_owned(),
            key: message.routing_key().into_owned(),
            cc: message.header("CC").map(Value::into_owned),
        }
    }

    /// The route in the headers of a message, if the worker of `queue` has written it.
    ///
    /// A publisher can set any header. But a message to an ordinary exchange arrives with the name of
    /// that exchange, unless a queue has dead-lettered it, and the broker records that queue in
    /// `x-death`.
    fn recorded(message: &proto::Delivery, queue: &str) -> Option<Self> {
        if !is_way_back(&message.exchange(), queue) || message.header(EXCHANGE).is_none() {
            return None;
        }
        Self::in_headers(message).filter(|_| are_own(&message.deaths(), queue))
    }

    /// The route with which a message had reached the queue of the first of `deaths`.
    fn before(deaths: &[Death], message: &proto::Delivery) -> Option<Self> {
        let (death, earlier) = deaths.split_first()?;
        let saved = first_exchange(message, &death.exchange, death.queue.as_bytes());
        let exchange = saved.unwrap_or_else(|| death.exchange.clone());
        // The message may have died as a retry, which has its first route in its headers.
        if is_way_back(&exchange, &death.queue)
            && are_own(earlier, &death.queue)
            && let Some(route) = Self::in_headers(message)
        {
            return Some(route);
        }

        let (key, cc) = death.routing_keys.split_first()?;
        let cc = Array::from_iter(cc.iter().map(|key| LongStr::from(key.as_bytes())));
        Some(FirstRoute {
            exchange,
            key: key.clone(),
            cc: (!cc.is_empty()).then(|| Value::Array(cc).into_owned()),
        })
    }

    fn in_headers(message: &proto::Delivery) -> Option<Self> {
        // If the headers cannot be decoded, `deaths` misses entries.
        let headers = message.headers().ok()?;
        Some(FirstRoute {
            exchange: saved_copy::name(&headers, EXCHANGE)?,
            key: saved_copy::name(&headers, ROUTING_KEY)?,
            cc: headers.get(CC).map(Value::into_owned),
        })
    }
}

/// Whether the copies of the worker of `queue` come back through `exchange`.
fn is_way_back(exchange: &ShortStr<'_>, queue: &str) -> bool {
    exchange.is_empty() || retry_exchanges::is_exchange_of(queue, exchange)
}

fn are_own(deaths: &[Death], queue: &str) -> bool {
    let is_own = |death: &Death| retry_queues::belongs_to(queue, &death.queue);
    deaths.iter().all(is_own)
}
