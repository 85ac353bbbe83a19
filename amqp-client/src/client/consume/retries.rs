//! Moves the messages that a worker has failed to handle to its retry queue or its parked queue.

use std::fmt::Display;
use std::time::Duration;

use amqp_codec::basic::Properties;
use tokio::sync::watch;
use tokio::time::timeout;

use super::delivery::Delivery;
use super::route;
use crate::api::{DeadLetterStrategy, QueueDeclare, QueueOverflow, QueueType};
use crate::client::publish::failure::{FailureReason, NotSentReason, PublishFailure, Published};
use crate::client::session::backoff::Backoff;
use crate::client::topology::description::Topology;
use crate::client::topology::undeclared::TopologyError;
use crate::client::{Client, Publisher};
use crate::error::{Chain, UsageError};
use crate::message::Message;
use crate::outcome::UnknownReason;
use crate::proto::STREAM_OFFSET;

/// The header that counts the retries of a message.
const RETRIES: &str = "x-retries";
/// The header that holds the last error of a message.
const ERROR: &str = "x-error";
/// The header that is set on a parked message if its original headers were dropped.
const HEADERS_DROPPED: &str = "x-headers-dropped";
/// The maximum length of the header `x-error`, in characters.
const MAX_ERROR: usize = 1000;

pub(super) struct Failures {
    client: Client,
    publisher: Publisher,
    topology: Topology,
    retry: String,
    parked: String,
    retries: i64,
    delay: Duration,
    /// The stop signal. Its sender is dropped when the worker must stop.
    stopped: watch::Receiver<()>,
}

impl Failures {
    pub(super) fn new(
        client: &Client,
        queue: &str,
        retries: i64,
        delay: Duration,
        stopped: watch::Receiver<()>,
    ) -> Self {
        let (retry, parked) = (format!("{queue}.retry"), format!("{queue}.parked"));
        let topology = Topology::new()
            .queue(
                // With at-least-once dead-lettering, the retry queue keeps a message while the worker's queue is full.
                QueueDeclare::new(&retry)
                    .durable()
                    .queue_type(QueueType::Quorum)
                    .dead_letter_strategy(DeadLetterStrategy::AtLeastOnce)
                    .overflow(QueueOverflow::RejectPublish)
                    .message_ttl(delay)
                    .dead_letter_exchange("")
                    .dead_letter_routing_key(queue),
            )
            .queue(QueueDeclare::new(&parked).durable());
        Failures {
            client: client.clone(),
            publisher: client.publisher().aside(),
            topology,
            retry,
            parked,
            retries,
            delay,
            stopped,
        }
    }

    pub(super) async fn declare(&self) -> Result<(), TopologyError> {
        self.client.declare(self.topology.clone()).await
    }

    pub(super) fn restore_route(&self, delivery: &mut Delivery) {
        route::restore(delivery, [&self.retry, &self.parked]);
    }

    /// Waits for the next attempt of a message from a stream, which has had `retried` retries. A copy would be appended
    /// to the stream, for all its readers. Returns `false` if no such attempt follows.
    pub(super) async fn retries_in_place(
        &self,
        delivery: &Delivery,
        error: &str,
        retried: i64,
    ) -> bool {
        if !delivery.is_from_stream() || retried >= self.retries || !delivery.is_outstanding() {
            return false;
        }
        tracing::warn!(%error, retries = retried, "a message was not handled");
        self.pause(self.delay).await && delivery.is_outstanding()
    }

    /// Returns `false` if the worker stops before the delay is over.
    async fn pause(&self, delay: Duration) -> bool {
        timeout(delay, self.stopped.clone().changed())
            .await
            .is_err()
    }

    /// Returns the queue to which a failed message must move, and the copy to publish to that queue.
    fn queue_and_copy(
        &self,
        delivery: &Delivery,
        error: &str,
        retried_in_place: i64,
    ) -> (&str, Message) {
        let mut headers = match delivery.headers() {
            Ok(headers) => headers,
            Err(cause) => return self.without_headers(delivery, &cause),
        };
        let retries = headers
            .get(RETRIES)
            .and_then(|retries| retries.as_i64())
            .unwrap_or(0)
            .max(0);
        let (queue, retries) = match delivery.is_from_stream() {
            true => (&self.parked, retried_in_place),
            false if retries < self.retries => (&self.retry, retries),
            false => (&self.parked, retries),
        };
        tracing::warn!(%error, queue, retries, "a message was not handled");
        // If the copy kept `CC`, the broker would also route it to the queues listed there. If the copy kept `x-death`,
        // RabbitMQ before 4.0 could detect a dead-letter cycle when the copy leaves the retry queue, and drop the copy.
        headers.remove("CC");
        headers.remove("x-death");
        headers.remove(STREAM_OFFSET);
        let message = route::record(copy(delivery).headers(headers), delivery);
        (queue, message.header(RETRIES, retries.saturating_add(1)))
    }

    /// Like [`queue_and_copy`](Self::queue_and_copy), for a message whose headers cannot be decoded or published.
    fn without_headers(&self, delivery: &Delivery, cause: &dyn Display) -> (&str, Message) {
        tracing::error!(failure = %format_args!("{cause:#}"), queue = self.parked, "parking a failed message without its headers");
        let message = route::record(copy(delivery), delivery);
        (&self.parked, message.header(HEADERS_DROPPED, true))
    }

    /// Publishes the message to the retry queue, or to the queue for parked messages.
    pub(super) async fn retry_or_park(
        &self,
        delivery: &Delivery,
        error: &str,
        retried_in_place: i64,
    ) {
        if !delivery.is_outstanding() {
            return tracing::warn!(%error, "a message was not handled, and is already settled or back in its queue");
        }
        let (queue, message) = self.queue_and_copy(delivery, error, retried_in_place);
        let mut backoff = Backoff::steady();
        // A copy of a message that the handler has settled, or that the broker has taken back, would be a duplicate.
        while delivery.is_outstanding()
            && let Err(failure) = self.publish_or_park(delivery, queue, &message, error).await
        {
            tracing::warn!(failure = %Chain(&failure), "cannot move a failed message to the retry or parked queue");
            // If the publish was refused or held up, waits and publishes again, because a requeue would cause an immediate
            // redelivery. Requeues the delivery after any other failure, or if the worker stops during the wait.
            let is_refused = matches!(
                failure.reason,
                FailureReason::Unroutable { .. }
                    | FailureReason::Rejected
                    | FailureReason::Invalid(_)
                    // An alarm can last for long, and each requeue may count against the delivery limit.
                    | FailureReason::NotSent(NotSentReason::Blocked)
                    | FailureReason::Unknown(UnknownReason::TimedOut)
            );
            // A stream cannot requeue.
            let tries_again = is_refused || delivery.is_from_stream();
            if !tries_again || !self.pause(backoff.next()).await {
                delivery.give_up();
                return;
            }
        }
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
