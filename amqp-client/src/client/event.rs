//! The events and the state of a client.

mod not_declared;

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ShortStr;

pub use self::not_declared::NotDeclared;
use crate::api::Connection;
use crate::error::{Chain, Closed, Error, MessageTooLarge, OneLine};

/// The state of a [`Client`](super::Client).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum State {
    /// The first connection is being opened.
    Connecting,
    /// The client is connected, and its topology and its consumers are restored. The connection can be used for calls
    /// that the client does not offer. Channels that you open on it are not restored after a reconnect.
    Ready(Connection),
    /// The connection ended for the given reason, and the client is reconnecting.
    Recovering(Arc<Closed>),
    /// The client was closed, or its last handle was dropped.
    Closed,
}

impl State {
    /// Whether the client is connected and has restored its topology and consumers.
    pub fn is_ready(&self) -> bool {
        matches!(self, State::Ready(_))
    }

    /// Whether the client is closed.
    pub fn is_closed(&self) -> bool {
        matches!(self, State::Closed)
    }
}

/// Something that happened to a [`Client`](super::Client). See [`ClientOptions::events`](super::ClientOptions::events).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ClientEvent {
    /// An attempt to connect failed. The next attempt starts after a delay.
    AttemptFailed {
        /// The error, which lists each address that was tried.
        error: Arc<Error>,
        /// The delay before the next attempt.
        retry_in: Duration,
    },
    /// A connection is open, but the topology is not restored yet.
    Connected,
    /// The server has chosen a name for a server-named queue.
    QueueNamed {
        /// The name of the queue in the topology.
        local: ShortStr<'static>,
        /// The name of the queue at the broker.
        name: ShortStr<'static>,
    },
    /// A part of the topology could not be restored. The client keeps trying. The exception is a part for which the
    /// broker closes the connection, and which no spare connection can try, such as an exclusive queue. In that case,
    /// call [`Client::declare`](super::Client::declare) to declare the part again.
    NotRestored(Arc<NotDeclared>),
    /// A consumer could not be restarted. The client keeps trying.
    NotConsuming {
        /// The queue of the consumer.
        queue: ShortStr<'static>,
        /// The error.
        error: Arc<Error>,
    },
    /// The topology and the consumers are restored, except those reported by `NotRestored` or `NotConsuming`.
    Ready,
    /// The connection ended.
    Disconnected(Arc<Closed>),
    /// The client is closed. No event follows, except [`MessagesLost`](Self::MessagesLost) for a
    /// subscription or a worker that is still ending.
    Closed,
    /// Messages will never reach the application, or may not. The [guide](crate::guide::losses) says
    /// what prevents that. These are the cases:
    ///
    /// - A subscription with [`no_ack`](crate::Consume::no_ack) has ended with unread deliveries, was
    ///   given up while it started, has skipped a message that is too large, or was interrupted after
    ///   it had exceeded its [budget](crate::Consume::budget).
    /// - Messages have gone back to a quorum queue at its delivery limit, because their channel has
    ///   ended, or because the client could not save them.
    /// - In an outage, the broker has taken back a message that a worker could not save, and the
    ///   topology has neither its delivery limit nor its dead-letter queue. That is reported once
    ///   for each outage, apart from each message that reaches the default limit.
    /// - The retention of a stream has removed unread messages. On RabbitMQ 4.4, the cause may
    ///   instead be an `x-stream-initial-offset` that your topology does not state. The log then
    ///   says so, and nothing is lost.
    /// - A worker on a stream has stopped, and could not park a failed message.
    /// - A durable queue of the topology has vanished, or a retry queue or parked queue that a
    ///   worker has declared. A queue that is exclusive, auto-delete or declared with `expires`
    ///   does not count, nor does one that you [delete](super::Client::delete).
    /// - A [replay](crate::Client::replay) may have pushed messages out of a full queue.
    /// - [`FireAndForget`](crate::client::FireAndForget) has sent a message for a queue that is not
    ///   restored, or whose binding is not.
    ///
    /// With `no_ack`, a delivery that follows the broker's cancel is dropped without this event,
    /// like the rest of its deleted queue.
    ///
    /// The client reports a vanished queue once, when it next declares or checks that queue. It
    /// cannot notice a deletion before its own first declaration, or if somebody else has already
    /// made the queue again.
    ///
    /// RabbitMQ's setting `relaxed_checks_on_redeclaration` lets you declare a quorum queue as
    /// classic. The client then still prefetches less when messages are near their delivery limit,
    /// but it logs no warning and reports no loss.
    #[non_exhaustive]
    MessagesLost {
        /// The queue of the subscription, or the one that has vanished or missed messages. For a
        /// missing binding between two exchanges, this is the exchange behind it.
        queue: ShortStr<'static>,
        /// The number of messages. `None` if the broker may have removed some, and does not say how many.
        /// For a stream this is an upper bound: it counts offsets, and some hold the broker's own records.
        count: Option<u64>,
    },
    /// The stream of a subscription was deleted. The subscription reads the next stream of that name from its start.
    /// It does the same if, after a partition, RabbitMQ has two different messages at one offset.
    #[non_exhaustive]
    StreamReplaced {
        /// The name of the stream.
        queue: ShortStr<'static>,
    },
    /// The secret from the [provider](super::ClientOptions::secret_provider) could not be renewed. The client tries
    /// again.
    #[non_exhaustive]
    NotRenewed {
        /// The error of the provider or the broker.
        error: Arc<Error>,
    },
    /// A subscription has passed over a message that exceeds the client's limits, and
    /// [goes on with the others](crate::guide::losses#messages-that-are-too-large).
    #[non_exhaustive]
    MessageTooLarge {
        /// The queue of the subscription.
        queue: ShortStr<'static>,
        /// What is known about the message.
        message: MessageTooLarge,
    },
    /// The confirms of a [`Publisher`](super::Publisher) keep timing out, although the connection
    /// is open. In a cluster, a queue may have lost its majority, or the client's node may be cut
    /// off. The event comes at the second timeout within ten minutes, and at most once a minute.
    #[non_exhaustive]
    ConfirmsTimedOut {
        /// The exchange of the latest such message.
        exchange: ShortStr<'static>,
        /// Its routing key.
        routing_key: ShortStr<'static>,
    },
    /// A [`Worker`](super::Worker) has given up on a message, and the broker has confirmed its copy
    /// in the queue `NAME.parked`.
    ///
    /// This event is left out while a receiver is 128 events behind, so that it never displaces
    /// others. The log and [`Metrics::parked`](super::Metrics::parked) have every message.
    #[non_exhaustive]
    MessageParked {
        /// The queue of the worker.
        queue: ShortStr<'static>,
        /// The id of the message, if it has one.
        message_id: Option<ShortStr<'static>>,
        /// The number of its last attempt.
        attempt: u32,
        /// The error of that attempt.
        error: String,
    },
}

