use std::time::Duration;

use amqp_codec::{ShortStr, TooLong, Value, queue, short};

use super::{
    DeadLetterStrategy, FirstError, LeaderLocator, QueueOverflow, QueueType, argument_setters,
    length, millis,
};
use crate::error::UsageError;

/// A queue to declare (queue.declare). By default it is not durable, not exclusive, and not deleted automatically.
///
/// An invalid value, such as a name that is too long, is reported by the call that declares the queue. The setters for
/// `x-` arguments are specific to RabbitMQ. Some arguments need a certain queue type or RabbitMQ version. The broker
/// refuses the declaration (406) if the queue exists with other arguments.
///
/// ```
/// use amqp_client::{QueueDeclare, QueueOverflow, QueueType};
/// use std::time::Duration;
///
/// // Messages wait here for a minute, then go back to the exchange `work`.
/// let retry = QueueDeclare::new("work.retry")
///     .durable()
///     .message_ttl(Duration::from_secs(60))
///     .dead_letter_exchange("work")
///     .dead_letter_routing_key("again");
/// // A limit for the queue. When it is full, publishers get a nack.
/// let work = QueueDeclare::new("work")
///     .durable()
///     .queue_type(QueueType::Quorum)
///     .max_length(100_000)
///     .overflow(QueueOverflow::RejectPublish)
///     .delivery_limit(5)
///     .dead_letter_exchange("work.dead");
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct QueueDeclare {
    pub(crate) method: queue::Declare<'static>,
    refused: FirstError,
}

