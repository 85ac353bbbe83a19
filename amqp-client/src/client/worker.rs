//! Handles several messages of a queue at the same time, with retries, and moves a message to a separate queue if its
//! last retry fails.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::basic::Properties;
use tokio::sync::watch;
use tokio::time::timeout;

use super::backoff::Backoff;
use super::failure::{FailureReason, PublishFailure, Published};
use super::handling;
use super::subscription::Delivery;
use super::topology::Topology;
use super::undeclared::TopologyError;
use super::user_code;
use super::{Client, Publisher};
use crate::api::{DeadLetterStrategy, QueueDeclare, QueueOverflow, QueueType};
use crate::error::{Chain, Error, UsageError};
use crate::message::Message;

/// The header that counts the retries of a message.
const RETRIES: &str = "x-retries";
/// The header that holds the last error of a message.
const ERROR: &str = "x-error";
/// The header that marks a message that was parked without its own headers.
const HEADERS_DROPPED: &str = "x-headers-dropped";
/// The maximum length of the header `x-error`, in characters.
const MAX_ERROR: usize = 1000;

/// Handles the messages of a queue. Made by [`Client::worker`].
///
/// A message is acked when its handler succeeds. If the handler fails or panics, the message waits in the queue
/// `NAME.retry`, and is then handled again. After the last retry it goes to the queue `NAME.parked`, for manual
/// inspection. The worker declares both queues. The worker acks a failed message only after the broker has confirmed
/// its copy in one of these queues. A message may therefore be handled twice, but is never lost. A failed message
/// counts towards [`at_once`](Self::at_once) until it has left its queue.
///
/// The headers of a failed message may be impossible to publish, for example if they leave no room in a frame for the
/// worker's own headers. The worker then logs an error and parks the message at once, without its headers. The parked
/// message has its body, its other properties, and the header `x-headers-dropped`.
///
/// A worker does not handle [server-named queues](Topology::server_named_queue), because retries need a fixed name.
///
/// ```no_run
/// use std::sync::Arc;
/// use amqp_client::{Client, client::Delivery};
///
/// async fn bill(order: Arc<Delivery>) -> Result<(), std::io::Error> {
///     println!("{} bytes", order.body().len());
///     Ok(())
/// }
///
/// # async fn example() -> Result<(), amqp_client::error::Error> {
/// let client = Client::connect("amqp://localhost").await?;
/// let stop = async { drop(tokio::signal::ctrl_c().await) };
/// client.worker("billing").at_once(20).run(bill, stop).await?;
/// client.close().await
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing is consumed until it runs"]
pub struct Worker {
    client: Client,
    queue: String,
    at_once: u16,
    retries: i64,
    delay: Duration,
}

impl Client {
    /// Returns a worker, which handles several messages of a queue at the same time, with retries and a graceful stop.
    pub fn worker(&self, queue: impl Into<String>) -> Worker {
        Worker {
            client: self.clone(),
            queue: queue.into(),
            at_once: 10,
            retries: 5,
            delay: Duration::from_secs(30),
        }
    }
}

impl Worker {
    /// The number of messages that are handled at the same time. Default: 10.
    pub fn at_once(mut self, messages: u16) -> Self {
        self.at_once = messages.max(1);
        self
    }

    /// How often a message is handled again after a failure, and the delay before each retry. Default: 5 retries, each
    /// after 30 seconds. The delay is an argument of the queue `NAME.retry`. To change it, delete that queue first.
    pub fn retries(mut self, retries: u32, delay: Duration) -> Self {
        self.retries = retries.into();
        self.delay = delay;
        self
    }

    /// Handles messages until `stop` is ready. Then it takes no more messages, and returns after the running handlers
    /// have ended.
    ///
    /// # Errors
    /// Fails if the queue is server-named, if a queue could not be declared or consumed from, or if the broker has
    /// refused the consumer for [too long](super::ClientOptions::give_up_consuming).
    ///
    /// # Cancel safety
    /// Dropping the future stops the handlers. The broker delivers their messages again.
    pub async fn run<F, E>(
        self,
        handle: impl Fn(Arc<Delivery>) -> F + Send + Sync + 'static,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        if (self.client.handle.declared).is_server_named(&self.queue) {
            let error = "a worker cannot handle a queue that the server names";
            return Err(Error::other(error));
        }
        let (running, stopped) = watch::channel(());
        let stop = async move {
            stop.await;
            drop(running);
        };
        let failures = Arc::new(Failures::new(&self, stopped));
        failures.declare().await?;
        let handle = Arc::new(handle);
        let handle = |delivery: Arc<Delivery>| {
            let handled = handling::start(&handle, &delivery);
            settle(delivery, handled, failures.clone())
        };
        handling::each(&self.client, &self.queue, self.at_once, handle, stop).await
    }
}

/// The queues for failed messages.
struct Failures {
    client: Client,
    publisher: Publisher,
    topology: Topology,
    retry: String,
    parked: String,
    retries: i64,
    /// The sender is dropped when the worker must stop.
    stopped: watch::Receiver<()>,
}

async fn settle<F, E>(delivery: Arc<Delivery>, handled: F, failures: Arc<Failures>)
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + Send + 'static,
{
    match user_code::result(handled).await {
        Ok(()) => _ = delivery.ack(),
        Err(error) => failures.retry_or_park(&delivery, &error).await,
    }
}

