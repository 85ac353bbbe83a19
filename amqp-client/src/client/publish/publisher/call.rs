//! The retry loop for a single call of [`Publisher::publish`].

use std::sync::atomic::Ordering;

use amqp_codec::{ReplyCode, ShortStr};
use tokio::time::{Instant, timeout_at};

use super::{Publisher, Unroutable, not_sent};
use crate::client::backoff::{Backoff, pause};
use crate::client::broker_errors::{Verdict, is_low_on_disk};
use crate::client::publish::failure::{FailureReason, Invalid, NotSentReason, PublishFailure};
use crate::client::publish::prepare::avoid_false_return;
use crate::client::session::connections::Route;
use crate::client::session::lazy::Opened;
use crate::client::session::pool::Lease;
use crate::client::topology::key::Key;
use crate::error::{Chain, Closed, NotSent, UsageError};
use crate::message::{Message, Publication, Unsent};
use crate::outcome::{Outcome, UnknownReason};

/// The header that marks a message as a possible duplicate: see [`Publisher::mark_duplicates`].
pub const POSSIBLE_DUPLICATE: &str = "x-possible-duplicate";

pub(super) struct Call<'p> {
    publisher: &'p Publisher,
    until: Instant,
    /// The reason for the most recent unknown outcome, if any attempt had such an outcome. A later nack does not clear
    /// this field, because a nack does not prove that the earlier attempt failed. For example, the deduplication plugin
    /// nacks a message that the broker already has.
    unknown: Option<UnknownReason>,
    /// The number of attempts that may have left a copy in a queue.
    attempts: u32,
    /// Whether the call has made the topology check a missing exchange.
    has_checked: bool,
    /// Whether an attempt was nacked. If the message was routed to several queues, some of them may have it.
    nacked: bool,
    /// Whether the next attempt uses a dedicated channel. Set when a publish made the broker close the channel, and the
    /// client cannot tell which publish. The dedicated channel shows whether this publish was the cause.
    dedicated: bool,
    /// Whether the message may have cost a connection. The other attempts are then made apart.
    is_accused: bool,
    /// Whether it has cost one again, while no other suspect waited for an answer there.
    is_culprit: bool,
    backoff: Backoff,
    /// The original exchange and routing key, if the message was rerouted.
    rerouted_from: Option<(ShortStr<'static>, ShortStr<'static>)>,
}

impl<'p> Call<'p> {
    pub(super) fn new(publisher: &'p Publisher, began: Instant) -> Self {
        Call {
            publisher,
            until: began + publisher.options.deadline,
            unknown: None,
            attempts: 0,
            has_checked: false,
            nacked: false,
            dedicated: false,
            is_accused: false,
            is_culprit: false,
            backoff: Backoff::quick(),
            rerouted_from: None,
        }
    }

    /// Publishes until the message is confirmed, the deadline passes, or another attempt would not help. If the caller
    /// has already made an attempt, `first` holds the channel and the result of that attempt.
    pub(super) async fn finish(
        mut self,
        mut unsent: Unsent,
        invalid: Invalid,
        first: Option<(Opened<Lease>, Result<Outcome, NotSent>)>,
    ) -> Result<(), PublishFailure> {
        let (mut publication, mut reason) = match (invalid, first) {
            (Some(error), _) => {
                let reason = FailureReason::Invalid(*error);
                return Err(self.failure(reason, unsent.take()));
            }
            (None, None) => (unsent.take(), None),
            (None, Some((channel, Ok(outcome)))) => {
                let reason = self.record_outcome(&outcome, &channel);
                let publication =
                    (outcome.clone().into_publication()).unwrap_or_else(empty_publication);
                self.accuse(&publication, &outcome);
                (publication, Some(reason))
            }
            (None, Some((channel, Err(reason)))) => {
                let reason = not_sent(reason, &channel, unsent.publication());
                // Only `Invalid` is final. For any other reason, the next attempt starts without a delay.
                let is_final = matches!(reason, FailureReason::Invalid(_));
                (unsent.take(), is_final.then_some(reason))
            }
        };
        loop {
            if let Some(last) = reason {
                if let Err(last) = self.reroute(last, &mut publication)
                    && !(self.should_retry(&last, &publication)
                        && pause(self.backoff.next(), self.until).await)
                {
                    return Err(self.failure(last, publication));
                }
                self.publisher.client.recorder.retry();
            }
            reason = match self.attempt(&publication).await {
                Ok(()) => return Ok(()),
                Err(reason) => Some(reason),
            };
        }
    }

