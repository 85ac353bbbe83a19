use std::time::Duration;

use amqp_codec::{ShortStr, TooLong, Value, queue, short};

use super::builder::{FirstError, argument_setters, length, millis, partial_eq};
use super::{DeadLetterStrategy, LeaderLocator, QueueOverflow, QueueType};
use crate::error::UsageError;
use crate::when::when;

/// A queue to declare (queue.declare). By default it is not durable, not exclusive, and not deleted automatically.
///
/// An invalid value, such as a name that is too long, is reported by the call that declares the queue. The setters for
/// `x-` arguments are specific to RabbitMQ. The broker refuses the declaration (406) if the queue exists with different
/// arguments. Since 4.3, RabbitMQ also refuses an option that the queue's type does not support:
///
/// | option | classic | quorum | stream |
/// |---|---|---|---|
/// | `max_length_bytes`, `leader_locator` | yes | yes | yes |
/// | `message_ttl`, `expires`, `max_length`, `overflow`, `single_active_consumer` | yes | yes | no |
/// | `dead_letter_exchange`, `dead_letter_routing_key` | yes | yes | no |
/// | `exclusive`, `auto_delete`, `max_priority`, `lazy` | yes | no | no |
/// | `delivery_limit`, `dead_letter_strategy`, `consumer_timeout` | no | yes | no |
/// | `max_age` | no | no | yes |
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
/// // This queue has a length limit. When the queue is full, publishers get a nack.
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
    pub(crate) first_error: FirstError,
}

partial_eq!(QueueDeclare: first_error);

impl QueueDeclare {
    /// Creates a declaration for the queue `name`. If the name is empty, the server chooses a name and returns it in
    /// [`QueueInfo`].
    pub fn new<'a>(name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        let mut first_error = FirstError::default();
        let method = queue::Declare {
            queue: first_error.name("queue", name),
            ..Default::default()
        };
        QueueDeclare {
            method,
            first_error,
        }
    }

    /// Makes the queue and its [persistent](crate::Message::persistent) messages survive a restart of the broker.
    pub fn durable(mut self) -> Self {
        self.method.durable = true;
        self
    }

    /// Restricts the queue to the connection that declares it. The server deletes the queue when that connection ends.
    /// Classic queues only.
    pub fn exclusive(mut self) -> Self {
        self.method.exclusive = true;
        self
    }

    /// Makes the broker delete the queue when its last consumer is cancelled. A queue that never had a consumer is not
    /// deleted. Classic queues only.
    pub fn auto_delete(mut self) -> Self {
        self.method.auto_delete = true;
        self
    }

    /// Only checks that the queue exists. The broker ignores the other options, but the client notes a quorum type.
    pub fn passive(mut self) -> Self {
        self.method.passive = true;
        self
    }

    /// Sets the type of the queue (`x-queue-type`). Quorum queues and streams must be durable, and must not be
    /// exclusive or auto-delete.
    pub fn queue_type(self, kind: QueueType) -> Self {
        self.argument(short!("x-queue-type"), kind.as_str())
    }

    /// Sets how long messages may stay in the queue before they expire (`x-message-ttl`, in whole milliseconds, at most
    /// ten years). If `ttl` is zero, a message expires unless it can be delivered immediately.
    pub fn message_ttl(self, ttl: Duration) -> Self {
        self.checked_argument(short!("x-message-ttl"), millis(ttl))
    }

    /// Makes the broker delete the queue after it has been unused for the given time (`x-expires`, in whole
    /// milliseconds, from one millisecond to ten years). A consumer, a declaration and a basic.get each count as use.
    pub fn expires(self, unused: Duration) -> Self {
        let millis = millis(unused).filter(|millis| *millis > 0);
        self.checked_argument(short!("x-expires"), millis)
    }

    /// Limits the number of ready messages (`x-max-length`). [`overflow`](Self::overflow) sets what happens when the
    /// queue is full.
    pub fn max_length(self, messages: u64) -> Self {
        self.checked_argument(short!("x-max-length"), length(messages))
    }

    /// Limits the total body size of the ready messages, in bytes (`x-max-length-bytes`). For a stream, limits the size
    /// on disk.
    pub fn max_length_bytes(self, bytes: u64) -> Self {
        self.checked_argument(short!("x-max-length-bytes"), length(bytes))
    }

    /// Sets what happens when the queue is full (`x-overflow`).
    pub fn overflow(self, overflow: QueueOverflow) -> Self {
        self.argument(short!("x-overflow"), overflow.as_str())
    }

    /// Sets the exchange that receives messages that are rejected, expire, or exceed the queue's length limit
    /// (`x-dead-letter-exchange`). An empty name refers to the default exchange. If the exchange does not exist, these
    /// messages are dropped.
    pub fn dead_letter_exchange<'a>(
        mut self,
        exchange: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Self {
        let exchange = self.first_error.name("exchange", exchange);
        self.argument(short!("x-dead-letter-exchange"), exchange)
    }

    /// Sets the routing key for dead-lettered messages, which replaces their original key
    /// (`x-dead-letter-routing-key`).
    pub fn dead_letter_routing_key<'a>(
        mut self,
        routing_key: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Self {
        let routing_key = self.first_error.name("routing key", routing_key);
        self.argument(short!("x-dead-letter-routing-key"), routing_key)
    }

    /// Sets whether messages may be lost while they are dead-lettered (`x-dead-letter-strategy`; quorum queues).
    pub fn dead_letter_strategy(self, strategy: DeadLetterStrategy) -> Self {
        self.argument(short!("x-dead-letter-strategy"), strategy.as_str())
    }

    /// Sets the highest message priority that the queue supports, from 1 to 255 (`x-max-priority`; classic queues).
    /// Values above 10 reduce performance.
    pub fn max_priority(self, highest: u8) -> Self {
        let highest = Some(highest).filter(|highest| *highest > 0);
        self.checked_argument(short!("x-max-priority"), highest)
    }

    /// Makes the queue deliver to only one consumer at a time, so that messages stay in order
    /// (`x-single-active-consumer`). If the active consumer is cancelled, the next consumer takes over.
    pub fn single_active_consumer(self) -> Self {
        self.argument(short!("x-single-active-consumer"), true)
    }

    /// Sets how many failed deliveries a message survives. After one more, it is dropped or dead-lettered
    /// (`x-delivery-limit`; quorum queues). The default in RabbitMQ 4 is 20.
    ///
    /// A delivery fails by [`requeue_as_failed`](crate::Delivery::requeue_as_failed), or if it is unsettled when its
    /// channel ends. Before RabbitMQ 4.3, every other requeue counts too.
    pub fn delivery_limit(self, deliveries: u32) -> Self {
        self.argument(short!("x-delivery-limit"), i64::from(deliveries))
    }

    /// Sets how long a delivery may stay unsettled (`x-consumer-timeout`, in whole milliseconds; RabbitMQ 3.12 and
    /// later). Since RabbitMQ 4.3, only quorum queues have such a timeout, and the broker refuses
    /// the argument on other queues (406).
    pub fn consumer_timeout(self, timeout: Duration) -> Self {
        self.checked_argument(short!("x-consumer-timeout"), millis(timeout))
    }

    /// Keeps messages on disk rather than in memory (`x-queue-mode`). This option only affects classic queues before
    /// RabbitMQ 3.12. Later versions always behave this way. Quorum queues and streams refuse the option (406).
    pub fn lazy(self) -> Self {
        self.argument(short!("x-queue-mode"), "lazy")
    }

    /// Sets the cluster node on which the queue's leader is first placed (`x-queue-leader-locator`).
    pub fn leader_locator(self, locator: LeaderLocator) -> Self {
        self.argument(short!("x-queue-leader-locator"), locator.as_str())
    }

    /// Sets the maximum age of the messages in a stream (`x-max-age`, in whole seconds, at least one second).
    pub fn max_age(self, age: Duration) -> Self {
        let age = Some(age.as_secs()).filter(|seconds| *seconds > 0);
        self.checked_argument(
            short!("x-max-age"),
            age.map(|seconds| format!("{seconds}s")),
        )
    }

    argument_setters!();
    when!();

    fn checked_argument<'v>(
        mut self,
        name: ShortStr<'static>,
        value: Option<impl Into<Value<'v>>>,
    ) -> Self {
        self.first_error
            .set_checked(&mut self.method.arguments, name, value);
        self
    }

    /// Returns the queue.declare method. Fails if the builder was given an invalid value.
    pub(crate) fn method(&self) -> Result<&queue::Declare<'static>, UsageError> {
        self.first_error.check()?;
        Ok(&self.method)
    }
}

