use amqp_codec::{ShortStr, TooLong, exchange, short};

use super::builder::{FirstError, argument_setters, partial_eq};
use crate::error::UsageError;
use crate::when::when;

/// An exchange to declare (exchange.declare). By default it is not durable, not deleted automatically, and not
/// internal.
///
/// An invalid value, such as a name that is too long, is reported by the call that declares the exchange.
///
/// ```
/// use amqp_client::{ExchangeDeclare, ExchangeKind};
///
/// // Messages that `orders` cannot route go to the exchange `unrouted`, instead of being dropped or returned.
/// let orders = ExchangeDeclare::new("orders", ExchangeKind::Topic)
///     .durable()
///     .alternate_exchange("unrouted");
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct ExchangeDeclare {
    pub(crate) method: exchange::Declare<'static>,
    first_error: FirstError,
}

partial_eq!(ExchangeDeclare: first_error);

impl ExchangeDeclare {
    /// Creates a declaration with the given name and type. An empty name refers to the default exchange, which cannot
    /// be declared.
    ///
    /// `kind` is an [`ExchangeKind`](super::ExchangeKind) or the name of a type, for example a type that a plugin adds.
    pub fn new<'a, 'k>(
        name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
        kind: impl TryInto<ShortStr<'k>, Error: Into<TooLong>>,
    ) -> Self {
        let mut first_error = FirstError::default();
        let method = exchange::Declare {
            exchange: first_error.name("exchange", name),
            kind: first_error.name("exchange type", kind),
            ..Default::default()
        };
        ExchangeDeclare {
            method,
            first_error,
        }
    }

    /// Makes the exchange survive a restart of the broker.
    pub fn durable(mut self) -> Self {
        self.method.durable = true;
        self
    }

    /// Makes the broker delete the exchange when its last binding is removed. An exchange that never had a binding is
    /// not deleted.
    pub fn auto_delete(mut self) -> Self {
        self.method.auto_delete = true;
        self
    }

    /// Makes the exchange internal, so that it receives messages only from other exchanges. If a client publishes to an
    /// internal exchange, RabbitMQ closes the channel (403).
    pub fn internal(mut self) -> Self {
        self.method.internal = true;
        self
    }

    /// Only checks that the exchange exists. The other options are ignored.
    pub fn passive(mut self) -> Self {
        self.method.passive = true;
        self
    }

    /// Sets the alternate exchange, which receives the messages that this exchange cannot route (RabbitMQ:
    /// `alternate-exchange`). A mandatory message counts as routed if the alternate exchange routes it to a queue.
    pub fn alternate_exchange<'a>(
        mut self,
        name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Self {
        let name = self.first_error.name("exchange", name);
        self.argument(short!("alternate-exchange"), name)
    }

    argument_setters!();
    when!();

    /// Returns the exchange.declare method. Fails if the builder was given an invalid value.
    pub(crate) fn method(&self) -> Result<&exchange::Declare<'static>, UsageError> {
        self.first_error.check()?;
        Ok(&self.method)
    }
}

/// An exchange to delete (exchange.delete). By default it is deleted even if something is bound to it.
#[derive(Debug, Clone, Default, PartialEq)]
#[must_use]
pub struct ExchangeDelete {
    method: exchange::Delete<'static>,
    first_error: FirstError,
}

impl ExchangeDelete {
    /// Creates a request to delete the exchange `name`.
    pub fn new<'a>(name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        let mut first_error = FirstError::default();
        let method = exchange::Delete {
            exchange: first_error.name("exchange", name),
            ..Default::default()
        };
        ExchangeDelete {
            method,
            first_error,
        }
    }

    /// Deletes the exchange only if nothing is bound to it.
    pub fn if_unused(mut self) -> Self {
        self.method.if_unused = true;
        self
    }

    when!();

    /// Returns the exchange.delete method. Fails if the builder was given an invalid value.
    pub(crate) fn method(&self) -> Result<&exchange::Delete<'static>, UsageError> {
        self.first_error.check()?;
        Ok(&self.method)
    }
}
