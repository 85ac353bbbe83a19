//! Turns builders into methods, and refuses the methods that every broker would refuse.

use amqp_codec::{ShortStr, Table, exchange, queue, short};
#[cfg(feature = "tokio")]
use amqp_codec::{TooLong, basic};

use super::kinds::QueueType;
use super::{Binding, Destination, ExchangeDeclare, ExchangeDelete, QueueDeclare};
use crate::error::{OneLine, UsageError};
#[cfg(feature = "tokio")]
use crate::names::short;

pub(crate) fn exchange_declare(
    declare: &ExchangeDeclare,
) -> Result<exchange::Declare<'_>, UsageError> {
    let method = declare.method()?;
    check_not_default(&method.exchange)?;
    // Repeating the declaration of a predefined exchange is valid. The broker checks that the options match.
    if !method.passive && !is_predefined(&method.exchange) {
        check_not_reserved(&method.exchange)?;
    }
    check_finite(&method.arguments)?;
    Ok(method.clone())
}

pub(crate) fn exchange_delete(
    delete: &ExchangeDelete,
) -> Result<&exchange::Delete<'static>, UsageError> {
    let method = delete.method()?;
    check_not_default(&method.exchange)?;
    check_not_reserved(&method.exchange)?;
    Ok(method)
}

/// Checks a binding. Returns its fields as an `exchange::Bind`, even if the destination is a queue.
pub(crate) fn binding(
    binding: Binding,
) -> Result<(Destination, exchange::Bind<'static>), UsageError> {
    let (destination, method) = binding.method()?;
    if let Destination::Exchange = destination {
        check_not_default(&method.destination)?;
    }
    check_not_default(&method.source)?;
    check_finite(&method.arguments)?;
    Ok((destination, method))
}

pub(crate) fn queue_bind(binding: exchange::Bind<'static>) -> queue::Bind<'static> {
    queue::Bind {
        queue: binding.destination,
        exchange: binding.source,
        routing_key: binding.routing_key,
        arguments: binding.arguments,
        ..Default::default()
    }
}

pub(crate) fn queue_unbind(binding: exchange::Bind<'static>) -> queue::Unbind<'static> {
    queue::Unbind {
        queue: binding.destination,
        exchange: binding.source,
        routing_key: binding.routing_key,
        arguments: binding.arguments,
        ..Default::default()
    }
}

pub(crate) fn exchange_unbind(binding: exchange::Bind<'static>) -> exchange::Unbind<'static> {
    exchange::Unbind {
        destination: binding.destination,
        source: binding.source,
        routing_key: binding.routing_key,
        arguments: binding.arguments,
        ..Default::default()
    }
}

pub(crate) fn queue_declare(declare: &QueueDeclare) -> Result<queue::Declare<'_>, UsageError> {
    let method = declare.method()?;
    if !method.passive {
        check_not_reserved(&method.queue)?;
        if let Some(effect) = ignored_argument(&method.arguments) {
            tracing::warn!(queue = %OneLine(&method.queue), "{effect}: use the overflow reject-publish");
        }
    }
    check_finite(&method.arguments)?;
    Ok(method.clone())
}

/// The type that a declaration names or implies. Without one, a new queue gets the default type of
/// its virtual host.
pub(crate) fn queue_type(declare: &queue::Declare<'_>) -> Option<QueueType> {
    let must_be_classic: bool = !declare.durable || declare.exclusive || declare.auto_delete;
    match declare.arguments.get_str("x-queue-type") {
        Some("classic") => Some(QueueType::Classic),
        Some("quorum") => Some(QueueType::Quorum),
        Some("stream") => Some(QueueType::Stream),
        _ => (must_be_classic && !declare.passive).then_some(QueueType::Classic),
    }
}

/// Describes an argument that RabbitMQ accepts but does not heed. A policy can supply one that is missing, so only
/// those that are set count.
fn ignored_argument(arguments: &Table<'_>) -> Option<&'static str> {
    let [kind, overflow, strategy] =
        ["x-queue-type", "x-overflow", "x-dead-letter-strategy"].map(|it| arguments.get_str(it));
    match (kind, overflow?, strategy) {
        (Some("quorum"), "reject-publish-dlx", _) => {
            Some("a quorum queue ignores reject-publish-dlx, and drops its oldest messages")
        }
        (_, "drop-head", Some("at-least-once")) => {
            Some("with drop-head, a queue dead-letters at most once")
        }
        _ => None,
    }
}

#[cfg(feature = "tokio")]
pub(crate) fn queue_purge<'a>(
    queue: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
) -> Result<queue::Purge<'a>, UsageError> {
    Ok(queue::Purge {
        queue: short("queue", queue)?,
        ..Default::default()
    })
}

#[cfg(feature = "tokio")]
pub(crate) fn get<'a>(
    queue: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
) -> Result<basic::Get<'a>, UsageError> {
    Ok(basic::Get {
        queue: short("queue", queue)?,
        ..Default::default()
    })
}

fn check_not_default(exchange: &ShortStr<'_>) -> Result<(), UsageError> {
    match exchange.is_empty() {
        true => Err(UsageError::DefaultExchange),
        false => Ok(()),
    }
}

/// Refuses names that begin with "amq.". The specification reserves them for predeclared and standardised exchanges and
/// queues.
fn check_not_reserved(name: &ShortStr<'_>) -> Result<(), UsageError> {
    match name.as_bytes().starts_with(b"amq.") {
        true => Err(UsageError::ReservedName(name.clone().into_owned())),
        false => Ok(()),
    }
}

fn is_predefined(exchange: &ShortStr<'_>) -> bool {
    const PREDEFINED: [ShortStr<'static>; 6] = [
        short!("amq.direct"),
        short!("amq.fanout"),
        short!("amq.headers"),
        short!("amq.match"),
        short!("amq.rabbitmq.trace"),
        short!("amq.topic"),
    ];
    PREDEFINED.contains(exchange)
}

/// Refuses infinite floats and NaN, because RabbitMQ ends the connection when it receives them.
pub(crate) fn check_finite(arguments: &Table<'_>) -> Result<(), UsageError> {
    if !arguments.has_non_finite() {
        return Ok(());
    }
    let entry = arguments.iter().find(|(name, value)| {
        let single_entry = Table::from([(name.clone(), value.clone())]);
        single_entry.has_non_finite()
    });
    let name = entry.map(|(name, _)| name.into_owned());
    Err(UsageError::InvalidArgument(name.unwrap_or_default()))
}
