//! The state of a subscription, and all that changes it.
//!
//! Most events only say whom to wake, and go through [`handle`](SubscriptionState::handle) or
//! [`handle_delivery`](SubscriptionState::handle_delivery). Those that need an answer have a method
//! each. The [`queries`] change nothing.

mod queries;

use tokio::time::Instant;

use super::delivery_limit::{Counts, DeliveryLimit};
use super::event::{Cancel, DeliveryEvent, Event, Handled, Wake};
use super::phase::{Cause, Phase, Trigger};
use super::poison_guard::{Decision, Redelivery};
use super::prefetch::{Outage, PrefetchEvent};
use super::replacement_plan::Reason;
use super::unacked::{ConsumerKey, Unacked};
use super::who_acks::WhoAcks;
use crate::client::topology::facts::{Answers, Fact};
use crate::proto::DeliveryTag;

#[derive(Debug)]
pub(in crate::client::consume) struct SubscriptionState {
    phase: Phase,
    current: Option<ConsumerKey>,
    unacked: Unacked,
    /// What the broker has said about the queue.
    answers: Answers,
    /// The last session on which the subscription has tried to consume. `None` if recovery need not
    /// wait for it.
    tried_session: Option<u64>,
    /// Whether a stop has waited for the end until its deadline. The phases go on regardless.
    is_overdue: bool,
}

/// A consumer that has just started.
pub(in crate::client::consume) struct NewConsumer {
    pub(in crate::client::consume) key: ConsumerKey,
    /// Whether it has the prefetch limit of the guard.
    pub(in crate::client::consume) is_guarded: bool,
    /// Whether it has the limit of 1, to keep the queue alive in an outage.
    pub(in crate::client::consume) is_for_outage: bool,
}

/// A message that has failed before, and its consumer.
pub(in crate::client::consume) struct Redelivered {
    pub(in crate::client::consume) tag: DeliveryTag,
    pub(in crate::client::consume) counts: Counts,
    pub(in crate::client::consume) is_guarded: bool,
    /// Whether there is a plan to replace the consumer for a suspect.
    pub(in crate::client::consume) is_replaceable: bool,
}

impl SubscriptionState {
    pub(in crate::client::consume) fn new(prefetch: u16, acks: WhoAcks) -> Self {
        SubscriptionState {
            phase: Phase::default(),
            current: None,
            unacked: Unacked::new(prefetch, acks),
            answers: Answers::default(),
            tried_session: None,
            is_overdue: false,
        }
    }

    pub(in crate::client::consume) fn handle(&mut self, event: Event<'_>) -> Wake {
        let Unacked {
            prefetch, guard, ..
        } = &mut self.unacked;
        match event {
            Event::Phase(trigger) => self.advance(trigger),
            // This comes with each call for a batch, and changes no limit.
            Event::Prefetch(event @ PrefetchEvent::LimitAfterTimeout(_)) => {
                prefetch.handle(event);
                return Wake::Nobody;
            }
            Event::Prefetch(event) => prefetch.handle(event),

            Event::DangerInherited => guard.found_danger(),
            Event::Starting(limit) => guard.starting(limit),
            Event::Started(replacements) => self.unacked.allow(replacements),
            Event::Tried(session) => self.tried_session = Some(session),
            Event::Postponed => self.tried_session = None,
            Event::FailedInOutage(limit) if limit.holds_one_in_outage(guard.highest_count()) => {
                prefetch.handle(PrefetchEvent::InterruptedInOutage);
            }
            Event::FailedInOutage(_) => return Wake::Nobody,

            Event::UnreadLeft(highest_count, limit) => guard.consumer_ended(highest_count, limit),
            Event::Interrupted(consumer) => self.unacked.interrupt(consumer),
            // A stream keeps its position, whose messages show whether it is the same stream.
            Event::AnswersOutdated => {
                self.answers = Answers {
                    is_stream: self.answers.is_stream,
                    ..Answers::default()
                };
            }
            Event::Forgotten(consumer) => self.unacked.remove(consumer),

            Event::ReserveGrown(consumer) => self.unacked.add_to_reserve(consumer),
            Event::ReserveDismissed => self.unacked.dismiss_reserve(),

            Event::TypeAnswered(queue_type) => self.answers.queue_type = queue_type,
            Event::StreamAnswered(is_stream) => self.answers.is_stream = is_stream,
            Event::SingleActiveAnswered => self.answers.single_active = Fact::Yes,
            Event::SuspectCleared => {
                guard.found_no_danger();
                self.advance(Trigger::Checked);
            }
            Event::ProbationDue(now) => guard.handle_timeout(now),

            Event::StopAnnounced => {
                self.advance(Trigger::Stop(Cause::Asked));
                return Wake::Nobody;
            }
            Event::StopOverdue => self.is_overdue = true,
        }
        Wake::Everybody
    }

