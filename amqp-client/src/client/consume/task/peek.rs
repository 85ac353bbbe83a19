//! Looks at the messages of a stream with a short-lived consumer.
//!
//! RabbitMQ refuses such a consumer on other queues. Other brokers are asked only about a known
//! stream, because the consumer would take a message from any other queue.

use std::sync::Arc;

use amqp_codec::ShortStr;
use tokio::time::timeout;

use super::open;
use crate::api::Consume;
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::shared_state::Inlet;
use crate::client::consume::state::WhoAcks;
use crate::client::consume::stream::Mark;
use crate::client::session::pool::Pool;
use crate::declare::{QueueDeclare, StreamOffset};
use crate::error::Error;
use crate::error::reason::Reason;

/// Starts a consumer for one message. Returns `None` if the queue is no stream.
pub(super) async fn probe(
    client: &ClientContext,
    pool: &Arc<Pool>,
    queue: &ShortStr<'static>,
    offset: StreamOffset,
) -> Result<Option<Inlet>, Error> {
    let consume = Consume::new(queue).prefetch(1);
    match open::open(client, pool, &at(pool, consume, offset), WhoAcks::Plain).await {
        Err(error) if is_no_stream(&error) => Ok(None),
        opened => opened.map(Some),
    }
}

/// Waits for the message of a probe. An empty stream says nothing.
pub(super) async fn message_of(client: &ClientContext, probe: &Inlet) -> Option<Mark> {
    let consumer = &probe.consumer;
    let _ = timeout(client.options.call_deadline(), consumer.wait_for_unread(1)).await;
    consumer.peek(Mark::of)?
}

/// Sets the offset of a consumer. LavinMQ, which counts from 1, misnumbers an empty stream that is read from `first`.
pub(super) fn at(pool: &Pool, consume: Consume, offset: StreamOffset) -> Consume {
    consume.stream_offset(match (offset, pool.connection.broker().first_offset) {
        (StreamOffset::First, first @ 1..) => StreamOffset::Offset(first),
        _ => offset,
    })
}

/// Turns a named offset into one that still holds after an outage, on a broker that counts the messages of a stream.
pub(super) async fn pin(
    client: &ClientContext,
    pool: &Arc<Pool>,
    queue: &ShortStr<'static>,
    named: StreamOffset,
) -> Result<StreamOffset, Error> {
    let channel = pool.channel().await?;
    let ask = async || {
        let found = channel.queue_declare(QueueDeclare::new(queue).passive());
        found.await.map(|it| u64::from(it.message_count))
    };
    if ask().await? == 0 {
        return Ok(StreamOffset::First);
    }
    if named != StreamOffset::Next {
        return Ok(named);
    }
    let oldest: Option<Mark> = match probe(client, pool, queue, StreamOffset::First).await? {
        Some(probe) => message_of(client, &probe).await,
        None => None,
    };
    // If retention removes messages between the two questions, the sum is too low, which skips nothing.
    Ok(match oldest {
        Some(oldest) => StreamOffset::Offset(oldest.offset.saturating_add(ask().await?)),
        None => StreamOffset::First,
    })
}

pub(super) fn is_no_stream(error: &Error) -> bool {
    error
        .closed()
        .is_some_and(|closed| matches!(closed.reason, Reason::NoStream(_)))
}
