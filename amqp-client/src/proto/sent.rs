//! Tells whether the broker has read and applied the frames of a channel that get no reply.
//!
//! **Read.** A broker handles a channel's frames in order, so a reply proves that it has read all
//! that came before the request.
//!
//! **Applied.** A RabbitMQ channel holds back settlements (acks, nacks and rejects) while a quorum
//! queue has 32 of its commands pending, and discards them when it closes
//! (`rabbit_fifo_client.erl`). basic.cancel and basic.get go through the queue's log, so their
//! replies prove that earlier settlements are in effect. No method without side effects proves that
//! for later ones, so a graceful close or a flush pauses.
//!
//! The commands are the channel's settlements, its publishes to that queue, and the returns of the
//! deliveries that have crossed a cancel.

use std::mem::take;
use std::time::{Duration, Instant};

use amqp_codec::{MethodId, ShortStr};

use super::after;
use super::brokers::Behaviour;
use super::delivery::Settle;
use super::queue_types::{KnownType, QueueTypes};
use crate::message::Publication;

/// A channel holds back settlements while so many of its commands for the queue are pending.
const MAX_PENDING: u64 = 32;

/// So many settlements are never held back. Each can cause a second command: the return of a
/// delivery that arrives at the channel after basic.cancel.
const NEVER_HELD_BACK: u64 = 15;

/// The time that a quorum queue of RabbitMQ gets to write one command to its log, after which the
/// channel sends all the others.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Sent {
    pub(super) refusable: Refusable,
    /// Whether a message was ever published outside confirm mode.
    pub(super) has_plain_publish: bool,
    /// Whether such a publish or a settlement may be unread until the awaited reply arrives.
    unread_before_request: bool,
    /// Whether one has followed the last request, so that it needs a later reply.
    unread_after_request: bool,

    /// The queues that the channel has read, and that may be quorum queues.
    queues: QueueTypes,
    /// Of the queues that the channel has read, the type that needs the most care.
    type_read: KnownType,
    /// The calls that have settled deliveries. Acks count one by one even if they are joined,
    /// because the broker makes a command for each consumer.
    settled: u64,
    /// How many of the last calls were requeues that the end of the channel would make up for.
    dispensable: u64,
    /// How many of `settled` came before the last basic.get.
    before_get: u64,
    /// How many of `settled` came before the last basic.cancel or basic.get.
    before_proof: u64,
    /// How many of `settled` came before the last pause of a flush.
    before_pause: u64,
    /// The publishes that may have gone to `queues` since the last basic.get or pause.
    published: u64,
    /// Whether a cancel may have crossed many deliveries of a quorum queue.
    may_return_many: bool,
    pause_ends: Option<Instant>,
}

/// What the broker may object to besides the awaited request. Each includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Refusable {
    #[default]
    Publishes,
    /// A settlement, the lack of one, or an answer to a method of the broker.
    Responses,
    /// A no-wait method of the program. Its refusal can look like that of a later request.
    NoWaitMethods,
}

/// What a graceful close waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    /// Only for time to pass.
    Pause,
    /// For a reply or a confirm.
    Reply,
}

impl Sent {
    pub(super) fn may_be_refused(&mut self, refusable: Refusable) {
        self.refusable = self.refusable.max(refusable);
    }

    /// Records that the channel consumes from a queue, or gets a message from it.
    pub(super) fn read_from(&mut self, queue: &ShortStr<'_>, queue_type: KnownType) {
        self.type_read = self.type_read.max(queue_type);
        if queue_type.may_be_quorum() {
            self.queues.set(queue, queue_type);
        }
    }

    #[inline]
    pub(super) fn settlement(&mut self, how: Settle, broker: &Behaviour) {
        self.unread_after_request = true;
        self.settled = self.settled.wrapping_add(1);
        self.dispensable = match how {
            Settle::Nack { requeue: true } if !broker.close_costs_more_than_requeue => {
                self.dispensable.saturating_add(1)
            }
            Settle::Ack | Settle::Nack { .. } | Settle::Reject { .. } => 0,
        };
    }