/// The same as [`QueueDeclare::new`].
impl From<&str> for QueueDeclare {
    fn from(name: &str) -> Self {
        QueueDeclare::new(name)
    }
}

/// The same as [`QueueDeclare::new`].
impl From<&String> for QueueDeclare {
    fn from(name: &String) -> Self {
        QueueDeclare::new(name)
    }
}

/// The same as [`QueueDeclare::new`].
impl From<String> for QueueDeclare {
    fn from(name: String) -> Self {
        QueueDeclare::new(name)
    }
}

/// The reply to a queue declaration. Calls that take a name accept a reference to its `name`:
///
/// ```no_run
/// use amqp_client::{Client, Consume, Message, QueueInfo};
///
/// # async fn example(client: Client, queue: QueueInfo) -> Result<(), Box<dyn std::error::Error>> {
/// let subscription = client.consume(Consume::new(&queue.name)).await?;
/// client.publisher().publish("", &queue.name, Message::new("tea")).await?;
/// let worker = client.worker(&queue.name);
/// # let server = client.server(&queue.name);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueInfo {
    /// The name of the queue. If the declaration had an empty name, this is the name that the server chose.
    pub name: ShortStr<'static>,
    /// The number of ready messages. Unacked messages are not included.
    pub message_count: u32,
    /// The number of consumers.
    pub consumer_count: u32,
}

/// A queue to delete (queue.delete). By default the queue is deleted even if it has messages or consumers.
#[derive(Debug, Clone, Default, PartialEq)]
#[must_use]
pub struct QueueDelete {
    method: queue::Delete<'static>,
    first_error: FirstError,
}

impl QueueDelete {
    /// Creates a request to delete the queue `name`. An empty name refers to the queue that was last declared on the
    /// channel.
    pub fn new<'a>(name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        let mut first_error = FirstError::default();
        let method = queue::Delete {
            queue: first_error.name("queue", name),
            ..Default::default()
        };
        QueueDelete {
            method,
            first_error,
        }
    }

    /// Deletes a classic queue only if it has no consumers.
    ///
    /// **A stream is deleted regardless.** With a quorum queue, RabbitMQ closes the connection (540).
    pub fn if_unused(mut self) -> Self {
        self.method.if_unused = true;
        self
    }

    /// Deletes a classic queue only if it has no ready messages.
    ///
    /// **A stream is deleted regardless, with its messages.** With a quorum queue, RabbitMQ closes the connection
    /// (540).
    pub fn if_empty(mut self) -> Self {
        self.method.if_empty = true;
        self
    }

    when!();

    /// Returns the queue.delete method. Fails if the builder was given an invalid value.
    pub(crate) fn method(&self) -> Result<&queue::Delete<'static>, UsageError> {
        self.first_error.check()?;
        Ok(&self.method)
    }
}
