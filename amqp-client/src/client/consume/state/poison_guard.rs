//! The *guard* keeps good messages away from the delivery limit of their queue. It is a pure state
//! machine.
//!
//! A lost connection or a crash counts against every prefetched message, read or not. If that
//! happens again and again, the queue drops them all. So while messages that have failed are at the
//! head of the queue, the subscription prefetches only what its reader keeps up with:
//!
//! ```text
//!          a start that cannot afford a requeue
//!   Off ---------------------------------------> Precaution(1, 2, 4, ..)
//!    |                                                     |
//!    |    a suspect arrives, or a consumer ends            |
//!    |    with unread messages near the limit              v
//!    +-------------------------------------------> Low(1, 2, 4, ..)
//!
//!          a message arrives for the first time
//!   any ---------------------------------------> Off
//! ```
//!
//! A crash leaves no trace but the counts, and they are the same for the message that has caused it
//! and for all that were prefetched. A message that has failed a few times is therefore a
//! *suspect*. Before the reader gets the first one, the subscription *isolates* it: it requeues all
//! other unread messages. From then on, each crash counts against few. A worker takes one more
//! suspect at a time for each that it has survived, takes those near the limit alone, and parks one
//! that the queue would drop next. An isolation saves copies of the unread ones at that point.
//!
//! [`DeliveryLimit`] says what each count means.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::delivery_limit::{Counts, DeliveryLimit};
use super::who_acks::WhoAcks;
use crate::client::topology::facts::Fact;
use crate::proto::DeliveryTag;

/// A threshold, not a wait. A reader that acks later gains little from a higher prefetch, and could
/// run into the broker's consumer timeout.
const QUICK_ACK: Duration = Duration::from_millis(200);

/// A suspect that runs for this long counts as survived, so that a long job does not hold up the
/// others. If it does crash the process later, it goes alone when its count is higher.
const PROBATION: Duration = Duration::from_secs(2);

/// The number is the prefetch limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    Off,
    /// Nothing has shown a danger, but a process that found one could not requeue without harm.
    Precaution(u16),
    Low(u16),
}

/// How a worker has to handle a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::client::consume) enum Treatment {
    #[default]
    Ordinary,
    /// Beside others, but no further message comes before a suspect is settled.
    EndsBatch,
    /// In a call of its own. No further message comes before this one is settled.
    Alone,
    /// Like `Alone`, but the queue drops the message at its next failure, so it is better parked.
    Park,
}

/// What the subscription does with a redelivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::consume) enum Decision {
    HandOut(Treatment),
    /// Keep it, requeue the other unread messages, and replace the consumer.
    Isolate,
}

/// How a low prefetch rises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Growth {
    Double,
    /// To the application's limit, because each further step would keep one more channel open.
    AtOnce,
}

/// A message that has been delivered before, and the consumer that has got it.
pub(super) struct Redelivery {
    pub(super) tag: DeliveryTag,
    pub(super) counts: Counts,
    /// Whether the consumer has started with the guard's prefetch.
    pub(super) is_guarded: bool,
    /// Whether the consumer may have other messages, and can be replaced now.
    pub(super) can_isolate: bool,
    /// Whether the reader holds other messages.
    pub(super) joins_others: bool,
}

#[derive(Debug, Default)]
pub(super) struct PoisonGuard {
    acks: WhoAcks,
    state: State,
    /// The acks of the current consumer that speak for a higher prefetch.
    quick_acks: u64,
    /// The highest count among the messages that the reader has got.
    highest_count: u64,
    /// The failures that the guard's own requeues have added to the messages.
    excused: u64,
    /// The count of the last suspect that was isolated, since the last interruption.
    isolated_count: u64,
    /// Whether the application requeues messages in a way that counts, which explains all counts.
    has_requeued: bool,
    /// The suspects that a worker is handling, each with the end of its probation, earliest first.
    on_probation: VecDeque<(DeliveryTag, Instant)>,
    /// How many suspects the process has survived.
    survived: usize,
    /// The message that a worker is handling alone.
    alone: Option<DeliveryTag>,
    /// How many messages have gone alone.
    gone_alone: u64,
}

impl PoisonGuard {
    pub(super) fn new(acks: WhoAcks) -> Self {
        PoisonGuard {
            acks,
            ..PoisonGuard::default()
        }
    }

    // ----- what comes out -----

    /// The highest prefetch limit for the next consumer.
    pub(super) fn prefetch(&self) -> Option<u16> {
        match self.state {
            State::Off => None,
            State::Precaution(prefetch) | State::Low(prefetch) => Some(prefetch),
        }
    }

    /// Whether the next subscription to the queue should start low.
    pub(super) fn has_found_danger(&self) -> bool {
        matches!(self.state, State::Low(_))
    }

    /// Whether the reader may take another message.
    #[inline]
    pub(super) fn admits_more(&self) -> bool {
        self.alone.is_none() && self.on_probation.len() <= self.survived
    }

    pub(super) fn quick_acks(&self) -> u64 {
        self.quick_acks
    }

    pub(super) fn highest_count(&self) -> u64 {
        self.highest_count
    }

    pub(super) fn isolated_count(&self) -> u64 {
        self.isolated_count
    }

    pub(super) fn gone_alone(&self) -> u64 {
        self.gone_alone
    }