impl QueueDeclare {
    /// A queue with this name. If the name is empty, the server chooses a name and returns it in [`QueueInfo`].
    pub fn new<'a>(name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        let mut refused = FirstError::default();
        let method = queue::Declare {
            queue: refused.name("queue", name),
            ..Default::default()
        };
        QueueDeclare { method, refused }
    }

    /// Lets the server name the queue. `local` is the program's own name for the queue. Checks the length of `local`,
    /// and returns it with the declaration.
    #[cfg(feature = "client")]
    pub(crate) fn named_by_server(mut self, local: String) -> (ShortStr<'static>, Self) {
        self.method.queue = ShortStr::EMPTY;
        let local = self.refused.name("local name", local);
        (local, self)
    }

    /// The queue survives a restart of the broker, with its [persistent](crate::Message::persistent) messages.
    pub fn durable(mut self) -> Self {
        self.method.durable = true;
        self
    }

    /// Only this connection can use the queue. The server deletes it when the connection ends.
    pub fn exclusive(mut self) -> Self {
        self.method.exclusive = true;
        self
    }

    /// The queue is deleted when its last consumer is cancelled. A queue that never had a consumer stays.
    pub fn auto_delete(mut self) -> Self {
        self.method.auto_delete = true;
        self
    }

    /// Only checks that the queue exists. The other options are ignored.
    pub fn passive(mut self) -> Self {
        self.method.passive = true;
        self
    }

    /// The type of the queue (`x-queue-type`). Quorum queues and streams must be durable, and neither exclusive nor
    /// deleted automatically.
    pub fn queue_type(self, kind: QueueType) -> Self {
        self.argument(short!("x-queue-type"), kind.as_str())
    }

    /// How long messages may wait before they expire (`x-message-ttl`, in whole milliseconds, at most ten years). With
    /// 0 a message expires unless it can be delivered at once.
    pub fn message_ttl(self, ttl: Duration) -> Self {
        self.checked(short!("x-message-ttl"), millis(ttl))
    }

    /// The queue is deleted after this time without a consumer, declaration or get (`x-expires`, in whole milliseconds,
    /// from one millisecond to ten years).
    pub fn expires(self, unused: Duration) -> Self {
        let millis = millis(unused).filter(|millis| *millis > 0);
        self.checked(short!("x-expires"), millis)
    }

    /// The largest number of ready messages (`x-max-length`). [`overflow`](Self::overflow) sets what happens beyond it.
    pub fn max_length(self, messages: u64) -> Self {
        self.checked(short!("x-max-length"), length(messages))
    }

    /// Limits the total body size of the ready messages, in bytes (`x-max-length-bytes`). For a stream, limits the size
    /// on disk.
    pub fn max_length_bytes(self, bytes: u64) -> Self {
        self.checked(short!("x-max-length-bytes"), length(bytes))
    }

    /// What happens when the queue is full (`x-overflow`).
    pub fn overflow(self, overflow: QueueOverflow) -> Self {
        self.argument(short!("x-overflow"), overflow.as_str())
    }

    /// The exchange for messages that are rejected, expire or do not fit (`x-dead-letter-exchange`). The empty name is
    /// the default exchange. While the exchange does not exist, these messages are dropped.
    pub fn dead_letter_exchange<'a>(
        mut self,
        exchange: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Self {
        let exchange = self.refused.name("exchange", exchange);
        self.argument(short!("x-dead-letter-exchange"), exchange)
    }

    /// The routing key for dead-lettered messages, instead of their own (`x-dead-letter-routing-key`).
    pub fn dead_letter_routing_key<'a>(
        mut self,
        routing_key: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Self {
        let routing_key = self.refused.name("routing key", routing_key);
        self.argument(short!("x-dead-letter-routing-key"), routing_key)
    }

    /// Whether messages may be lost while they are dead-lettered (`x-dead-letter-strategy`; quorum queues).
    pub fn dead_letter_strategy(self, strategy: DeadLetterStrategy) -> Self {
        self.argument(short!("x-dead-letter-strategy"), strategy.as_str())
    }

    /// The highest priority in the queue, from 1 to 255 (`x-max-priority`; classic queues). Values above 10 cost
    /// performance.
    pub fn max_priority(self, highest: u8) -> Self {
        let highest = Some(highest).filter(|highest| *highest > 0);
        self.checked(short!("x-max-priority"), highest)
    }

    /// Only one consumer at a time gets messages, so that they stay in order (`x-single-active-consumer`). If it is
    /// cancelled, the next consumer takes over.
    pub fn single_active_consumer(self) -> Self {
        self.argument(short!("x-single-active-consumer"), true)
    }

    /// How many times a message may be requeued before it is dropped or dead-lettered (`x-delivery-limit`; quorum
    /// queues). The default of RabbitMQ 4 is 20.
    pub fn delivery_limit(self, deliveries: u32) -> Self {
        self.argument(short!("x-delivery-limit"), i64::from(deliveries))
    }

    /// How long a delivery may stay unsettled (`x-consumer-timeout`, in whole milliseconds; RabbitMQ since 3.12).
    pub fn consumer_timeout(self, timeout: Duration) -> Self {
        self.checked(short!("x-consumer-timeout"), millis(timeout))
    }

    /// Keeps messages on disk rather than in memory (`x-queue-mode`). For classic queues before RabbitMQ 3.12. Later
    /// versions always do this.
    pub fn lazy(self) -> Self {
        self.argument(short!("x-queue-mode"), "lazy")
    }

    /// The node of a cluster on which the queue's leader starts (`x-queue-leader-locator`).
    pub fn leader_locator(self, locator: LeaderLocator) -> Self {
        self.argument(short!("x-queue-leader-locator"), locator.as_str())
    }

    /// The largest age of the messages in a stream (`x-max-age`, in whole seconds, at least one).
    pub fn max_age(self, age: Duration) -> Self {
        let age = Some(age.as_secs()).filter(|seconds| *seconds > 0);
        self.checked(
            short!("x-max-age"),
            age.map(|seconds| format!("{seconds}s")),
        )
    }

    argument_setters!();

    fn checked<'v>(mut self, name: ShortStr<'static>, value: Option<impl Into<Value<'v>>>) -> Self {
        self.refused
            .set_checked(&mut self.method.arguments, name, value);
        self
    }

    /// The method, or the error for an invalid value.
    pub(in crate::api) fn method(&self) -> Result<&queue::Declare<'static>, UsageError> {
        self.refused.check()?;
        Ok(&self.method)
    }
}

/// The reply to a queue declaration.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueInfo {
    /// The name of the queue. The server may have chosen it.
    pub name: ShortStr<'static>,
    /// The number of ready messages. Unacked messages are not included.
    pub message_count: u32,
    /// The number of consumers.
    pub consumer_count: u32,
}

/// A queue to delete (queue.delete). By default it is deleted with its messages and consumers.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct QueueDelete {
    method: queue::Delete<'static>,
    refused: FirstError,
}

impl QueueDelete {
    /// The queue with this name. The empty name is the queue that was last declared on the channel.
    pub fn new<'a>(name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        let mut refused = FirstError::default();
        let method = queue::Delete {
            queue: refused.name("queue", name),
            ..Default::default()
        };
        QueueDelete { method, refused }
    }

    /// Deletes the queue only if it has no consumers.
    pub fn if_unused(mut self) -> Self {
        self.method.if_unused = true;
        self
    }

    /// Deletes the queue only if it has no ready messages.
    pub fn if_empty(mut self) -> Self {
        self.method.if_empty = true;
        self
    }

    /// The method, or the error for an invalid value.
    pub(in crate::api) fn method(&self) -> Result<&queue::Delete<'static>, UsageError> {
        self.refused.check()?;
        Ok(&self.method)
    }
}
