//! The attempts to publish one message, and what follows from the outcome of each.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use amqp_codec::{ReplyCode, ShortStr};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::{Publisher, Unroutable, not_sent};
use crate::api::Confirm;
use crate::client::backoff::{Backoff, pause};
use crate::client::broker_errors::{Verdict, is_low_on_disk};
use crate::client::publish::backlog::Caller;
use crate::client::publish::failure::{FailureReason, Invalid, NotSentReason, PublishFailure};
use crate::client::publish::prepare::avoid_false_return;
use crate::client::session::connections::Route;
use crate::client::session::lazy::Opened;
use crate::client::session::pool::{Lease, Pool};
use crate::client::topology::key::Key;
use crate::error::{Chain, Closed, NotSent, UsageError};
use crate::message::{Message, Publication, Unsent};
use crate::outcome::{Outcome, UnknownReason};

/// The header that marks a message as a possible duplicate: see [`Publisher::mark_duplicates`].
pub const POSSIBLE_DUPLICATE: &str = "x-possible-duplicate";

/// The channel of an attempt.
pub(super) struct Way {
    pool: Arc<Pool>,
    channel: Opened<Lease>,
    /// Whether the channel is on the spare connection.
    pub(super) is_apart: bool,
    /// For a dedicated channel, until the outcome is known.
    _permit: Option<OwnedSemaphorePermit>,
}

/// Whether an attempt waits for a repair of the topology before it takes its channel.
#[derive(PartialEq)]
pub(super) enum Repair {
    Await,
    Ignore,
}

#[derive(Clone)]
pub(super) struct Call {
    pub(super) publisher: Publisher,
    pub(super) until: Instant,
    /// Whether the client has made the message's id, and has not sent it yet.
    has_new_id: bool,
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
    may_be_cause: bool,
    /// Whether it has cost one again, while no other suspect waited for an answer there.
    is_culprit: bool,
    backoff: Backoff,
    /// The original exchange and routing key, if the message was rerouted.
    rerouted_from: Option<(ShortStr<'static>, ShortStr<'static>)>,
}

