//! Keeps a worker going while the node of its parked queue is down.
//!
//! A message that cannot be parked waits in the *fallback queue* `NAME.retry.0`, returns to the
//! worker's queue like a retry, and is then parked without a call of the handler. The fallback queue
//! must not dead-letter straight to the parked queue: a policy can turn off at-least-once, and each
//! message would then be lost.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::logs_and_metrics::Outcome;
use super::parked_queue;
use super::retry_queues::retry_queue;
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::delivery::Delivery;
use crate::client::publish::failure::{FailureReason, PublishFailure};
use crate::client::publish::publisher::Publisher;
use crate::client::topology::description::Role;
use crate::client::worker::ensure_queue::{self, Presence, SILENT_QUEUE_WAIT};
use crate::message::Message;

/// How long the parked queue counts as down, and a message waits. The broker does not announce that
/// the queue's node is back.
const ASSUMED_OUTAGE: Duration = Duration::from_secs(30);

pub(in crate::client) struct FallbackQueue {
    queue: String,
    /// When the parked queue was last found down, and whether the fallback queue could then be declared.
    outage: Mutex<Option<(Instant, bool)>>,
}

fn name(queue: &str) -> String {
    format!("{queue}.retry.0")
}

/// Whether a message has come back to `queue` only to be parked.
pub(super) fn was_taken_by(delivery: &Delivery, queue: &str) -> bool {
    delivery
        .deaths()
        .first()
        .is_some_and(|death| death.queue == name(queue))
}

impl FallbackQueue {
    pub(in crate::client) fn new(queue: &str) -> Self {
        FallbackQueue {
            queue: queue.to_owned(),
            outage: Mutex::new(None),
        }
    }

    /// Publishes a message to the parked queue or, if that is down, to the fallback queue.
    pub(super) async fn park(
        &self,
        client: &ClientContext,
        publisher: &Publisher,
        message: Message,
    ) -> Result<Outcome, PublishFailure> {
        let once: Publisher = publisher.clone().attempts(1);
        let failure: PublishFailure = match once
            .publish("", parked_queue::name(&self.queue), message)
            .await
        {
            Ok(_) => return Ok(Outcome::Parked),
            Err(failure) => failure,
        };
        match &failure.reason {
            // RabbitMQ 3.10 returns a message for a queue that is down.
            FailureReason::Rejected | FailureReason::Unroutable { .. }
                if self.is_open(client).await =>
            {
                let message: Message = failure.publication.message.ttl(ASSUMED_OUTAGE);
                publisher.publish("", name(&self.queue), message).await?;
                Ok(Outcome::WaitsForParkedQueue)
            }
            // The deadline has passed.
            FailureReason::Unknown(reason) if reason.closed().is_none() => Err(failure),
            FailureReason::Rejected | FailureReason::Unknown(_) => {
                publisher.publish_again(*failure.publication).await?;
                Ok(Outcome::Parked)
            }
            FailureReason::Unroutable { .. }
            | FailureReason::NotSent(_)
            | FailureReason::Invalid(_) => Err(failure),
        }
    }

    /// Declares the fallback queue if the parked queue is down. One that is full or missing answers at once.
    async fn is_open(&self, client: &ClientContext) -> bool {
        let mut outage = self.outage.lock().await;
        if let Some((found, is_open)) = *outage
            && found.elapsed() < ASSUMED_OUTAGE
        {
            return is_open;
        }
        let parked: String = parked_queue::name(&self.queue);
        let answer = ensure_queue::check(client, &parked);
        if timeout(SILENT_QUEUE_WAIT, answer).await.is_ok() {
            return false;
        }
        let fallback: String = name(&self.queue);
        let declared =
            ensure_queue::declare(client, retry_queue(&fallback, &self.queue), Role::Retries).await;
        let is_open: bool = matches!(declared, Ok(Presence::Declared));
        if is_open {
            tracing::warn!(queue = ?parked, ?fallback, "the parked queue is down, so its messages wait in a retry queue");
        }
        *outage = Some((Instant::now(), is_open));
        is_open
    }
}
