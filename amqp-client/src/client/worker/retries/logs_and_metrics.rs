//! Tells the log, the metrics and the events what has become of each failed message.

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ShortStr;
use tracing::field::debug;

use crate::client::consume::client_context::ClientContext;
use crate::client::consume::control::Control;
use crate::client::consume::delivery::{Delivery, Verdict};
use crate::client::event::ClientEvent;
use crate::client::publish::failure::FailureReason;
use crate::error::Chain;

pub(in crate::client) struct Reports {
    client: Arc<ClientContext>,
    queue: ShortStr<'static>,
}

/// Where a failed message is now.
#[derive(Clone, Copy)]
pub(super) enum Outcome {
    /// In a retry queue or in the worker, for this delay.
    Retried(Duration),
    Parked,
    /// In the fallback queue, because the parked queue is down.
    WaitsForParkedQueue,
    /// Unacked, because no copy can be made, and no queue is known to get its dead letter.
    PassedOver,
    /// The worker has made no copy, so the verdict of the delivery tells.
    NotMoved,
}

/// The number of the attempt that follows on `retried` retries.
pub(super) fn attempt_number(retried: i64) -> u32 {
    retried.saturating_add(1).try_into().unwrap_or(u32::MAX)
}

impl Reports {
    pub(in crate::client) fn new(client: Arc<ClientContext>, queue: ShortStr<'static>) -> Self {
        Reports { client, queue }
    }

    pub(super) fn failed(&self, delivery: &Delivery, retried: i64, error: &str, outcome: Outcome) {
        let attempt = attempt_number(retried);
        let mut delay = None;
        let whereabouts = match outcome {
            Outcome::Parked => return self.parked(delivery, attempt, error),
            Outcome::Retried(after) => {
                self.client
                    .recorder
                    .message_retried(&self.client.label(&self.queue));
                delay = Some(debug(after));
                "will be retried"
            }
            Outcome::WaitsForParkedQueue => "waits until it can be parked",
            Outcome::PassedOver => "stays unacked",
            Outcome::NotMoved => match delivery.verdict() {
                Some(Verdict::Reject) => "is rejected",
                Some(Verdict::Ack) => "is acked by its handler",
                None if Control::of(delivery).is_from_stream() => "is left in its stream",
                Some(Verdict::Requeue | Verdict::RequeueAsFailed) | None => "is back in its queue",
            },
        };
        tracing::warn!(
            queue = ?self.queue,
            message_id = delivery.message_id().map(debug),
            attempt,
            delay,
            ?error,
            "a message has failed, and {whereabouts}"
        );
    }

    fn parked(&self, delivery: &Delivery, attempt: u32, error: &str) {
        self.client
            .recorder
            .message_parked(&self.client.label(&self.queue));
        self.client.options.report(ClientEvent::MessageParked {
            queue: self.queue.clone(),
            message_id: delivery.message_id().map(ShortStr::into_owned),
            attempt,
            error: error.to_owned(),
        });
    }

    pub(super) fn cannot_copy(&self, delivery: &Delivery, refusal: &FailureReason) {
        tracing::error!(
            queue = ?self.queue,
            message_id = delivery.message_id().map(debug),
            failure = %Chain(refusal),
            "a failed message cannot be copied"
        );
    }

    pub(super) fn lost_headers(&self, delivery: &Delivery) {
        let text = "a failed message is parked without some of its headers";
        self.loss(delivery, text);
    }

    pub(in crate::client) fn lost_results(&self, delivery: &Delivery) {
        let text = "the worker stops without a confirm for the results of a message that its \
                    handler has acked";
        self.loss(delivery, text);
    }

    fn loss(&self, delivery: &Delivery, text: &'static str) {
        tracing::error!(
            queue = ?self.queue,
            message_id = delivery.message_id().map(debug),
            "{text}"
        );
        self.client.report_loss(&self.queue, None);
    }

    /// This is no warning, because the handler has reported no failure.
    #[cold]
    pub(super) fn rejected_by_handler(&self, delivery: &Delivery) {
        tracing::info!(
            queue = ?self.queue,
            message_id = delivery.message_id().map(debug),
            attempt = delivery.attempt(),
            "a message is rejected by its handler"
        );
    }
}
