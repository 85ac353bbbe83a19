//! Gets a worker or a server its queues, whether the client declares them or an operator has.

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{MethodId, ShortStr};
use tokio::time::sleep;

use crate::api::Consume;
use crate::boxed::SyncBoxed;
use crate::client::backoff::Backoff;
use crate::client::broker_errors::{ErrorClass, is_refusal};
use crate::client::consume::client_context::ClientContext;
use crate::client::event::NotDeclared;
use crate::client::session::pool::Pool;
use crate::client::topology::description::{Role, Topology};
use crate::client::topology::facts::Fact;
use crate::client::topology::undeclared::TopologyError;
use crate::declare::{QueueDeclare, QueueInfo};
use crate::error::{Chain, Error};

/// How long a queue for failed messages may hold up a worker's other messages. After its node was
/// killed, RabbitMQ 4.3 does not answer for a minute.
pub(super) const SILENT_QUEUE_WAIT: Duration = Duration::from_secs(1);

/// What helps if a worker's queue for failed messages is [`missing`].
pub(super) const REMEDY: &str = "have it made, or use dead_letter_failures";

/// What became of a declaration.
pub(in crate::client) enum Presence {
    /// The queue is in the client's topology.
    Declared,
    /// The broker has refused the declaration. The queue exists, or the user may not ask.
    Foreign(NotDeclared),
    /// The broker has refused the declaration, and the queue does not exist.
    Missing(NotDeclared),
}

/// Declares a queue. If the user may not, or the queue has other arguments, finds out whether it exists.
pub(in crate::client) fn declare(
    client: &ClientContext,
    queue: QueueDeclare,
    role: Role,
) -> SyncBoxed<'_, Result<Presence, TopologyError>> {
    Box::pin(async move {
        let refusal = match client
            .topology
            .declare(Topology::new().queue_for(role, queue.clone()))
            .await
        {
            Ok(()) => return Ok(Presence::Declared),
            Err(TopologyError::Parts(mut parts)) => {
                match parts.pop_if(|it| is_refusal(&it.error)) {
                    Some(refusal) => refusal,
                    None => return Err(TopologyError::Parts(parts)),
                }
            }
            Err(error) => return Err(error),
        };
        match check(client, &queue.method.queue.to_string_lossy()).await {
            Ok(()) => Ok(Presence::Foreign(refusal)),
            Err(error) if ErrorClass::of(&error) == ErrorClass::Gone => {
                Ok(Presence::Missing(refusal))
            }
            Err(error) => Err(TopologyError::Connection(error)),
        }
    })
}

/// Like [`declare`], but tries again for as long as the queue or the broker is unavailable.
pub(super) async fn declare_patiently(
    client: &ClientContext,
    queue: &QueueDeclare,
    role: Role,
) -> Result<Presence, Error> {
    Ok(patiently(|| declare(client, queue.clone(), role)).await?)
}

/// Repeats a call for as long as it fails because a queue or the broker is unavailable.
pub(super) async fn patiently<T, F: Future<Output = Result<T, TopologyError>>>(
    call: impl Fn() -> F,
) -> Result<T, TopologyError> {
    let may_pass = |error: &Error| ErrorClass::of(error).is_temporary();
    let mut backoff = Backoff::steady();
    loop {
        match call().await {
            Err(error) if cause(&error).is_some_and(may_pass) => {
                tracing::warn!(error = %Chain(&error), "a queue for failed messages is unavailable");
                sleep(backoff.next()).await;
            }
            result => return result,
        }
    }
}

/// Why [`declare`] has failed.
pub(in crate::client) fn cause(error: &TopologyError) -> Option<&Error> {
    match error {
        TopologyError::Parts(parts) => parts.first().map(|part| &part.error),
        TopologyError::Connection(error) => Some(error),
    }
}

/// Fails if the queue does not exist. Since RabbitMQ 4.2.6 the question needs a right, so a refusal is no failure.
pub(super) async fn check(client: &ClientContext, queue: &str) -> Result<(), Error> {
    inspect(client, queue).await.map(drop)
}

/// Like [`check`], and returns the broker's answer unless it has refused one.
pub(super) async fn inspect(
    client: &ClientContext,
    queue: &str,
) -> Result<Option<QueueInfo>, Error> {
    match client.inspect(queue).await {
        Err(error) if is_refusal(&error) => Ok(None),
        found => found.map(Some),
    }
}

/// Whether a queue is a stream. `Unknown` if the broker cannot tell, or the user may not ask.
/// Fails if it does not answer.
pub(super) async fn is_stream(client: &ClientContext, queue: &str) -> Result<Fact, Error> {
    let consume = Consume::new(queue);
    let declared = client.topology.states_stream(&consume);
    if declared != Fact::Unknown {
        return Ok(declared);
    }
    let queue: &ShortStr<'static> = &consume.method.queue;
    let probe = |pool: Arc<Pool>| async move { client.topology.ask_queue_type(&pool, queue).await };
    let reading = (MethodId::BASIC_CONSUME, queue.clone());
    match client.read_queue(&reading, probe).await {
        Err(error) if is_refusal(&error) => Ok(Fact::Unknown),
        answers => Ok(answers?.is_stream),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{what} does not exist ({remedy}), and cannot be declared")]
struct Missing {
    what: String,
    remedy: &'static str,
    source: Error,
}

/// The error for a queue that is [`Presence::Missing`].
pub(in crate::client) fn missing(refusal: NotDeclared, remedy: &'static str) -> Error {
    let (what, source) = (refusal.what, refusal.error);
    Error::other(Missing {
        what,
        remedy,
        source,
    })
}