    /// Each caller has one kind of event, so the match costs a message nothing.
    #[inline(always)]
    pub(in crate::client::consume) fn handle_delivery(
        &mut self,
        consumer: ConsumerKey,
        event: DeliveryEvent<'_>,
    ) -> Wake {
        let guard = &mut self.unacked.guard;
        match event {
            DeliveryEvent::NoneYet => return self.found_nothing(consumer),
            DeliveryEvent::NoneLeft => {
                self.unacked.release(consumer);
                if self.current == Some(consumer) {
                    self.advance(Trigger::ReadOut);
                }
            }
            DeliveryEvent::Released => return self.release(consumer),
            DeliveryEvent::Settled(handled) => return self.settled(consumer, handled),

            DeliveryEvent::Fresh if guard.prefetch().is_none() => return Wake::Nobody,
            DeliveryEvent::Fresh => guard.delivered_fresh(),
            DeliveryEvent::RedeliveryAcked {
                tag,
                held_for,
                count,
                limit,
            } if self.current == Some(consumer) => {
                guard.acked(tag, held_for, count, limit);
                guard.released(tag);
                // A reader that waits for a delivery may now ask for a higher prefetch.
                return Wake::Reader;
            }
            DeliveryEvent::RedeliveryAcked { tag, .. } | DeliveryEvent::RedeliveryOver(tag) => {
                guard.released(tag);
                return Wake::Nobody;
            }
            DeliveryEvent::Survived(tag) => guard.released(tag),
            DeliveryEvent::CountedRequeue => {
                guard.requeued_as_failed();
                return Wake::Nobody;
            }

            DeliveryEvent::TooLarge(count) => self.unacked.count_too_large(consumer, count),
            DeliveryEvent::Uncopied(count) => self.unacked.count_uncopied(consumer, count),
            DeliveryEvent::OutgrewStream => {
                self.answers.is_stream = self.answers.is_stream.or(Fact::No);
            }
            DeliveryEvent::AwaitsSuccessor => self.unacked.put_back += 1,
            DeliveryEvent::AwaitedSuccessor => self.unacked.put_back -= 1,
        }
        Wake::Everybody
    }

    // ----- events with an answer -----

    /// The broker has started a consumer with this prefetch limit.
    pub(in crate::client::consume) fn add_consumer(&mut self, prefetch: u16) -> NewConsumer {
        NewConsumer {
            key: self.unacked.add(prefetch),
            is_guarded: self.unacked.guard.prefetch().is_some(),
            is_for_outage: self.unacked.prefetch.outage() == Outage::Interrupted,
        }
    }

    /// The reader wants a delivery of this consumer. If it may take one, that counts as held from
    /// now on.
    #[inline]
    pub(in crate::client::consume) fn hold(&mut self, consumer: ConsumerKey) -> bool {
        self.phase.hands_out() && self.is_read(consumer) && self.unacked.hold(consumer)
    }

    /// The reader has taken a message that has failed before. After [`Decision::Isolate`] it is no
    /// longer held, and nothing is handed out until the task has replaced the consumer.
    pub(in crate::client::consume) fn redelivered(
        &mut self,
        consumer: ConsumerKey,
        message: &Redelivered,
        limit: &DeliveryLimit,
        now: Instant,
    ) -> (Decision, Wake) {
        let message = Redelivery {
            tag: message.tag,
            counts: message.counts,
            is_guarded: message.is_guarded,
            can_isolate: message.is_replaceable && self.is_active(consumer),
            joins_others: self.unacked.held() > 1,
        };
        let probation_end = self.probation_end();
        let decision = self.unacked.guard.redelivered(&message, limit, now);

        if decision == Decision::Isolate {
            self.advance(Trigger::ChangeDue(Reason::Suspect));
            self.unacked.release(consumer);
        } else if self.probation_end() == probation_end {
            return (decision, Wake::Nobody);
        }
        (decision, Wake::Everybody)
    }

