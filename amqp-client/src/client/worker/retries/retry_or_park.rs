//! Decides what becomes of a message that a worker has failed to handle, and moves it there.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use amqp_codec::{ShortStr, Value};
use tokio::time::timeout;

use super::failed_copy::{self, Trimmed};
use super::headers::{ERROR, FAILED_AT, RETRIES};
use super::logs_and_metrics::{Outcome, Reports};
use super::parking_fallback::{self, FallbackQueue};
use super::retry_queues::{FailureQueues, Place, RetryQueues, Schedule};
use super::{original_route, retry_queues};
use crate::boxed::Boxed;
use crate::client::backoff::Backoff;
use crate::client::consume::control::Control;
use crate::client::consume::delivery::Delivery;
use crate::client::metrics::snapshot::Failure;
use crate::client::publish::failure::{FailureReason, PublishFailure};
use crate::client::publish::publisher::Publisher;
use crate::client::worker::handlers::error::{Blame, Failed, excerpt};
use crate::client::worker::handlers::outage::Outage;
use crate::client::worker::handlers::stop::StopSignal;
use crate::client::worker::handlers::waiting_retries::InMemoryRetries;
use crate::client::worker::health_problems::{LONG_WAIT, Problem};
use crate::client::worker::worker_state::WorkerState;
use crate::error::{Chain, OneLine, UsageError};
use crate::message::Message;

pub(in crate::client) struct RetryOrPark {
    pub(in crate::client) client: WorkerState,
    pub(in crate::client) publisher: Publisher,
    pub(in crate::client) queue: String,
    pub(in crate::client) schedule: Schedule,
    /// `None` if failed messages are left to the queue's dead-letter exchange.
    pub(in crate::client) queues: Option<FailureQueues>,
    /// `None` if a message that comes back to the queue could be dropped, or push out another.
    pub(in crate::client) fallback: Option<FallbackQueue>,
    /// For a broker whose queues cannot keep a retry.
    pub(in crate::client) in_memory: Option<InMemoryRetries>,
    pub(in crate::client) stop: Arc<StopSignal>,
    pub(in crate::client) outage: Outage,
    pub(in crate::client) reports: Reports,
}

/// The failure that the copy of a message tells of.
#[derive(Clone, Copy)]
struct LastFailure<'e> {
    error: &'e str,
    /// In seconds since the epoch.
    time: u64,
    /// How many retries came before.
    retried: i64,
}

impl<'e> LastFailure<'e> {
    fn now(error: &'e str, retried: i64) -> Self {
        let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        LastFailure {
            error,
            time: since_epoch.as_secs(),
            retried,
        }
    }
}

/// Where a copy is published.
struct Destination<'d> {
    /// The best comes first.
    queues: Vec<Place<'d>>,
    fallback: Option<&'d FallbackQueue>,
    /// What it means if one of `queues` takes the copy.
    outcome: Outcome,
}

impl<'d> Destination<'d> {
    fn parked(queues: &'d FailureQueues, fallback: Option<&'d FallbackQueue>) -> Self {
        Destination {
            queues: vec![queues.parked()],
            fallback,
            outcome: Outcome::Parked,
        }
    }
}

impl RetryOrPark {
    /// A copy of a message from a stream would be appended to the stream, for all its readers.
    fn waits_in_worker(&self, delivery: &Delivery) -> bool {
        !self
            .queues
            .as_ref()
            .is_some_and(FailureQueues::takes_retries)
            || Control::of(delivery).offset_in_stream().is_some()
    }

    /// How often the message has failed before this delivery.
    pub(super) fn earlier_failures(&self, delivery: &Delivery) -> i64 {
        match self.queues {
            _ if Control::of(delivery).is_from_stream() => 0,
            // On a message that others have moved or forwarded, the count is not this worker's.
            Some(_) => (delivery.header(RETRIES).and_then(|it| it.as_i64()))
                .filter(|_| retry_queues::is_back_from_retry(delivery, &self.queue))
                .map_or(0, |it| it.max(0)),
            // A dead-letter exchange can lead back to the queue.
            None => (delivery.deaths().iter())
                .find(|it| it.queue == self.queue && it.reason == "rejected")
                .map_or(0, |it| it.count.try_into().unwrap_or(i64::MAX)),
        }
    }

    /// Whether a message is parked without a call of the handler, before its queue drops it.
    pub(in crate::client) fn gives_up_on(&self, delivery: &Delivery) -> bool {
        self.queues.is_some() && Control::of(delivery).is_due_for_parking()
    }

