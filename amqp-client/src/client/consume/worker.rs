//! Handles several messages of a queue concurrently, with retries. If the last retry fails, the worker *parks* the
//! message, which means that it moves the message to a separate queue for manual inspection.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::basic::Properties;
use tokio::sync::watch;
use tokio::time::timeout;

use super::handling;
use super::subscription::Delivery;
use crate::api::{DeadLetterStrategy, QueueDeclare, QueueOverflow, QueueType};
use crate::client::publish::failure::{FailureReason, PublishFailure, Published};
use crate::client::session::backoff::Backoff;
use crate::client::topology::description::Topology;
use crate::client::topology::undeclared::TopologyError;
use crate::client::user_code;
use crate::client::{Client, Publisher};
use crate::error::{Chain, Error, UsageError};
use crate::message::Message;

/// The header that counts the retries of a message.
const RETRIES: &str = "x-retries";
/// The header that holds the last error of a message.
const ERROR: &str = "x-error";
/// The header that is set on a parked message if its original headers were dropped.
const HEADERS_DROPPED: &str = "x-headers-dropped";
/// The maximum length of the header `x-error`, in characters.
const MAX_ERROR: usize = 1000;

/// Handles the messages of a queue. Returned by [`Client::worker`].
///
/// A message is acked when its handler succeeds. If the handler fails or panics, the message waits in the queue
/// `NAME.retry`, and is then handled again. `NAME` is the name of the worker's queue. If the last retry fails, the
/// worker *parks* the message by moving it to the queue `NAME.parked` for manual inspection. The worker declares both
/// queues.
///
/// To move a failed message, the worker publishes a copy, and acks the original only after the broker has confirmed the
/// copy. A message may therefore be handled twice, but is never lost. A failed message counts towards
/// [`concurrency`](Self::concurrency) until it has been moved.
///
/// The worker may be unable to publish the headers of a failed message, for example if they leave no room in a frame
/// for the worker's own headers. In that case the worker logs an error and parks the message at once, without its
/// headers. The parked message keeps its body and its other properties, and gets the header `x-headers-dropped`.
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
/// client.worker("billing").concurrency(20).run(bill, stop).await?;
/// client.close().await
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing is consumed until it runs"]
pub struct Worker {
    client: Client,
    queue: String,
    concurrency: u16,
    retries: i64,
    delay: Duration,
}

impl Client {
    /// Returns a worker, which handles several messages of a queue at the same time, with retries and a graceful stop.
    pub fn worker(&self, queue: impl Into<String>) -> Worker {
        Worker {
            client: self.clone(),
            queue: queue.into(),
            concurrency: 10,
            retries: 5,
            delay: Duration::from_secs(30),
        }
    }
}

impl Worker {
    /// Sets the maximum number of messages that are handled at the same time. Default: 10.
    pub fn concurrency(mut self, messages: u16) -> Self {
        self.concurrency = messages.max(1);
        self
    }

    /// Sets how many times a failed message is retried, and the delay before each retry. Default: 5 retries, each after
    /// 30 seconds. The delay is an argument of the queue `NAME.retry`, so delete that queue before you change the
    /// delay.
    pub fn retries(mut self, retries: u32, delay: Duration) -> Self {
        self.retries = retries.into();
        self.delay = delay;
        self
    }

    /// Handles messages until `stop` completes. The worker then takes no more messages, and this method returns once
    /// the running handlers have finished.
    ///
    /// # Errors
    /// Fails if the queue is server-named, if a queue could not be declared or consumed from, or if the broker has
    /// refused the consumer for [too long](crate::client::ClientOptions::give_up_consuming).
    ///
    /// # Cancel safety
    /// Dropping the future stops the handlers. The broker redelivers the messages that were being handled.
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
        handling::each(&self.client, &self.queue, self.concurrency, handle, stop).await
    }
}

/// Moves failed messages to the retry queue or the parked queue.
struct Failures {
    client: Client,
    publisher: Publisher,
    topology: Topology,
    retry: String,
    parked: String,
    retries: i64,
    /// The stop signal. Its sender is dropped when the worker must stop.
    stopped: watch::Receiver<()>,
}

async fn settle<F, E>(delivery: Arc<Delivery>, handled: F, failures: Arc<Failures>)
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + Send + 'static,
{
    match user_code::run(handled).await {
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
                // With at-least-once dead-lettering, the retry queue keeps a message while the worker's queue is full.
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

    /// Returns the queue to which a failed message must move, and the copy to publish to that queue.
    fn queue_and_copy(&self, delivery: &Delivery, error: &str) -> (&str, Message) {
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
        // If the copy kept `CC`, the broker would also route it to the queues listed there. If the copy kept `x-death`,
        // RabbitMQ before 4.0 could detect a dead-letter cycle when the copy leaves the retry queue, and drop the copy.
        headers.remove("CC");
        headers.remove("x-death");
        let message = copy(delivery).headers(headers);
        (queue, message.header(RETRIES, retries.saturating_add(1)))
    }

    /// Like [`queue_and_copy`](Self::queue_and_copy), for a message whose headers cannot be decoded or published.
    fn without_headers(&self, delivery: &Delivery, cause: &dyn Display) -> (&str, Message) {
        tracing::error!(failure = %format_args!("{cause:#}"), queue = self.parked, "parking a failed message without its headers");
        (&self.parked, copy(delivery).header(HEADERS_DROPPED, true))
    }

    /// Publishes the message to the retry queue, or to the queue for parked messages.
    async fn retry_or_park(&self, delivery: &Delivery, error: &str) {
        let (queue, message) = self.queue_and_copy(delivery, error);
        let mut stopped = self.stopped.clone();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));
        // Stops if the channel of the delivery has closed. In that case the broker redelivers the message, so a copy
        // would be a duplicate.
        while !delivery.will_be_redelivered()
            && let Err(failure) = self.publish_or_park(delivery, queue, &message, error).await
        {
            tracing::warn!(failure = %Chain(&failure), "cannot move a failed message to the retry or parked queue");
            // If the publish was refused, waits and publishes again, because a requeue would cause an immediate
            // redelivery. Requeues the delivery after any other failure, or if the worker stops during the wait.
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
                let (queue, stripped_message) = self.without_headers(delivery, &failure);
                self.publish(queue, stripped_message, error).await
            }
            result => result,
        }
    }

    /// Publishes the message with `error` in the header `x-error`. If that header does not fit, publishes the message
    /// without the header.
    async fn publish(
        &self,
        queue: &str,
        message: Message,
        error: &str,
    ) -> Result<Published, PublishFailure> {
        let start: String = error.chars().take(MAX_ERROR).collect();
        match self.send(queue, message.clone().header(ERROR, start)).await {
            Err(failure) if matches!(failure.reason, FailureReason::Invalid(_)) => {
                self.send(queue, message.without_header(ERROR)).await
            }
            result => result,
        }
    }

    /// Publishes the message unchanged. If the queue was deleted, declares the queue again and repeats the publish.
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
