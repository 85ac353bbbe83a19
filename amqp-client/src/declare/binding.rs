use amqp_codec::{ShortStr, TooLong, exchange};

use super::builder::{FirstError, argument_setters, partial_eq};
use crate::error::UsageError;

/// A binding, which routes messages from an exchange to a queue or to another exchange.
///
/// An invalid value, such as a name that is too long, is reported by the call that uses the binding.
///
/// ```
/// use amqp_client::{Binding, HeadersMatch, codec::table};
///
/// let billing = Binding::queue("billing").to("orders").key("order.*");
/// // The exchange `audit` gets the European orders too.
/// let audit = Binding::exchange("audit").to("orders").key("order.eu.#");
/// // An exchange of type `headers` compares the arguments with the headers of a message.
/// let pdfs = Binding::queue("pdfs")
///     .to("amq.headers")
///     .arguments(HeadersMatch::All.of(table! { "format" => "pdf" }));
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct Binding {
    /// The fields of the binding. They are stored as exchange.bind even for a queue, because queue.bind has the same
    /// fields.
    pub(crate) method: exchange::Bind<'static>,
    destination: Destination,
    first_error: FirstError,
}

partial_eq!(Binding: destination, first_error);

/// The type of the destination.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Destination {
    Queue,
    Exchange,
}

impl Destination {
    fn name(self) -> &'static str {
        match self {
            Destination::Queue => "queue",
            Destination::Exchange => "exchange",
        }
    }
}

impl Binding {
    /// Creates a binding whose destination is the queue `name`. An empty name refers to the queue that was last
    /// declared on the channel.
    pub fn queue<'a>(name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        Binding::new(Destination::Queue, name)
    }

    /// Creates a binding whose destination is the exchange `name` (RabbitMQ: exchange.bind).
    pub fn exchange<'a>(name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        Binding::new(Destination::Exchange, name)
    }

    fn new<'a>(
        destination: Destination,
        name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Self {
        let mut first_error = FirstError::default();
        let method = exchange::Bind {
            destination: first_error.name(destination.name(), name),
            ..Default::default()
        };
        Binding {
            method,
            destination,
            first_error,
        }
    }

    /// Sets the source exchange, which the messages come from. The source cannot be the default exchange, because every
    /// queue is already bound to that exchange.
    pub fn to<'a>(mut self, exchange: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        self.method.source = self.first_error.name("exchange", exchange);
        self
    }

    /// Sets the routing key. For a `topic` exchange the key is a pattern: `*` matches one word, and `#` matches any
    /// number of words. Default: the empty key.
    pub fn key<'a>(
        mut self,
        routing_key: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Self {
        self.method.routing_key = self.first_error.name("routing key", routing_key);
        self
    }

    argument_setters!();

    /// Fails if the builder was given an invalid value.
    pub(crate) fn check(&self) -> Result<(), UsageError> {
        self.first_error.check()
    }

    /// Whether the destination is a queue, not an exchange.
    pub(crate) fn binds_queue(&self) -> bool {
        matches!(self.destination, Destination::Queue)
    }

    /// Returns the destination's type and the binding as an exchange.bind method. Fails if the builder was given an
    /// invalid value.
    pub(crate) fn method(self) -> Result<(Destination, exchange::Bind<'static>), UsageError> {
        self.first_error.check()?;
        Ok((self.destination, self.method))
    }
}