    async fn attempt(&mut self, publication: &Publication) -> Result<(), FailureReason> {
        let Call {
            publisher, until, ..
        } = *self;
        let not_sent = FailureReason::NotSent;
        let is_apart = self.is_accused || publisher.client.is_suspect(publication);
        let route = if is_apart {
            Route::Apart
        } else {
            publisher.options.route
        };
        let pool = publisher.pool(route, until).await.map_err(not_sent)?;
        // The repair may need the channel that this attempt would hold.
        let repaired = publisher.client.repaired(publication, until).await;
        repaired.map_err(not_sent)?;
        // The permit is held until the outcome is known.
        let mut _permit = None;
        if self.dedicated {
            let permit = timeout_at(until, pool.dedicated.acquire()).await;
            _permit = Some(permit.map_err(|_| not_sent(NotSentReason::Full))?);
        }
        let exchange = (!self.dedicated).then_some(&publication.exchange);
        let channel = publisher.channel(&pool, exchange, until).await;
        let channel = channel.map_err(not_sent)?;
        if is_apart {
            // The spare connection closes when it has no channel left.
            channel.discard(&publication.exchange);
        }
        let mut copy = publication.clone();
        if publisher.options.mark_duplicates && (self.nacked || self.unknown.is_some()) {
            copy.message = copy.message.header(POSSIBLE_DUPLICATE, true);
        }
        let confirm = publisher.send(&channel, copy, until).await?;
        pool.suspects.fetch_add(is_apart.into(), Ordering::Relaxed);
        let Ok(outcome) = timeout_at(until, confirm).await else {
            self.attempts += 1;
            return Err(self.record_unknown(UnknownReason::TimedOut));
        };
        if self.accuse(publication, &outcome) {
            self.is_culprit = is_apart && pool.suspects.load(Ordering::Relaxed) == 1;
        } else {
            pool.suspects.fetch_sub(is_apart.into(), Ordering::Relaxed);
        }
        if outcome.is_acked() {
            channel.seat.note_success();
            return Ok(());
        }
        Err(self.record_outcome(&outcome, &channel))
    }

    /// All messages in flight are accused together. Random delays part them, so that only the culprit fails. Each call
    /// has its own, because many may share a routing key.
    fn accuse(&mut self, publication: &Publication, outcome: &Outcome) -> bool {
        let is_accused = self.publisher.client.accuse(publication, outcome);
        if is_accused && !self.is_accused {
            (self.is_accused, self.backoff) = (true, Backoff::slow());
        }
        is_accused
    }

    /// Records an outcome other than `Acked`, and returns its failure reason. If the next attempt needs a new channel,
    /// discards `channel`.
    fn record_outcome(&mut self, outcome: &Outcome, channel: &Opened<Lease>) -> FailureReason {
        self.nacked |= matches!(outcome, Outcome::Nacked(_));
        match outcome {
            // The default exchange returns a message only if its queue is gone.
            Outcome::Returned(returned) if returned.publication.exchange.is_empty() => {
                let queue = Key::Queue(returned.publication.routing_key.clone());
                let topology = &self.publisher.client.topology;
                // The local name of a server-named queue is no routing key.
                if topology
                    .server_named(&returned.publication.routing_key)
                    .is_none()
                {
                    topology.check(&queue);
                }
            }
            Outcome::Nacked(publication) if self.publisher.options.new_channel_after_nack => {
                channel.discard(&publication.exchange);
            }
            Outcome::Unknown {
                reason,
                publication,
            } => {
                if reason.closed().is_some() {
                    channel.discard(&publication.exchange);
                }
                match reason {
                    // The message itself is invalid, so no earlier attempt can have succeeded.
                    UnknownReason::Refused(closed)
                        if closed.code == ReplyCode::PRECONDITION_FAILED
                            && !is_low_on_disk(closed) =>
                    {
                        self.unknown = None;
                    }
                    UnknownReason::ChannelClosed(closed) => {
                        self.dedicated = is_caused_by_publish(closed);
                    }
                    _ => {}
                }
            }
            Outcome::Acked | Outcome::Returned(_) | Outcome::Nacked(_) => {}
        }
        let reason = FailureReason::of(outcome);
        let left_no_copy = matches!(
            reason,
            FailureReason::NotSent(_) | FailureReason::Unroutable { .. }
        );
        self.attempts += u32::from(!left_no_copy);
        // The broker has refused this very message. Only the cause is in doubt.
        let is_refused = matches!(outcome, Outcome::Unknown { reason: UnknownReason::Refused(it), .. } if it.may_hide_expiry);
        match reason {
            FailureReason::Unknown(reason) if !is_refused => self.record_unknown(reason),
            reason => reason,
        }
    }