    /// The application is about to send a verdict that would make the consumer deliver again.
    pub(in crate::client::consume) fn before_refill(
        &self,
        consumer: ConsumerKey,
    ) -> Option<Cancel> {
        (self.current != Some(consumer)).then_some(Cancel::ForGood)
    }

    /// The calls of a worker are too slow for its prefetch. Returns `None` if the consumer cannot
    /// be replaced now.
    pub(in crate::client::consume) fn calls_are_slow(
        &mut self,
        consumer: ConsumerKey,
        prefetch: u16,
        reason: Reason,
    ) -> Option<Cancel> {
        self.is_active(consumer).then(|| {
            self.unacked
                .prefetch
                .handle(PrefetchEvent::Requested(prefetch));
            self.advance(Trigger::ChangeDue(reason));
            Cancel::KeepingUnread
        })
    }

    /// A worker changes the limit of a running consumer. Returns the number of this change.
    pub(in crate::client::consume) fn add_prefetch(
        &mut self,
        consumer: ConsumerKey,
        deliveries: i16,
    ) -> u64 {
        self.unacked.add_extra(consumer, deliveries)
    }

    /// The application has dropped a delivery. Returns whether the broker still waits for it.
    pub(in crate::client::consume) fn abandon(&mut self, consumer: ConsumerKey) -> bool {
        self.unacked.abandon(consumer)
    }

    /// The channel of a consumer has closed. Returns how many abandoned deliveries it had.
    pub(in crate::client::consume) fn channel_closed(&mut self, consumer: ConsumerKey) -> u64 {
        self.unacked.close(consumer)
    }

    // ----- what they share -----

    fn advance(&mut self, trigger: Trigger) {
        self.phase = self.phase.next(trigger);
        if let Trigger::Accepted(_) = trigger {
            self.unacked.guard.consumer_started();
        }
        self.current = match (self.phase, trigger) {
            (Phase::Checking, Trigger::Accepted(consumer)) => Some(consumer),
            (Phase::Checking | Phase::Waiting | Phase::Replacing(_), _) => self.current,
            (phase, _) => self.current.filter(|_| phase.hands_out()),
        };
    }

    #[inline]
    fn release(&mut self, consumer: ConsumerKey) -> Wake {
        let is_awaited = self.unacked.release(consumer);
        match (self.is_drained(consumer), is_awaited) {
            (true, _) => Wake::Everybody,
            (false, true) => Wake::Reader,
            (false, false) => Wake::Nobody,
        }
    }

    #[inline]
    fn settled(&mut self, consumer: ConsumerKey, handled: Option<Handled>) -> Wake {
        if handled == Some(Handled::Acked) {
            self.unacked.count_ack(consumer);
        }
        let wake = self.release(consumer);
        let ends_outage = handled.is_some() && self.unacked.prefetch.end_outage();
        let ends_isolation = self.phase == Phase::Changing && self.held_of(consumer) == 0;
        match ends_outage || ends_isolation {
            true => Wake::Everybody,
            false => wake,
        }
    }

    fn found_nothing(&mut self, consumer: ConsumerKey) -> Wake {
        let wake = self.release(consumer);
        match self.is_active(consumer) && self.unacked.ask_for_more(consumer) {
            true => Wake::Everybody,
            false => wake,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Trigger::*;
    use super::*;

    #[test]
    fn a_subscription_that_is_stopped_while_it_starts_hands_out_nothing() {
        let mut state = SubscriptionState::new(1, WhoAcks::Plain);
        let consumer = state.add_consumer(1).key;
        for trigger in [Stop(Cause::Asked), Accepted(consumer), Checked] {
            state.advance(trigger);
            assert!(!state.hold(consumer));
        }
        assert!(state.is_drained(consumer));
    }
}