    #[inline]
    pub(super) fn publish(&mut self, publication: &Publication) {
        if self.type_read.may_be_quorum() && self.may_reach_a_queue(publication) {
            self.published = self.published.saturating_add(1);
        }
    }

    /// The route through a named exchange is unknown, so it counts only if the type is known.
    #[inline(never)]
    fn may_reach_a_queue(&self, publication: &Publication) -> bool {
        match publication.exchange.is_empty() {
            true => self.queues.get(&publication.routing_key).is_some(),
            false => self.type_read == KnownType::Quorum,
        }
    }

    #[inline]
    pub(super) fn plain_publish(&mut self) {
        self.has_plain_publish = true;
        self.unread_after_request = true;
    }

    /// Records a request. With `is_alone`, the next reply is the one to this request.
    pub(super) fn request(&mut self, method: MethodId, is_alone: bool) {
        if is_alone {
            self.unread_before_request = take(&mut self.unread_after_request);
        }
        match method {
            MethodId::BASIC_CANCEL => self.before_proof = self.settled,
            MethodId::BASIC_GET => {
                (self.before_get, self.before_proof) = (self.settled, self.settled);
                self.published = 0;
                self.may_return_many = false;
            }
            _ => {}
        }
    }

    pub(super) fn request_answered(&mut self) {
        self.unread_before_request = false;
    }

    /// Returns whether a plain publish or a settlement may be unread, and forgets it.
    pub(super) fn take_unread(&mut self) -> bool {
        take(&mut self.unread_before_request) | take(&mut self.unread_after_request)
    }

    /// `prefetch` is the limit of the channel's last consumer, or 0 for none.
    pub(super) fn quorum_consumer_ended(&mut self, prefetch: u16) {
        self.type_read = KnownType::Quorum;
        self.may_return_many |= prefetch == 0 || u64::from(prefetch) > NEVER_HELD_BACK;
    }

    /// Returns until when a flush pauses, once the broker has read the settlements. At most
    /// `unconfirmed` publishes are still pending.
    pub(super) fn pause_after_flush(&mut self, now: Instant, unconfirmed: u64) -> Option<Instant> {
        let in_effect: u64 = self.before_proof.max(self.before_pause);
        if self.needs_any_after(in_effect) && self.has_many_after(in_effect, unconfirmed) {
            self.before_pause = self.settled;
            self.published = 0;
            self.pause_ends = Some(after(now, PAUSE));
        }
        self.pause_ends.filter(|end| *end > now)
    }

    /// Whether a close could discard a command, and that would make a difference.
    pub(super) fn may_be_held_back(&self, unconfirmed: u64, broker: &Behaviour) -> bool {
        match self.needs_any_after(self.before_proof) {
            true => self.may_return_many || self.has_many_after(self.before_get, unconfirmed),
            false => self.may_return_many && broker.close_costs_more_than_requeue,
        }
    }

    /// Whether a quorum queue may still have to get a settlement beyond the first `earlier` ones.
    fn needs_any_after(&self, earlier: u64) -> bool {
        self.type_read.may_be_quorum() && self.settled.saturating_sub(self.dispensable) > earlier
    }

    /// Whether the commands beyond the first `earlier` settlements can reach the broker's limit.
    fn has_many_after(&self, earlier: u64, unconfirmed: u64) -> bool {
        let settlements: u64 = self.settled.saturating_sub(earlier);
        let publishes: u64 = self.published.min(unconfirmed);
        settlements > NEVER_HELD_BACK || settlements.saturating_add(publishes) >= MAX_PENDING
    }
}

impl Wait {
    /// The longest wait. The other half of the close deadline is for close-ok.
    #[expect(clippy::arithmetic_side_effects, reason = "two is not zero")]
    pub(super) fn limit(self, close_deadline: Duration) -> Duration {
        let half = close_deadline / 2;
        match self {
            Wait::Pause => PAUSE.min(half),
            Wait::Reply => half,
        }
    }
}