    /// Parks a message that keeps ending the process, or its connection.
    pub(super) fn park_spent<'a>(&'a self, delivery: &'a Delivery, retried: i64) -> Boxed<'a, ()> {
        Box::pin(async move {
            let error: String = format!(
                "{} deliveries have ended without a result: the message may crash the worker",
                delivery.delivery_count()
            );
            if let Some(queues) = &self.queues {
                delivery.record_failure(Failure::Abandoned);
                let last = LastFailure::now(&error, retried);
                self.move_to(queues, delivery, None, last).await;
            }
        })
    }

    /// Leaves a message to the next worker, because this one stops while the results wait. The next
    /// worker would not get a stream's message, so that is parked.
    pub(in crate::client) async fn give_up_waiting(&self, delivery: &Delivery, cause: &str) {
        match &self.queues {
            Some(queues) if Control::of(delivery).offset_in_stream().is_some() => {
                delivery.record_failure(Failure::Error);
                let retried = i64::from(delivery.attempt()) - 1;
                let last = LastFailure::now(cause, retried);
                self.move_to(queues, delivery, None, last).await;
                delivery.ack();
            }
            Some(_) | None => Control::of(delivery).give_up(),
        }
    }

    /// Parks a message that has come back from the fallback queue. Returns `false` for any other.
    pub(super) fn parks_unhandled<'a>(
        &'a self,
        delivery: &'a Delivery,
        failures: i64,
    ) -> Boxed<'a, bool> {
        Box::pin(async move {
            let is_back: bool = parking_fallback::was_taken_by(delivery, &self.queue);
            let Some(queues) = self.queues.as_ref().filter(|_| is_back) else {
                return false;
            };
            let header: Option<Value<'_>> = delivery.header(ERROR);
            let error: &str = header.as_ref().and_then(Value::as_str).unwrap_or_default();
            let mut last = LastFailure::now(error, failures - 1);
            if let Some(Value::Timestamp(time)) = delivery.header(FAILED_AT) {
                last.time = time;
            }
            self.move_to(queues, delivery, None, last).await;
            true
        })
    }

    /// Deals with the failure of a message that has had `retried` retries. Returns `true` if the handler is to get the
    /// same delivery again.
    pub(super) fn retries_in_worker<'a>(
        &'a self,
        delivery: &'a Delivery,
        failed: &'a Failed,
        retried: i64,
    ) -> Boxed<'a, bool> {
        Box::pin(async move {
            let error = &failed.with_causes;
            let report = |outcome| self.reports.failed(delivery, retried, error, outcome);
            if !delivery.is_outstanding() {
                report(Outcome::NotMoved);
                return false;
            }

            let last = LastFailure::now(error, retried);
            let mut delay =
                (self.schedule.delay(retried)).filter(|_| failed.blame == Blame::Unknown);
            if let Some(delay) = delay.take_if(|_| self.waits_in_worker(delivery)) {
                report(Outcome::Retried(delay));
                if self.wait_for_retry(delivery, delay).await {
                    return delivery.is_outstanding();
                }
                // The next worker gets the message, but not from a stream.
                if self.queues.is_none() || Control::of(delivery).offset_in_stream().is_none() {
                    Control::of(delivery).give_up();
                    return false;
                }
            }

            match &self.queues {
                Some(queues) => self.move_to(queues, delivery, delay, last).await,
                None => {
                    match Control::of(delivery).is_from_stream() {
                        true => Control::of(delivery).give_up(),
                        false => _ = delivery.reject(),
                    }
                    report(Outcome::NotMoved);
                }
            }
            false
        })
    }

    /// Returns `false` if the worker stops before it is the message's turn again.
    async fn wait_for_retry(&self, delivery: &Delivery, delay: Duration) -> bool {
        Control::of(delivery).note_survived();
        let wait = async || {
            tokio::select! {
                biased;
                is_over = self.pause(delay) => is_over,
                () = Control::of(delivery).taken_back() => true,
            }
        };
        let Some(in_memory) = &self.in_memory else {
            return wait().await;
        };
        if let Some(is_due) = in_memory.wait(delivery, wait()).await {
            return is_due;
        }
        let why = format!(
            "the worker of {:?} has no room for more retries",
            self.queue
        );
        let _problem: Problem = self.client.problems.report(why);
        wait().await
    }

    /// Returns `false` if the worker stops before the delay is over.
    async fn pause(&self, delay: Duration) -> bool {
        timeout(delay, self.stop.stopped()).await.is_err()
    }

    /// Waits until the retry queues are declared. Returns `None` if the worker stops first.
    async fn retry_queues<'p>(&self, queues: &'p FailureQueues) -> Option<&'p RetryQueues> {
        let mut backoff = Backoff::quick();
        let mut _problem: Option<Problem> = None;
        while queues.retries().is_none() && self.pause(backoff.next()).await {
            let why: String = format!("the worker of {:?} waits for its retry queues", self.queue);
            _problem = Some(self.client.problems.report(why));
        }
        queues.retries()
    }

    /// Publishes a copy to a retry queue or, without a `delay`, to the queue for parked messages.
    /// Reports where the message is then.
    async fn move_to(
        &self,
        queues: &FailureQueues,
        delivery: &Delivery,
        delay: Option<Duration>,
        last: LastFailure<'_>,
    ) {
        let destination = match delay {
            Some(delay) => self.retry_queues(queues).await.map(|retries| Destination {
                queues: retries.for_retry(delay),
                fallback: None,
                outcome: Outcome::Retried(delay),
            }),
            None if Control::of(delivery).offset_in_stream().is_some() => {
                Some(Destination::parked(queues, None))
            }
            None => Some(Destination::parked(queues, self.fallback.as_ref())),
        };
        let moved = match destination {
            Some(destination) => {
                self.keep_publishing(queues, delivery, destination, last)
                    .await
            }
            None => None,
        };
        if moved.is_none() && delivery.is_outstanding() {
            Control::of(delivery).give_up();
        }
        let outcome = moved.unwrap_or(Outcome::NotMoved);
        (self.reports).failed(delivery, last.retried, last.error, outcome);
    }

    /// Returns `None` if the worker stops, or the message is gone, before a queue has the copy.
    async fn keep_publishing(
        &self,
        queues: &FailureQueues,
        delivery: &Delivery,
        destination: Destination<'_>,
        last: LastFailure<'_>,
    ) -> Option<Outcome> {
        let copy = failed_copy::of(delivery);
        let mut backoff = Backoff::steady();
        let mut problem = None;
        // A copy of a message that the handler has settled, or that the broker has taken back, would be a duplicate.
        while delivery.is_outstanding() {
            let whole = with_route_and_count(copy.clone(), delivery, last);
            let publish = self.publish(queues, &destination, whole, last);
            let mut result = self
                .report_if_slow(publish, &destination, &mut problem)
                .await;
            if matches!(&result, Err(failure) if is_due_to_headers(&failure.reason))
                && !Control::of(delivery).has_dead_letter_queue()
            {
                result = self.park_trimmed(queues, delivery, &copy, last).await;
            }
            let failure = match result {
                Ok(outcome) => return Some(outcome),
                Err(failure) if failure.reason.is_due_to_message() => {
                    self.reports.cannot_copy(delivery, &failure.reason);
                    return Some(leave_to_broker(delivery));
                }
                Err(failure) => failure,
            };
            let queue = OneLine(match &failure.publication.exchange {
                exchange if exchange.is_empty() => &failure.publication.routing_key,
                exchange => exchange,
            });
            tracing::warn!(failure = %Chain(&failure), %queue, "cannot move a failed message to the retry or parked queue");
            let why = format!(
                "a worker cannot move a failed message to '{queue}' ({})",
                Chain(&failure.reason)
            );
            problem = Some(self.client.problems.report(why));
            // The cause can last for long, and each requeue may count against the delivery limit.
            if !self.pause(backoff.next()).await {
                break;
            }
        }
        None
    }

    /// A publish is repeated after each nack, and so tells of a full queue only at its deadline.
    async fn report_if_slow<T>(
        &self,
        publish: impl Future<Output = T>,
        destination: &Destination<'_>,
        problem: &mut Option<Problem>,
    ) -> T {
        let mut publish = pin!(publish);
        if let Ok(result) = timeout(LONG_WAIT, &mut publish).await {
            return result;
        }
        if let (None, Some(place)) = (&problem, destination.queues.first()) {
            let (Place::Exchange { exchange: name, .. } | Place::Queue { name, .. }) = place;
            let why = format!("a worker waits to move a failed message to '{name}'");
            *problem = Some(self.client.problems.report(why));
        }
        publish.await
    }

    /// Parks a message with as many of its headers as can be published.
    async fn park_trimmed(
        &self,
        queues: &FailureQueues,
        delivery: &Delivery,
        copy: &Message,
        last: LastFailure<'_>,
    ) -> Result<Outcome, PublishFailure> {
        let parked = Destination::parked(queues, None);
        let mut trimmed = Trimmed::new(copy);
        loop {
            let message = with_route_and_count(trimmed.message(), delivery, last);
            match self.publish(queues, &parked, message, last).await {
                Ok(outcome) => {
                    if !trimmed.is_whole() {
                        self.reports.lost_headers(delivery);
                    }
                    return Ok(outcome);
                }
                Err(failure) if trimmed.shrink_after(&failure.reason) => {}
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Publishes the message with the headers that tell of its failure, or without them if they do
    /// not fit.
    async fn publish(
        &self,
        queues: &FailureQueues,
        destination: &Destination<'_>,
        message: Message,
        last: LastFailure<'_>,
    ) -> Result<Outcome, PublishFailure> {
        let mut annotated = message.clone().header(ERROR, excerpt(last.error));
        if let Outcome::Parked = destination.outcome {
            annotated = annotated.header(FAILED_AT, Value::Timestamp(last.time));
        }
        match self.send(queues, destination, annotated).await {
            Err(failure) if is_due_to_headers(&failure.reason) => {
                let message = message.without_header(ERROR).without_header(FAILED_AT);
                self.send(queues, destination, message).await
            }
            result => result,
        }
    }

    /// Publishes the message to the first queue that can be reached. If none exists, declares them
    /// and tries the last again.
    async fn send(
        &self,
        queues: &FailureQueues,
        destination: &Destination<'_>,
        message: Message,
    ) -> Result<Outcome, PublishFailure> {
        let parked = queues.parked();
        let (last, better) = destination.queues.split_last().unwrap_or((&parked, &[]));
        for place in better {
            match self.send_to(*place, destination, message.clone()).await {
                Err(failure) if is_out_of_reach(*place, &failure.reason) => {}
                result => return result,
            }
        }

        let failure = match self.send_to(*last, destination, message.clone()).await {
            Err(failure) if matches!(failure.reason, FailureReason::Unroutable { .. }) => failure,
            result => return result,
        };
        if let Err(error) = self.client.consume.topology.declare(queues.own()).await {
            tracing::warn!(%error, "the queues for failed messages are missing");
            return Err(failure);
        }
        self.send_to(*last, destination, message).await
    }

    async fn send_to(
        &self,
        place: Place<'_>,
        destination: &Destination<'_>,
        message: Message,
    ) -> Result<Outcome, PublishFailure> {
        let publisher = &self.publisher;
        let published = match (place, destination.fallback) {
            (_, Some(fallback)) => {
                return fallback
                    .park(&self.client.consume, publisher, message)
                    .await;
            }
            (Place::Queue { name, ttl }, None) => {
                let message = ttl.into_iter().fold(message, Message::ttl);
                publisher.publish("", name, message).await
            }
            (Place::Exchange { exchange, ttl }, None) => {
                let (key, message) = match original_route::with_first_keys(&message, &self.queue) {
                    Some(keyed) => (keyed.routing_key, keyed.message),
                    None => (ShortStr::EMPTY, message),
                };
                publisher.publish(exchange, key, message.ttl(ttl)).await
            }
        };
        published.map(|_| destination.outcome)
    }
}

fn with_route_and_count(copy: Message, delivery: &Delivery, last: LastFailure<'_>) -> Message {
    original_route::record(copy, delivery).header(RETRIES, last.retried.saturating_add(1))
}

/// Settles a message of which no copy can be made. The broker's own dead-lettering has no limit on
/// the size.
fn leave_to_broker(delivery: &Delivery) -> Outcome {
    if Control::of(delivery).is_from_stream() {
        Control::of(delivery).give_up();
    } else if Control::of(delivery).has_dead_letter_queue() {
        delivery.reject();
    } else {
        Control::of(delivery).pass_over();
        return Outcome::PassedOver;
    }
    Outcome::NotMoved
}

fn is_refused_by_broker(reason: &FailureReason) -> bool {
    matches!(reason, FailureReason::Invalid(UsageError::ChannelClosed(_)))
}

/// Whether a publish has failed because `place` is missing, or the user may not publish to it.
fn is_out_of_reach(place: Place<'_>, reason: &FailureReason) -> bool {
    let is_forbidden = is_refused_by_broker(reason) && !reason.is_due_to_message();
    matches!(reason, FailureReason::Unroutable { .. })
        || is_forbidden && matches!(place, Place::Exchange { .. })
}

/// Whether the client itself has refused a copy, because its headers are invalid or exceed a frame.
fn is_due_to_headers(reason: &FailureReason) -> bool {
    reason.is_due_to_message() && !is_refused_by_broker(reason)
}
