use amqp_codec::{ShortStr, TooLong, exchange, short};

use super::{FirstError, argument_setters};
use crate::error::UsageError;

/// An exchange to declare (exchange.declare). By default it is not durable, not deleted automatically, and not
/// internal.
///
/// An invalid value, such as a name that is too long, is reported by the call that declares the exchange.
///
/// ```
/// use amqp_client::{ExchangeDeclare, ExchangeKind};
///
/// // Messages that this exchange cannot route go to another one, instead of being dropped or returned.
/// let orders = ExchangeDeclare::new("orders", ExchangeKind::Topic)
///     .durable()
///     .alternate_exchange("unrouted");
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct ExchangeDeclare {
    pub(crate) method: exchange::Declare<'static>,
    refused: FirstError,
}

impl ExchangeDeclare {
    /// An exchange with this name and type. The empty name is that of the default exchange, which cannot be declared.
    ///
    /// `kind` is an [`ExchangeKind`](super::ExchangeKind) or a type name, such as that of a plugin's exchange type.
    pub fn new<'a, 'k>(
        name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
        kind: impl TryInto<ShortStr<'k>, Error: Into<TooLong>>,
    ) -> Self {
        let mut refused = FirstError::default();
        let method = exchange::Declare {
            exchange: refused.name("exchange", name),
            kind: refused.name("exchange type", kind),
            ..Default::default()
        };
        ExchangeDeclare { method, refused }
    }

    /// The exchange survives a restart of the broker.
    pub fn durable(mut self) -> Self {
        self.method.durable = true;
        self
    }

    /// The exchange is deleted when its last binding is removed. An exchange that never had a binding stays.
    pub fn auto_delete(mut self) -> Self {
        self.method.auto_delete = true;
        self
    }

    /// Only other exchanges can publish to it. If a client does, RabbitMQ closes the channel (403).
    pub fn internal(mut self) -> Self {
        self.method.internal = true;
        self
    }

    /// Only checks that the exchange exists. The other options are ignored.
    pub fn passive(mut self) -> Self {
        self.method.passive = true;
        self
    }

    /// The exchange for messages that this one cannot route (RabbitMQ: `alternate-exchange`). A mandatory message that
    /// is sent there counts as routed.
    pub fn alternate_exchange<'a>(
        mut self,
        name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Self {
        let name = self.refused.name("exchange", name);
        self.argument(short!("alternate-exchange"), name)
    }

    argument_setters!();

    /// The method, or the error for an invalid value.
    pub(in crate::api) fn method(&self) -> Result<&exchange::Declare<'static>, UsageError> {
        self.refused.check()?;
        Ok(&self.method)
    }
}

/// An exchange to delete (exchange.delete). By default it is deleted even if something is bound to it.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct ExchangeDelete {
    method: exchange::Delete<'static>,
    refused: FirstError,
}

impl ExchangeDelete {
    /// The exchange with this name.
    pub fn new<'a>(name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        let mut refused = FirstError::default();
        let method = exchange::Delete {
            exchange: refused.name("exchange", name),
            ..Default::default()
        };
        ExchangeDelete { method, refused }
    }

    /// Deletes the exchange only if nothing is bound to it.
    pub fn if_unused(mut self) -> Self {
        self.method.if_unused = true;
        self
    }

    /// The method, or the error for an invalid value.
    pub(in crate::api) fn method(&self) -> Result<&exchange::Delete<'static>, UsageError> {
        self.refused.check()?;
        Ok(&self.method)
    }
}
