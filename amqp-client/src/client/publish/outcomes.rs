//! Counts each publish and logs its outcome. The message body is never logged.

use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::time::Instant;
use tracing::Level;

use super::failure::{FailureReason, PublishFailure, Published};
use crate::client::metrics::recorder::{Publishing, Recorder};
use crate::client::metrics::snapshot::PublishEnding;
use crate::error::{Chain, OneLine, UsageError};
use crate::message::Publication;

/// The `tracing` target for publish outcomes. Failed publishes are logged at `WARN`, all others at `DEBUG`.
const OUTCOMES: &str = "amqp_client::outcomes";

/// Counts and logs the outcome of one publish, exactly once. Dropping a `PublishRecord` without an outcome records the
/// publish as abandoned.
pub(in crate::client) struct PublishRecord<'c> {
    metrics_guard: Publishing<'c>,
    /// A copy of the publication for the log, made only if a `tracing` subscriber wants the event. The original is no
    /// longer available after a successful publish.
    copy: Option<Box<Publication>>,
}

impl<'c> PublishRecord<'c> {
    #[inline]
    pub(in crate::client) fn new(recorder: &'c Recorder, publication: &Publication) -> Self {
        PublishRecord::since(recorder, publication, Instant::now())
    }

    /// For one of many publishes that begin together.
    #[inline]
    pub(super) fn since(recorder: &'c Recorder, publication: &Publication, began: Instant) -> Self {
        PublishRecord {
            metrics_guard: recorder.publish(
                &publication.exchange,
                publication.message.body().len(),
                began,
            ),
            copy: match tracing::level_enabled!(Level::DEBUG) {
                true => copy(publication),
                false => None,
            },
        }
    }

    /// Returns the time at which the publish started.
    pub(in crate::client) fn began(&self) -> Instant {
        self.metrics_guard.began()
    }

    /// Ends a publish of a publisher, a sink or a batch: counts and logs its result, and returns
    /// that for the application. `latency` is an argument, so that a batch reads the clock only
    /// once for many messages.
    #[inline]
    pub(super) fn end(
        mut self,
        latency: Duration,
        id: ShortStr<'static>,
        result: Result<(), Box<PublishFailure>>,
    ) -> Result<Published, PublishFailure> {
        match result {
            Ok(()) => {
                self.confirmed_after(latency);
                Ok(Published { id, latency })
            }
            Err(failure) => {
                self.failed(&failure.reason, &failure.publication);
                Err(*failure)
            }
        }
    }

    /// Counts and logs the publish as confirmed. Does nothing if its outcome is already recorded.
    #[inline]
    pub(in crate::client) fn confirmed(&mut self) {
        if !self.metrics_guard.has_ended() {
            self.confirmed_after(self.began().elapsed());
        }
    }

    #[inline]
    fn confirmed_after(&mut self, latency: Duration) {
        self.metrics_guard
            .end_after(latency, PublishEnding::Confirmed);
        self.log_copy(latency, "confirmed");
    }

    /// Like [`end`](Self::end), for a publish that gets no confirm. Gives the message back.
    #[inline]
    pub(in crate::client) fn end_unconfirmed(
        mut self,
        sent: Result<(), FailureReason>,
        publication: Publication,
    ) -> Result<Publication, PublishFailure> {
        if let Err(reason) = sent {
            self.failed(&reason, &publication);
            return Err(PublishFailure::new(reason, publication));
        }
        let time: Duration = self.metrics_guard.end(PublishEnding::Sent);
        self.log_copy(time, "sent");
        Ok(publication)
    }

    /// Records no outcome, because the caller repeats the publish.
    pub(super) fn withdraw(&mut self) {
        self.metrics_guard.withdraw();
    }

    /// Counts and logs the publish as failed. Does nothing if its outcome is already recorded.
    pub(in crate::client) fn failed(&mut self, reason: &FailureReason, publication: &Publication) {
        if !self.metrics_guard.has_ended() {
            let time = self.metrics_guard.end(reason.into());
            self.copy = None;
            log(publication, time, Err(reason));
        }
    }

    #[inline]
    fn log_copy(&mut self, time: Duration, outcome: &str) {
        if let Some(publication) = self.copy.take() {
            log(&publication, time, Ok(outcome));
        }
    }
}

impl Drop for PublishRecord<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.metrics_guard.has_ended() {
            let time = self.metrics_guard.end(PublishEnding::Abandoned);
            self.log_copy(time, "abandoned");
        }
    }
}

impl From<&FailureReason> for PublishEnding {
    fn from(reason: &FailureReason) -> Self {
        match reason {
            FailureReason::Unroutable { .. } => PublishEnding::Unroutable,
            FailureReason::Rejected => PublishEnding::Rejected,
            FailureReason::Unknown(_) => PublishEnding::Unknown,
            FailureReason::NotSent(_) => PublishEnding::NotSent,
            FailureReason::Invalid(UsageError::ChannelClosed(_)) => PublishEnding::Refused,
            FailureReason::Invalid(_) => PublishEnding::Invalid,
        }
    }
}

#[cold]
fn copy(publication: &Publication) -> Option<Box<Publication>> {
    let is_enabled = tracing::enabled!(target: OUTCOMES, Level::DEBUG);
    is_enabled.then(|| Box::new(publication.clone()))
}

#[cold]
fn log(publication: &Publication, latency: Duration, outcome: Result<&str, &FailureReason>) {
    let Publication {
        exchange,
        routing_key,
        message,
    } = publication;
    let properties = message.properties();
    let id = properties.message_id.as_ref().map(OneLine);
    let correlation_id = properties.correlation_id.as_ref().map(OneLine);
    let kind = properties.kind.as_ref().map(OneLine);
    macro_rules! log {
        ($level:ident, $($outcome:tt)*) => {
            tracing::event!(
                target: OUTCOMES,
                Level::$level,
                message_id = id.as_ref().map(tracing::field::display),
                correlation_id = correlation_id.as_ref().map(tracing::field::display),
                exchange = %OneLine(exchange),
                routing_key = %OneLine(routing_key),
                kind = kind.as_ref().map(tracing::field::display),
                ?latency,
                size = message.body().len(),
                $($outcome)*
            )
        };
    }
    match outcome {
        Ok(outcome) => log!(DEBUG, "{outcome}"),
        Err(reason) => log!(WARN, reason = %Chain(reason), "not confirmed"),
    }
}