impl Failures {
    fn new(worker: &Worker, stopped: watch::Receiver<()>) -> Self {
        let (retry, parked) = (
            format!("{}.retry", worker.queue),
            format!("{}.parked", worker.queue),
        );
        let topology = Topology::new()
            .queue(
                // The worker's queue may be full. The retry queue then keeps the message until there is room.
                QueueDeclare::new(&retry)
                    .durable()
                    .queue_type(QueueType::Quorum)
                    .dead_letter_strategy(DeadLetterStrategy::AtLeastOnce)
                    .overflow(QueueOverflow::RejectPublish)
                    .message_ttl(worker.delay)
                    .dead_letter_exchange("")
                    .dead_letter_routing_key(&worker.queue),
            )
            .queue(QueueDeclare::new(&parked).durable());
        Failures {
            client: worker.client.clone(),
            publisher: worker.client.publisher(),
            topology,
            retry,
            parked,
            retries: worker.retries,
            stopped,
        }
    }

    async fn declare(&self) -> Result<(), TopologyError> {
        self.client.declare(self.topology.clone()).await
    }

    /// Returns the next queue of a failed message, and the copy to publish there.
    fn next_step(&self, delivery: &Delivery, error: &str) -> (&str, Message) {
        let mut headers = match delivery.headers() {
            Ok(headers) => headers,
            Err(cause) => return self.without_headers(delivery, &cause),
        };
        let retries = headers
            .get(RETRIES)
            .and_then(|retries| retries.as_i64())
            .unwrap_or(0)
            .max(0);
        let queue = match retries < self.retries {
            true => &self.retry,
            false => &self.parked,
        };
        tracing::warn!(%error, queue, retries, "a message was not handled");
        // The header `CC` would route the message to further queues again. With `x-death`, RabbitMQ before 4.0 may
        // detect a dead-letter cycle when the message leaves the retry queue, and drop the message.
        headers.remove("CC");
        headers.remove("x-death");
        let message = copy(delivery).headers(headers);
        (queue, message.header(RETRIES, retries.saturating_add(1)))
    }

    /// Like [`next_step`](Self::next_step), for a message whose headers cannot be decoded or published.
    fn without_headers(&self, delivery: &Delivery, cause: &dyn Display) -> (&str, Message) {
        tracing::error!(failure = %format_args!("{cause:#}"), queue = self.parked, "parking a failed message without its headers");
        (&self.parked, copy(delivery).header(HEADERS_DROPPED, true))
    }

    /// Publishes the message to the retry queue, or to the queue for parked messages.
    async fn retry_or_park(&self, delivery: &Delivery, error: &str) {
        let (queue, message) = self.next_step(delivery, error);
        let mut stopped = self.stopped.clone();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));
        // Stops if the channel has closed: the broker then redelivers the message, so a copy would be a duplicate.
        while !delivery.comes_again()
            && let Err(failure) = self.publish_or_park(delivery, queue, &message, error).await
        {
            tracing::warn!(failure = %Chain(&failure), "cannot move a failed message to the retry or parked queue");
            // Retries a refused publish after a delay. A requeue would make the broker redeliver the message at once.
            let is_refused = matches!(
                failure.reason,
                FailureReason::Unroutable { .. }
                    | FailureReason::Rejected
                    | FailureReason::Invalid(_)
            );
            if !is_refused || timeout(backoff.next(), stopped.changed()).await.is_ok() {
                delivery.requeue();
                return;
            }
        }
        delivery.ack();
    }

    /// Publishes the message. If its headers can never be sent, parks the message without them.
    async fn publish_or_park(
        &self,
        delivery: &Delivery,
        queue: &str,
        message: &Message,
        error: &str,
    ) -> Result<Published, PublishFailure> {
        match self.publish(queue, message.clone(), error).await {
            Err(failure) if is_unsendable(&failure.reason) => {
                let (queue, bare) = self.without_headers(delivery, &failure);
                self.publish(queue, bare, error).await
            }
            result => result,
        }
    }

    /// Publishes the message with `error` in the header `x-error`. If that header does not fit, publishes the message
    /// unchanged.
    async fn publish(
        &self,
        queue: &str,
        message: Message,
        error: &str,
    ) -> Result<Published, PublishFailure> {
        let start: String = error.chars().take(MAX_ERROR).collect();
        match self.send(queue, message.clone().header(ERROR, start)).await {
            Err(failure) if matches!(failure.reason, FailureReason::Invalid(_)) => {
                self.send(queue, message).await
            }
            result => result,
        }
    }

    /// Publishes the message as it is. If somebody has deleted the queue, declares it again.
    async fn send(&self, queue: &str, message: Message) -> Result<Published, PublishFailure> {
        match self.publisher.publish("", queue, message).await {
            Err(failure) if matches!(failure.reason, FailureReason::Unroutable { .. }) => {
                if let Err(error) = self.declare().await {
                    tracing::warn!(%error, "the queues for failed messages are missing");
                    return Err(failure);
                }
                self.publisher.publish_again(*failure.publication).await
            }
            result => result,
        }
    }
}

/// Whether the client refused the properties of a message, because they are invalid or do not fit a frame.
fn is_unsendable(reason: &FailureReason) -> bool {
    matches!(
        reason,
        FailureReason::Invalid(
            UsageError::Encode(_) | UsageError::InvalidProperty(_) | UsageError::InvalidHeaders(_)
        )
    )
}

/// Copies the message for another queue, without its headers.
fn copy(delivery: &Delivery) -> Message {
    let properties = Properties {
        // Brokers refuse a user id that is not the name of the publishing user.
        user_id: None,
        // The message must not expire in the other queue.
        expiration: None,
        headers: None,
        ..delivery.properties()
    };
    Message::with_properties(delivery.body().to_vec(), &properties)
}
