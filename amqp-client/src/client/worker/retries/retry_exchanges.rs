//! The exchanges through which a retried or replayed message keeps its first routing keys. The
//! broker routes the message by those keys if it is dead-lettered later.
//!
//! The default exchange needs the name of a queue as the key, and a fanout needs none. So each
//! queue on the way has a fanout that leads only to that queue:
//!
//! ```text
//! retry -> fanout NAME.retry.101 -> queue NAME.retry.101 -> fanout NAME.retry.100 -> queue NAME
//!                                                 replay -^
//! ```
//!
//! Policies and permissions that name the worker's queues as `NAME.retry.N` match these names too.

use std::sync::Arc;

use amqp_codec::{MethodId, ShortStr};

use crate::client::broker_errors::{ErrorClass, is_refusal};
use crate::client::consume::client_context::ClientContext;
use crate::client::session::connections::Route;
use crate::client::session::pool::Pool;
use crate::client::topology::description::Topology;
use crate::client::topology::undeclared::TopologyError;
use crate::client::worker::ensure_queue;
use crate::declare::{Binding, ExchangeDeclare, ExchangeKind};
use crate::error::Error;
use crate::message::Message;

/// The numbers below belong to retry queues that replace the routing key.
const FIRST_NUMBER: usize = 100;

/// Has [`FIRST_NUMBER`].
const SUFFIX: &str = ".retry.100";

/// The fanout of the worker's own queue.
pub(in crate::client) fn exchange(queue: &str) -> String {
    format!("{queue}{SUFFIX}")
}

/// Whether `name` is that of [`exchange`].
pub(super) fn is_exchange_of(queue: &str, name: &ShortStr<'_>) -> bool {
    name.as_bytes().strip_suffix(SUFFIX.as_bytes()) == Some(queue.as_bytes())
}

pub(in crate::client) fn binding(queue: &str) -> Binding {
    Binding::queue(queue).to(exchange(queue))
}

/// The name of a retry queue, and of its fanout. `number` counts from 1.
pub(super) fn retry_name(queue: &str, number: usize) -> String {
    format!("{queue}.retry.{}", FIRST_NUMBER + number)
}

/// A fanout is its own alternate exchange, which overrides that of a policy. Another one would
/// take the retries whose queue is missing, and the broker would confirm them.
pub(in crate::client) fn declaration(name: &str) -> ExchangeDeclare {
    let exchange = ExchangeDeclare::new(name, ExchangeKind::Fanout).durable();
    exchange.alternate_exchange(name)
}

pub(super) fn with_fanout(topology: Topology, exchange: &str, queue: &str) -> Topology {
    let binding = Binding::queue(queue).to(exchange);
    topology.exchange(declaration(exchange)).binding(binding)
}

/// Returns `false` if the broker refuses an exchange or a binding.
pub(super) async fn declare(client: &ClientContext, fanouts: &Topology) -> Result<bool, Error> {
    is_accepted(|| client.topology.declare(fanouts.clone())).await
}

/// Whether the broker confirms that a fanout exists, or takes a message for it.
pub(super) async fn exists(client: &ClientContext, fanout: &str) -> Result<bool, Error> {
    let reading = (MethodId::EXCHANGE_DECLARE, ShortStr::EMPTY);
    let ask = |pool: Arc<Pool>| async move {
        let channel = pool.channel().await?;
        channel
            .exchange_declare(declaration(fanout).passive())
            .await
    };
    let try_out = |pool: Arc<Pool>| async move { try_publish(&pool, fanout).await };
    is_accepted(|| async {
        let mut answer = client.read_queue(&reading, ask).await;
        // RabbitMQ 4.2.6 and 4.3.0 answer only a user with the configure permission.
        if answer.as_ref().is_err_and(is_refusal) {
            let connections = &client.connections;
            answer = connections
                .on_connection(Route::SecondConnection, try_out)
                .await;
        }
        answer.map_err(TopologyError::Connection)
    })
    .await
}

/// Fails if the exchange is missing, or the user may not publish to it. RabbitMQ checks both when a
/// message arrives, and routes the message only at the commit.
pub(in crate::client) async fn try_publish(pool: &Arc<Pool>, exchange: &str) -> Result<(), Error> {
    if pool.connection.broker().rolls_back {
        let mut channel = pool.opening_channel().await?.opened_for_tx().await?;
        channel.publish(exchange, "", Message::new("")).await?;
        channel.rollback().await?;
    }
    Ok(())
}

/// Waits for the broker's answer to a call. Only a refusal or a missing part counts as a no.
async fn is_accepted<F: Future<Output = Result<(), TopologyError>>>(
    call: impl Fn() -> F,
) -> Result<bool, Error> {
    let is_no = |error: &Error| is_refusal(error) || ErrorClass::of(error) == ErrorClass::Gone;
    match ensure_queue::patiently(call).await {
        Ok(()) => Ok(true),
        Err(error) if ensure_queue::cause(&error).is_some_and(is_no) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