    /// When to call [`handle_timeout`](Self::handle_timeout).
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.on_probation.front().map(|(_, end)| *end)
    }

    // ----- consumers -----

    /// The first consumer is about to start. A low start has a price in every run: a later consumer
    /// gets its whole prefetch on top of the first message, that message can count twice at a stop,
    /// and a single active consumer would lose the queue. Only batches or a low limit justify that.
    pub(super) fn starting(&mut self, limit: &DeliveryLimit) {
        let is_worthwhile =
            self.acks == WhoAcks::InBatches || (limit.is_below_default() && !limit.is_very_low());
        if self.state == State::Off
            && limit.is_known_to_count_requeues()
            && is_worthwhile
            && limit.survives_failure(0)
            && limit.facts.single_active != Fact::Yes
        {
            self.state = State::Precaution(1);
        }
    }

    pub(super) fn consumer_started(&mut self) {
        self.quick_acks = 0;
    }

    /// A consumer has ended. `highest_count` is that of its unread messages.
    pub(super) fn consumer_ended(&mut self, highest_count: Option<u64>, limit: &DeliveryLimit) {
        // The handler of that message may never return.
        self.alone = None;
        self.isolated_count = 0;
        if highest_count.is_some_and(|count| limit.is_near(count)) {
            self.found_danger();
        }
    }

    /// Messages near their limit are at the head of the queue.
    pub(super) fn found_danger(&mut self) {
        self.state = State::Low(1);
    }

    /// The last isolation was called off.
    pub(super) fn found_no_danger(&mut self) {
        self.state = State::Off;
        self.excused = 0;
        self.isolated_count = 0;
    }

    /// The reader needs more deliveries than a consumer with this prefetch limit gets.
    pub(super) fn prefetch_is_too_low(&mut self, low: u16, growth: Growth) {
        if let State::Precaution(prefetch) | State::Low(prefetch) = &mut self.state
            && *prefetch == low
        {
            *prefetch = match growth {
                Growth::Double => low.saturating_mul(2),
                Growth::AtOnce => u16::MAX,
            };
        }
    }

    // ----- deliveries -----

    /// A consumer with the guard's prefetch has got a message for the first time, so those that
    /// have failed are gone.
    pub(super) fn delivered_fresh(&mut self) {
        self.state = State::Off;
    }

    pub(super) fn redelivered(
        &mut self,
        message: &Redelivery,
        limit: &DeliveryLimit,
        now: Instant,
    ) -> Decision {
        let count = message.counts.own;
        self.highest_count = self.highest_count.max(message.counts.total);
        if self.has_requeued || !limit.is_suspect(count) {
            return Decision::HandOut(Treatment::Ordinary);
        }

        let affords_isolation = limit.affords_isolation(count);
        // Without isolation, a batch would raise a low prefetch, or keep an interruption from
        // lowering it.
        let must_stay_low =
            self.acks == WhoAcks::InBatches && limit.is_near(count) && !affords_isolation;
        let goes_alone =
            self.acks.come_unasked() && (must_stay_low || limit.goes_alone(count, self.excused));
        // The prefetch of a guarded consumer may have grown. A reader that collects messages needs
        // that. Old retries can come one by one, with a count that the process has survived.
        let is_news = !message.is_guarded && count > self.isolated_count;
        let needs_isolation = (affords_isolation && (is_news || goes_alone))
            || (limit.calls_for_rescue(count) && !message.joins_others);
        if needs_isolation && message.can_isolate {
            self.found_danger();
            self.isolated_count = count;
            self.excused = limit.broker.counts_requeues.into();
            return Decision::Isolate;
        }

        // Without isolation, a crash counts against the whole prefetch anyway.
        let is_isolated = message.is_guarded || affords_isolation;
        if !(self.acks.come_unasked() && (is_isolated || goes_alone)) {
            return Decision::HandOut(Treatment::Ordinary);
        }
        self.on_probation.push_back((message.tag, now + PROBATION));
        self.alone = goes_alone.then_some(message.tag);
        self.gone_alone += u64::from(goes_alone);
        Decision::HandOut(match goes_alone {
            true if limit.calls_for_parking(count) => Treatment::Park,
            true => Treatment::Alone,
            false if self.admits_more() => Treatment::Ordinary,
            false => Treatment::EndsBatch,
        })
    }

    /// The current consumer, which has the guard's prefetch, has got the ack for a redelivery. That
    /// speaks for prefetching more if it has come quickly, and the message would have survived one
    /// more fault. The next message may have to go alone too, if this one had to.
    pub(super) fn acked(
        &mut self,
        tag: DeliveryTag,
        held_for: Duration,
        count: u64,
        limit: &DeliveryLimit,
    ) {
        if held_for < QUICK_ACK && limit.survives_failure(count) && self.alone != Some(tag) {
            self.quick_acks += 1;
        }
    }

    /// The application has requeued a message in a way that counts as a failed delivery.
    pub(super) fn requeued_as_failed(&mut self) {
        self.has_requeued = true;
    }

    /// The reader has settled or dropped a redelivery, or its handler has returned.
    pub(super) fn released(&mut self, tag: DeliveryTag) {
        self.alone.take_if(|alone| *alone == tag);
        if let Some(index) = self
            .on_probation
            .iter()
            .position(|(other, _)| *other == tag)
        {
            self.on_probation.remove(index);
            self.survived += 1;
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        while self.poll_timeout().is_some_and(|end| end <= now) {
            self.on_probation.pop_front();
            self.survived += 1;
        }
    }
}

#[cfg(test)]
mod tests;