impl ClientEvent {
    /// Logs the event.
    pub(super) fn log(&self) {
        match self {
            ClientEvent::AttemptFailed { error, retry_in } => {
                tracing::warn!(error = %Chain(error), ?retry_in, "cannot connect");
            }
            ClientEvent::Connected => tracing::debug!("connected"),
            ClientEvent::QueueNamed { local, name } => {
                let (queue, name) = (OneLine(local), OneLine(name));
                tracing::debug!(%queue, %name, "the server named a queue");
            }
            ClientEvent::NotRestored(error) => {
                tracing::warn!(error = %Chain(error), "not restored");
            }
            ClientEvent::NotConsuming { queue, error } => {
                tracing::warn!(queue = %OneLine(queue), error = %Chain(error), "cannot consume again");
            }
            ClientEvent::Ready => tracing::info!("the client is ready"),
            ClientEvent::Disconnected(closed) => {
                tracing::warn!(%closed, "the client lost its connection");
            }
            ClientEvent::Closed => tracing::info!("the client is closed"),
            ClientEvent::MessagesLost { queue, count } => {
                tracing::warn!(queue = %OneLine(queue), count, "messages are lost, or may be");
            }
            ClientEvent::MessageTooLarge { queue, message } => {
                tracing::warn!(queue = %OneLine(queue), error = %message, "a delivery was skipped");
            }
            ClientEvent::ConfirmsTimedOut {
                exchange,
                routing_key,
            } => {
                tracing::warn!(
                    exchange = %OneLine(exchange),
                    routing_key = %OneLine(routing_key),
                    "confirms keep timing out: the broker is overloaded or blocked, a queue has no \
                     majority, or this node is cut off"
                );
            }
            ClientEvent::MessageParked {
                queue,
                message_id,
                attempt,
                error,
            } => {
                let message_id = message_id.as_ref().map(tracing::field::debug);
                tracing::warn!(
                    ?queue,
                    message_id,
                    attempt,
                    ?error,
                    "a message has failed, and is parked"
                );
            }
            ClientEvent::NotRenewed { error } => {
                tracing::warn!(error = %Chain(error), "cannot renew the secret");
            }
            ClientEvent::StreamReplaced { queue } => {
                tracing::warn!(queue = %OneLine(queue), "the stream was deleted: reading its successor from the start");
            }
        }
    }
}
