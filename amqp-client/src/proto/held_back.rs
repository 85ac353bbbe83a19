//! Tells whether the broker may still hold back settlements: acks, nacks and rejects.
//!
//! A RabbitMQ channel holds back the settlements for a quorum queue while that queue has 32 of its
//! commands pending, and discards them when it closes (`rabbit_fifo_client.erl`). basic.cancel and
//! basic.get go through the log of their queue, so their replies prove that earlier settlements for
//! that queue are in effect. No method without side effects proves that for later ones, so a
//! graceful close or a flush pauses.
//!
//! The commands for a queue are the channel's settlements, its publishes to that queue, and the
//! returns of the deliveries that have crossed a cancel.

use std::mem::replace;
use std::time::{Duration, Instant};

use amqp_codec::{MethodId, ShortStr};

use super::after;
use super::brokers::Behaviour;
use super::delivery::Settle;
use super::queue_types::{ByQueue, KnownType};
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
pub(super) struct HeldBack {
    /// The queues that the channel has read, and that may be quorum queues.
    indices: ByQueue<QueueIndex>,
    queues: Vec<Commands>,
    /// Of the queues that the channel has read, the type that needs the most care.
    type_read: KnownType,
    /// The calls that have settled deliveries.
    calls: u64,
    /// The publishes to named exchanges since the channel has read a known quorum queue. Their
    /// route is unknown, so they count for each queue.
    routed: u64,
    /// Whether settlements wait for a commit.
    is_transactional: bool,
    pause_ends: Option<Instant>,
}

/// Names one of the queues that a channel has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueIndex(u16);

/// What a channel has sent to one queue.
#[derive(Debug, Default)]
struct Commands {
    /// Whether the type is known. Some rules apply only then, so that other queues get no pause.
    is_quorum: bool,
    /// The calls that have settled its deliveries. Acks count one by one even if they are joined,
    /// because the broker makes a command for each consumer.
    settled: u64,
    /// The number of the last such call among [`HeldBack::calls`].
    last_call: u64,
    /// How many of `settled` are needed. The end of the channel makes up for the requeues after them.
    needed: u64,
    /// How many of `settled` came before the last tx.commit.
    committed: u64,
    /// How many of `settled` the last basic.get has proven.
    before_get: u64,
    /// How many of `settled` the last basic.cancel or basic.get has proven.
    before_proof: u64,
    /// How many of `settled` came before the last pause of a flush.
    before_pause: u64,
    /// The publishes through the default exchange since the last basic.get or pause.
    published: u64,
    /// How many of [`HeldBack::routed`] came before the last basic.get or pause.
    routed_before: u64,
    /// Whether a cancel may have crossed many deliveries.
    may_return_many: bool,
}

/// What a graceful close waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    /// Only for time to pass.
    Pause,
    /// For a reply or a confirm.
    Reply,
}

impl QueueIndex {
    /// For a queue that is no quorum queue, and for a method that reads no queue.
    pub(super) const NONE: QueueIndex = QueueIndex(u16::MAX);

    /// Once a channel has read so many queues, all further ones count as one.
    const LAST: QueueIndex = QueueIndex(4095);

    /// This bit marks the index that is kept with the delivery of a get.
    const FOR_GET: u16 = 1 << 15;

    pub(super) fn for_get(self) -> Self {
        QueueIndex(self.0 | Self::FOR_GET)
    }
}

impl HeldBack {
    /// Records that the channel consumes from a queue, or gets a message from it.
    pub(super) fn read_from(&mut self, queue: &ShortStr<'_>, queue_type: KnownType) -> QueueIndex {
        self.type_read = self.type_read.max(queue_type);
        if !queue_type.may_be_quorum() {
            return QueueIndex::NONE;
        }
        let index: QueueIndex = self.indices.get(queue).unwrap_or_else(|| {
            let index: QueueIndex = self.add_queue();
            self.indices.set(queue, index);
            index
        });
        if let Some(commands) = self.commands(index) {
            commands.is_quorum |= queue_type.counts_as_quorum();
        }
        index
    }

    fn add_queue(&mut self) -> QueueIndex {
        let next: Option<QueueIndex> = u16::try_from(self.queues.len()).ok().map(QueueIndex);
        let Some(index) = next.filter(|next| *next <= QueueIndex::LAST) else {
            return QueueIndex::LAST;
        };
        self.queues.push(Commands {
            routed_before: self.routed,
            ..Commands::default()
        });
        index
    }

    #[inline]
    fn commands(&mut self, queue: QueueIndex) -> Option<&mut Commands> {
        let position: usize = (queue.0 & !QueueIndex::FOR_GET).into();
        self.queues.get_mut(position)
    }

    /// Records a call that settles deliveries. Follow it with [`settled`](Self::settled).
    #[inline]
    pub(super) fn begin_settlement(&mut self) {
        self.calls = self.calls.wrapping_add(1);
    }