impl Call {
    pub(super) fn new(publisher: &Publisher, began: Instant, has_new_id: bool) -> Self {
        Call {
            publisher: publisher.clone(),
            until: began + publisher.options.deadline,
            has_new_id,
            unknown: None,
            attempts: 0,
            has_checked: false,
            nacked: false,
            dedicated: false,
            may_be_cause: false,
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
        let (mut publication, mut result) = match (invalid, first) {
            (Some(error), _) => (unsent.take(), Err(FailureReason::Invalid(*error))),
            (None, Some((channel, Ok(outcome)))) => {
                let reason = self.record_outcome(&outcome, &channel);
                let publication =
                    (outcome.clone().into_publication()).unwrap_or_else(empty_publication);
                self.accuse(&publication, &outcome);
                (publication, Err(reason))
            }
            (None, refused) => {
                let publication: Publication = unsent.take();
                let reason: Option<FailureReason> = refused
                    .and_then(|(channel, it)| Some(not_sent(it.err()?, &channel, &publication)));
                let result = match reason {
                    Some(reason @ FailureReason::Invalid(_)) => Err(reason),
                    Some(_) | None => self.attempt_in_turn(&publication).await,
                };
                (publication, result)
            }
        };
        while let Err(mut last) = result {
            match self.next_delay(&mut last, &mut publication) {
                Some(delay) if delay.is_zero() || pause(delay, self.until).await => {}
                Some(_) | None => return Err(self.failure(last, publication)),
            }
            self.publisher.client.recorder.retry();
            result = self.attempt(&publication).await;
        }
        Ok(())
    }

    /// Makes the first attempt after those of the earlier publishes to the same exchange.
    async fn attempt_in_turn(&mut self, publication: &Publication) -> Result<(), FailureReason> {
        let Publisher { client, options } = &self.publisher;
        // A worker's copies need no order, and each would wait for the second connection anew.
        if client.is_held_up(publication) || matches!(options.route, Route::SecondConnection) {
            return self.attempt(publication).await;
        }
        let (call, copy) = (self.clone(), publication.clone());
        let caller: Arc<Caller> = Caller::new(self.until);
        let waiting: Arc<Caller> = caller.clone();
        let send = async move {
            let way: Way = call.open(&copy, Repair::Ignore).await?;
            if call.publisher.client.is_held_up(&copy) {
                return Ok::<_, FailureReason>(None);
            }
            let mut confirm: Confirm = call.send(&way, copy).await?;
            let outcome: Poll<Outcome> = waiting.hand_over(&mut confirm);
            Ok(Some((way, confirm, outcome)))
        };
        let key: u64 = options.backlog_key(&publication.exchange);
        let sent = (client.backlogs).in_turn(&client.connections.runtime, key, caller, send);
        match sent.await.unwrap_or(Ok(None))? {
            Some((way, confirm, outcome)) => {
                let outcome: Option<Outcome> = match outcome {
                    Poll::Ready(outcome) => Some(outcome),
                    Poll::Pending => timeout_at(self.until, confirm).await.ok(),
                };
                self.settle(&way, publication, outcome)
            }
            None => self.attempt(publication).await,
        }
    }

    async fn attempt(&mut self, publication: &Publication) -> Result<(), FailureReason> {
        let way: Way = self.open(publication, Repair::Await).await?;
        let confirm: Confirm = self.send(&way, publication.clone()).await?;
        let outcome: Option<Outcome> = timeout_at(self.until, confirm).await.ok();
        self.settle(&way, publication, outcome)
    }

    /// Waits for the connection and the channel of the next attempt.
    pub(super) async fn open(
        &self,
        publication: &Publication,
        repair: Repair,
    ) -> Result<Way, FailureReason> {
        let (publisher, until) = (&self.publisher, self.until);
        let not_sent = FailureReason::NotSent;
        let is_apart: bool = self.is_apart(publication);
        let route = if is_apart {
            Route::SpareConnection
        } else {
            publisher.options.route
        };
        let mut pool: Arc<Pool> = publisher.pool(route, until).await.map_err(not_sent)?;
        // The repair may need the channel that this attempt would hold.
        if repair == Repair::Await {
            let repaired = publisher.client.repaired(publication, until).await;
            repaired.map_err(not_sent)?;
        }
        let mut _permit: Option<OwnedSemaphorePermit> = None;
        if self.dedicated {
            let permit = timeout_at(until, pool.dedicated.clone().acquire_owned()).await;
            _permit = permit.map_err(|_| not_sent(NotSentReason::Full))?.ok();
        }
        let is_shared: bool = !self.dedicated && publisher.options.sequence.is_none();
        let exchange = is_shared.then_some(&publication.exchange);
        let channel: Opened<Lease> = loop {
            tokio::select! {
                biased;
                channel = publisher.channel(&pool, exchange, until) => break channel.map_err(not_sent)?,
                () = pool.left.notified() => {}
            }
            pool = publisher.pool(route, until).await.map_err(not_sent)?;
        };
        if is_apart {
            // The spare connection closes when it has no channel left.
            channel.discard(&publication.exchange);
        }
        Ok(Way {
            pool,
            channel,
            is_apart,
            _permit,
        })
    }

    pub(super) async fn send(
        &self,
        way: &Way,
        mut copy: Publication,
    ) -> Result<Confirm, FailureReason> {
        if self.publisher.options.mark_duplicates && (self.nacked || self.unknown.is_some()) {
            copy.message = copy.message.header(POSSIBLE_DUPLICATE, true);
        }
        let sent = (self.publisher).send(&way.channel, copy, self.has_new_id, self.until);
        let confirm: Confirm = sent.await?;
        (way.pool.suspects).fetch_add(way.is_apart.into(), Ordering::Relaxed);
        Ok(confirm)
    }

    /// Ends an attempt that was sent. `outcome` is `None` if none came in time.
    pub(super) fn settle(
        &mut self,
        way: &Way,
        publication: &Publication,
        outcome: Option<Outcome>,
    ) -> Result<(), FailureReason> {
        let Some(outcome) = outcome else {
            self.attempts += 1;
            return Err(self.record_unknown(way.channel.why_unconfirmed()));
        };
        let suspects = &way.pool.suspects;
        if self.accuse(publication, &outcome) {
            self.is_culprit = way.is_apart && suspects.load(Ordering::Relaxed) == 1;
        } else {
            suspects.fetch_sub(way.is_apart.into(), Ordering::Relaxed);
        }
        if outcome.is_acked() {
            way.channel.seat.note_success();
            return Ok(());
        }
        Err(self.record_outcome(&outcome, &way.channel))
    }

    /// Returns how long to wait before the next attempt, or `None` if there is none. May reroute the message.
    pub(super) fn next_delay(
        &mut self,
        last: &mut FailureReason,
        publication: &mut Publication,
    ) -> Option<Duration> {
        if self.reroute(last, publication) {
            return Some(Duration::ZERO);
        }
        (self.should_retry(last, publication)).then(|| self.backoff.next())
    }

    /// Whether the next attempt of an ordered publisher must be the only one on its channel: to show whether this
    /// message is at fault, or so that no later one can get ahead if the broker nacks it again.
    pub(super) fn goes_alone(&self, publication: &Publication) -> bool {
        self.dedicated || self.nacked || self.is_apart(publication)
    }

    fn is_apart(&self, publication: &Publication) -> bool {
        self.may_be_cause || self.publisher.client.is_suspect(publication)
    }

    /// All messages in flight are accused together. Random delays part them, so that only the culprit fails. Each call
    /// has its own, because many may share a routing key.
    fn accuse(&mut self, publication: &Publication, outcome: &Outcome) -> bool {
        let may_be_cause = self.publisher.client.accuse(publication, outcome);
        if may_be_cause && !self.may_be_cause {
            (self.may_be_cause, self.backoff) = (true, Backoff::slow());
        }
        may_be_cause
    }

    /// Records an outcome other than `Acked`, and returns its failure reason. If the next attempt needs a new channel,
    /// discards `channel`.
    fn record_outcome(&mut self, outcome: &Outcome, channel: &Opened<Lease>) -> FailureReason {
        self.has_new_id = false;
        self.nacked |= matches!(outcome, Outcome::Nacked(_));
        match outcome {
            Outcome::Returned(returned) => {
                self.publisher
                    .client
                    .topology
                    .check_route(&returned.publication);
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
            Outcome::Acked | Outcome::Nacked(_) => {}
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
    /// reroute. A message is rerouted at most once, to prevent a loop. Returns whether the message was rerouted.
    fn reroute(&mut self, reason: &mut FailureReason, publication: &mut Publication) -> bool {
        let (FailureReason::Unroutable { .. }, Some(decide), None) = (
            &reason,
            &self.publisher.options.on_unroutable,
            &self.rerouted_from,
        ) else {
            return false;
        };
        match decide(publication) {
            Unroutable::Fail => false,
            Unroutable::Invalid(error) => {
                *reason = FailureReason::Invalid(error);
                false
            }
            Unroutable::Reroute {
                exchange,
                routing_key,
            } => {
                let exchange = std::mem::replace(&mut publication.exchange, exchange);
                let routing_key = std::mem::replace(&mut publication.routing_key, routing_key);
                self.rerouted_from = Some((exchange, routing_key));
                avoid_false_return(&self.publisher.client, publication);
                true
            }
        }
    }

    /// Whether another attempt may succeed.
    fn should_retry(&mut self, reason: &FailureReason, publication: &Publication) -> bool {
        let Publisher { client, options } = &self.publisher;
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

    pub(super) fn failure(
        self,
        last: FailureReason,
        mut publication: Publication,
    ) -> PublishFailure {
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
