//! What a publisher does with a message that the broker returns.

use amqp_codec::{ShortStr, TooLong};

use crate::client::publish::failure::Invalid;
use crate::error::UsageError;
use crate::message::Publication;
use crate::names::owned;

pub(super) type OnUnroutable = dyn Fn(&Publication) -> Unroutable + Send + Sync;

/// What to do with a message that the broker returns as unroutable.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Unroutable {
    /// The publish fails with
    /// [`FailureReason::Unroutable`](crate::client::FailureReason::Unroutable).
    Fail,
    /// The message is published with this exchange and routing key instead. If the message is still
    /// unroutable, the publish fails.
    Reroute {
        /// The exchange.
        exchange: ShortStr<'static>,
        /// The routing key.
        routing_key: ShortStr<'static>,
    },
    /// The new exchange name or routing key is invalid. The publish fails with
    /// [`FailureReason::Invalid`](crate::client::FailureReason::Invalid).
    Invalid(UsageError),
}

impl Unroutable {
    /// Reroutes the message to `queue`, where it can be inspected manually.
    pub fn park<'q, Q>(queue: Q) -> Self
    where
        Q: TryInto<ShortStr<'q>>,
        TooLong: From<Q::Error>,
    {
        let mut invalid = None;
        let routing_key = owned("queue", queue, &mut invalid);
        Unroutable::reroute_if_valid(ShortStr::EMPTY, routing_key, invalid)
    }

    /// Publishes the message with this exchange and routing key instead.
    pub fn reroute<'e, 'k, E, K>(exchange: E, routing_key: K) -> Self
    where
        E: TryInto<ShortStr<'e>>,
        K: TryInto<ShortStr<'k>>,
        TooLong: From<E::Error> + From<K::Error>,
    {
        let mut invalid = None;
        let exchange = owned("exchange", exchange, &mut invalid);
        let routing_key = owned("routing key", routing_key, &mut invalid);
        Unroutable::reroute_if_valid(exchange, routing_key, invalid)
    }

    fn reroute_if_valid(
        exchange: ShortStr<'static>,
        routing_key: ShortStr<'static>,
        invalid: Invalid,
    ) -> Self {
        match invalid {
            None => Unroutable::Reroute {
                exchange,
                routing_key,
            },
            Some(error) => Unroutable::Invalid(*error),
        }
    }
}