    /// Records that the last call covers a delivery of this queue. A call is one command for each
    /// delivery of a get, and one for all other deliveries of the queue.
    #[inline]
    pub(super) fn settled(&mut self, queue: QueueIndex, how: Settle, broker: &Behaviour) {
        let call: u64 = self.calls;
        let is_from_get: bool = queue.0 & QueueIndex::FOR_GET != 0;
        let is_requeue: bool = how == Settle::Nack { requeue: true };
        // A discarded requeue would count as a failure, so that is worth a pause for any type.
        let may_drop: bool = is_requeue && broker.close_costs_more_than_requeue;
        if let Some(commands) = self.commands(queue)
            && ((is_from_get && (commands.is_quorum || may_drop))
                || replace(&mut commands.last_call, call) != call)
        {
            commands.settled = commands.settled.wrapping_add(1);
            if !is_requeue || may_drop {
                commands.needed = commands.settled;
            }
        }
    }

    #[inline]
    pub(super) fn publish(&mut self, publication: &Publication) {
        if self.type_read.may_be_quorum() {
            self.count_publish(publication);
        }
    }

    #[inline(never)]
    fn count_publish(&mut self, publication: &Publication) {
        if !publication.exchange.is_empty() {
            let counts: bool = self.type_read.counts_as_quorum();
            self.routed = self.routed.saturating_add(counts.into());
        } else if let Some(queue) = self.indices.get(&publication.routing_key)
            && let Some(commands) = self.commands(queue)
        {
            commands.published = commands.published.saturating_add(1);
        }
    }

    /// Records a request that concerns `queue`. At most `unconfirmed` publishes are still pending.
    pub(super) fn request(&mut self, method: MethodId, queue: QueueIndex, unconfirmed: u64) {
        if matches!(method, MethodId::TX_SELECT | MethodId::TX_COMMIT) {
            self.is_transactional = true;
            for commands in &mut self.queues {
                commands.committed = commands.settled;
            }
        }
        let (routed, is_transactional) = (self.routed, self.is_transactional);
        let Some(commands) = self.commands(queue) else {
            return;
        };
        // So many publishes hold back the settlements by themselves, so the request overtakes those.
        if commands.is_quorum && commands.publishes(routed, unconfirmed) >= MAX_PENDING {
            return;
        }
        let proven: u64 = match commands.is_quorum && is_transactional {
            true => commands.committed,
            false => commands.settled,
        };
        match method {
            MethodId::BASIC_CANCEL => commands.before_proof = proven,
            MethodId::BASIC_GET => {
                (commands.before_get, commands.before_proof) = (proven, proven);
                (commands.published, commands.routed_before) = (0, routed);
                commands.may_return_many = false;
            }
            _ => {}
        }
    }

    /// `prefetch` is the limit of the channel's last consumer, or 0 for none.
    pub(super) fn quorum_consumer_ended(&mut self, queue: QueueIndex, prefetch: u16) {
        self.type_read = KnownType::Quorum;
        if let Some(commands) = self.commands(queue) {
            commands.is_quorum = true;
            commands.may_return_many |= prefetch == 0 || u64::from(prefetch) > NEVER_HELD_BACK;
        }
    }

    /// Returns until when a flush pauses, once the broker has read the settlements. At most
    /// `unconfirmed` publishes are still pending.
    pub(super) fn pause_after_flush(&mut self, now: Instant, unconfirmed: u64) -> Option<Instant> {
        let is_busy = |commands: &Commands| {
            let in_effect: u64 = commands.before_proof.max(commands.before_pause);
            commands.needed > in_effect
                && commands.has_many_after(in_effect, self.routed, unconfirmed)
        };
        if self.queues.iter().any(is_busy) {
            self.pause_ends = Some(after(now, PAUSE));
            for commands in &mut self.queues {
                commands.before_pause = commands.settled;
                (commands.published, commands.routed_before) = (0, self.routed);
            }
        }
        self.pause_ends.filter(|end| *end > now)
    }

    /// Whether a close could discard a command, and that would make a difference.
    pub(super) fn close_needs_pause(&self, unconfirmed: u64, broker: &Behaviour) -> bool {
        let needs_pause = |commands: &Commands| match commands.needed > commands.before_proof {
            true => {
                commands.may_return_many
                    || commands.has_many_after(commands.before_get, self.routed, unconfirmed)
            }
            false => commands.may_return_many && broker.close_costs_more_than_requeue,
        };
        self.queues.iter().any(needs_pause)
    }
}

impl Commands {
    /// Whether the commands beyond the first `earlier` settlements can reach the broker's limit.
    fn has_many_after(&self, earlier: u64, routed: u64, unconfirmed: u64) -> bool {
        let settlements: u64 = self.settled.saturating_sub(earlier);
        let publishes: u64 = self.publishes(routed, unconfirmed);
        settlements > NEVER_HELD_BACK || settlements.saturating_add(publishes) >= MAX_PENDING
    }

    /// How many publishes to the queue may be pending.
    fn publishes(&self, routed: u64, unconfirmed: u64) -> u64 {
        let routed: u64 = routed.saturating_sub(self.routed_before);
        self.published.saturating_add(routed).min(unconfirmed)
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