    fn record_unknown(&mut self, reason: UnknownReason) -> FailureReason {
        self.unknown = Some(reason.clone());
        FailureReason::Unknown(reason)
    }

    /// Changes the exchange and routing key of an unroutable message, if the `on_unroutable` callback asks for a
    /// reroute. A message is rerouted at most once, to prevent a loop. Returns `Ok` if the message was rerouted.
    fn reroute(
        &mut self,
        reason: FailureReason,
        publication: &mut Publication,
    ) -> Result<(), FailureReason> {
        let (FailureReason::Unroutable { .. }, Some(decide), None) = (
            &reason,
            &self.publisher.options.on_unroutable,
            &self.rerouted_from,
        ) else {
            return Err(reason);
        };
        match decide(publication) {
            Unroutable::Fail => Err(reason),
            Unroutable::Invalid(error) => Err(FailureReason::Invalid(error)),
            Unroutable::Reroute {
                exchange,
                routing_key,
            } => {
                let exchange = std::mem::replace(&mut publication.exchange, exchange);
                let routing_key = std::mem::replace(&mut publication.routing_key, routing_key);
                self.rerouted_from = Some((exchange, routing_key));
                avoid_false_return(&self.publisher.client, publication);
                Ok(())
            }
        }
    }

    /// Whether another attempt may succeed.
    fn should_retry(&mut self, reason: &FailureReason, publication: &Publication) -> bool {
        let Publisher { client, options } = self.publisher;
        let may_send_again = self.attempts < options.attempts && !self.is_culprit;
        match reason {
            FailureReason::Invalid(UsageError::ChannelClosed(closed))
                if Verdict::of_close(closed) == Verdict::Gone && !self.has_checked =>
            {
                self.has_checked = true;
                let exchange = Key::Exchange(publication.exchange.clone());
                // The broker may have routed the message before it lost the exchange.
                client.topology.check(&exchange) && may_send_again && !options.report_unknown
            }
            _ if !may_send_again => false,
            FailureReason::Unroutable { .. } | FailureReason::Invalid(_) => false,
            FailureReason::Rejected => true,
            FailureReason::Unknown(_) => !self.publisher.options.report_unknown,
            FailureReason::NotSent(NotSentReason::ClientClosed) => false,
            FailureReason::NotSent(
                NotSentReason::Disconnected | NotSentReason::CannotConnect(_),
            ) => self.publisher.options.wait_for_connection,
            FailureReason::NotSent(_) => true,
        }
    }

    fn failure(self, last: FailureReason, mut publication: Publication) -> PublishFailure {
        if let Some((exchange, routing_key)) = self.rerouted_from {
            publication.exchange = exchange;
            publication.routing_key = routing_key;
            // Only a mandatory message is rerouted.
            publication.message.set_mandatory();
        }
        let reason = match self.unknown {
            Some(reason) => {
                tracing::debug!(last = %Chain(&last), "a publish whose outcome is unknown failed again");
                FailureReason::Unknown(reason)
            }
            // A nacked message may have reached some of its queues. Reporting `last` could wrongly tell the caller that
            // no queue has the message.
            None if self.nacked => {
                tracing::debug!(last = %Chain(&last), "a publish that was nacked has failed");
                FailureReason::Rejected
            }
            None => last,
        };
        PublishFailure::new(reason, publication)
    }
}

/// Returns a placeholder for an outcome that has no publication. This case does not occur, because every outcome except
/// `Acked` contains its publication.
fn empty_publication() -> Publication {
    Publication {
        exchange: ShortStr::EMPTY,
        routing_key: ShortStr::EMPTY,
        message: Message::new(""),
    }
}

/// Whether the broker closed the channel because of one of its publishes. An expired secret or a full disk fails them all.
fn is_caused_by_publish(closed: &Closed) -> bool {
    closed.is_about_a_publish()
        && !is_low_on_disk(closed)
        && Verdict::of_close(closed) != Verdict::Expired
}
