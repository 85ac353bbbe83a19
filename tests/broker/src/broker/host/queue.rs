//! One queue: what it holds, and what time does to it.

mod delivering;
mod limits;
mod settling;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::client::{ConnectionId, Origin, Subscriber};
use super::clock::Clock;
use super::consumers::{Consumers, Holder};
use super::entry::Entry;
use super::gauge::Gauge;
use super::held::QueueId;
use super::letter::{Dead, Letter, Reason};
use super::log::Log;
use super::name::Name;
use super::ready::{Ready, Taken};
use super::rules::{Limit, Order, Turns};
use super::settings::Settings;
pub(crate) use delivering::Got;
use limits::Gate;
pub(crate) use limits::Sender;
pub(crate) use settling::Overdue;

/// A delivery time beyond this is as good as never, and might not fit into an `Instant`.
const DELAY_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// A delivery that is not settled.
#[derive(Debug)]
struct Out {
    entry: Entry,
    holder: Arc<Holder>,
    /// `None` in a stream.
    taken: Option<Taken>,
    /// When it must be settled.
    due: Option<Instant>,
}

/// A queue with its messages and consumers.
#[derive(Debug)]
pub(super) struct Queue<S> {
    pub(super) id: QueueId,
    pub(super) name: Name,
    pub(super) settings: Settings,
    /// The only connection that may use the queue, if it is exclusive.
    pub(super) owner: Option<ConnectionId>,
    pub(super) is_available: bool,
    /// Empty in a stream.
    ready: Ready,
    /// Empty unless this is a stream.
    pub(super) log: Log,
    /// By ticket.
    out: BTreeMap<u64, Out>,
    /// No delivery is due before this time.
    first_due: Option<Instant>,
    /// When the queue looks for expired messages next.
    first_expiry: Option<Instant>,
    /// Messages that wait for a retry or for their delivery time, by that time and by place.
    delayed: BTreeMap<(Instant, u64), Entry>,
    /// Messages for the dead letter exchange.
    pub(super) dead: VecDeque<Dead>,
    /// The weight of `delayed` and `dead`.
    pub(super) bytes_aside: usize,
    /// The channels that have published. Only for a soft limit.
    pub(super) publishers: BTreeMap<Origin, Gate>,
    /// How many messages have come since it was declared.
    pub(super) arrived: u64,
    /// The place of a message that has not had to wait yet.
    just_arrived: Option<u64>,
    pub(super) consumers: Consumers<S>,
    /// When a client last used it: declared it, got a message from it, or cancelled a consumer. For a
    /// quorum queue, also the end of a delivery.
    pub(super) used: Instant,
    /// The queue's deadline in the timers of the virtual host.
    pub(super) timer: Option<Instant>,
    /// The last number given to a place, a ticket or a holder.
    last_number: u64,
    clock: Clock,
    _memory: Gauge,
}

impl<S: Subscriber> Queue<S> {
    pub(super) fn new(
        id: QueueId,
        settings: Settings,
        owner: Option<ConnectionId>,
        clock: Clock,
        now: Instant,
        memory: Gauge,
    ) -> Self {
        Self {
            id,
            name: settings.declared.queue.clone(),
            ready: Ready::new(settings.rules.order, settings.max_priority),
            consumers: Consumers::new(settings.rules.turns, settings.single_active),
            log: Log::new(&settings),
            settings,
            owner,
            is_available: true,
            out: BTreeMap::new(),
            first_due: None,
            first_expiry: None,
            delayed: BTreeMap::new(),
            dead: VecDeque::new(),
            bytes_aside: 0,
            publishers: BTreeMap::new(),
            arrived: 0,
            just_arrived: None,
            used: now,
            timer: None,
            last_number: 0,
            clock,
            _memory: memory,
        }
    }

    pub(super) fn is_stream(&self) -> bool {
        self.settings.rules.order == Order::Log
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// How many messages are ready for delivery.
    pub(super) fn len(&self) -> usize {
        self.ready.len() + self.log.iter().len()
    }

    pub(super) fn unacked(&self) -> usize {
        self.out.len()
    }

    /// The messages that are ready, the next one first.
    pub(super) fn letters(&self) -> impl Iterator<Item = &Arc<Letter>> {
        self.ready
            .iter()
            .map(|entry| &entry.letter)
            .chain(self.log.iter())
    }

    /// The number of consumers in queue.declare-ok. A quorum queue leaves out those that wait for a single active one,
    /// and adds each basic.get and cancelled consumer that still holds a message. A stream does not know its consumers.
    pub(super) fn reported_consumers(&self) -> usize {
        match self.settings.rules.turns {
            _ if self.is_stream() => 0,
            Turns::Classic => self.consumers.len(),
            Turns::Quorum { .. } => {
                let holders = self.out.values().map(|out| out.holder.number);
                let mut numbers: Vec<u64> = holders.chain(self.consumers.active()).collect();
                numbers.sort_unstable();
                numbers.dedup();
                numbers.len()
            }
        }
    }

    /// Puts a new message at the end.
    fn push(&mut self, letter: Arc<Letter>, now: Instant) {
        self.arrived += 1;
        if self.is_stream() {
            return self.log.push(letter, &self.settings, now);
        }
        let priority = letter.priority;
        let mut entry = Entry::new(letter, self.next_number());
        if self.settings.rules.heeds("x-message-ttl") {
            entry.expires = entry.letter.expires(self.settings.ttl, now);
        }
        if self.settings.rules.weighs_properties {
            entry.weight += entry.letter.properties_len;
        }
        if let Some(time) = self.delivery_time(&entry.letter, now) {
            return self.delay(entry, time);
        }
        self.just_arrived = Some(entry.place);
        self.ready.insert(entry, priority);
    }

    /// When a new message becomes ready, unless that is now.
    fn delivery_time(&self, letter: &Letter, now: Instant) -> Option<Instant> {
        if !self.settings.rules.heeds_delivery_time {
            return None;
        }
        let delay = letter
            .delivery_time()?
            .checked_sub(self.clock.unix_time(now))?;
        now.checked_add(delay.min(DELAY_MAX))
            .filter(|time| *time > now)
    }

    fn delay(&mut self, entry: Entry, until: Instant) {
        self.bytes_aside += entry.weight;
        self.delayed.insert((until, entry.place), entry);
    }

    /// Keeps a dead message for the dead letter exchange, if there is one.
    fn dead_letter(&mut self, entry: Entry, reason: Reason) {
        if let Some(settings) = &self.settings.dead_letters {
            let weight = if settings.at_least_once {
                entry.weight
            } else {
                0
            };
            self.bytes_aside += weight;
            self.dead
                .push_back(Dead::new(entry.letter, reason, entry.failures, weight));
        }
    }

    /// Removes the messages that wait for a consumer. Returns how many.
    pub(super) fn purge(&mut self) -> usize {
        let mut purged = self.len() + self.delayed.len();
        self.ready.retain(|_| false);
        self.log.clear();
        self.delayed.clear();
        if self.settings.rules.purges_dead_letters {
            purged += std::mem::take(&mut self.dead).len();
        }
        self.bytes_aside = self.dead.iter().map(|dead| dead.weight).sum();
        purged
    }

    /// Forgets what a node does not have on disk. The consumers have gone already.
    pub(super) fn restart(&mut self, now: Instant) {
        self.used = now;
        self.publishers.clear();
        if !self.settings.rules.is_replicated {
            self.ready
                .retain(|entry| entry.letter.message.properties().delivery_mode == Some(2));
            self.expire(now);
        }
    }

    /// Delivers messages while consumers have room, and drops those that have expired or are above the limits.
    pub(super) fn advance(&mut self, now: Instant) {
        if !self.is_available {
            return;
        }
        if self.is_stream() {
            return self.read_log(now);
        }
        while let Some(first) = self.delayed.first_entry().filter(|it| it.key().0 <= now) {
            let entry = first.remove();
            self.bytes_aside -= entry.weight;
            self.ready.return_to_front(entry);
        }
        // A classic queue looks for expired messages only when its first message has left or is alone, and by a timer.
        let is_lazy = self.settings.rules.limit == Limit::Exact;
        // A message with a time to live of 0 is offered to the consumers first.
        let before = now.checked_sub(Duration::from_nanos(1)).unwrap_or(now);
        if self.first_expiry.is_some_and(|time| time <= now) {
            self.expire(now);
        } else if !is_lazy {
            self.expire(before);
        }
        while self.deliver_next(now) {
            self.expire(if is_lazy { now } else { before });
        }
        self.just_arrived = None;
        if self.keep_limits() || !is_lazy || self.ready.len() <= 1 {
            self.expire(now);
        }
    }

    fn expire(&mut self, until: Instant) {
        while let Some(entry) = self.ready.pop_expired(until) {
            self.dead_letter(entry, Reason::Expired);
        }
        self.first_expiry = self.ready.next_expiry();
    }

    /// Whether this is a quorum queue that waits for a settlement. To such a queue, a basic.get or a
    /// cancelled consumer is a consumer for as long as it holds a message.
    fn has_holders(&self) -> bool {
        let is_quorum = self.settings.rules.turns != Turns::Classic && !self.is_stream();
        is_quorum && !self.out.is_empty()
    }

    /// When the queue is deleted because it is not used.
    pub(super) fn expiry(&self) -> Option<Instant> {
        let is_idle = self.consumers.is_empty() && !self.has_holders() && self.is_available;
        self.used
            .checked_add(self.settings.expires.filter(|_| is_idle)?)
    }

    /// When time changes something next.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let retry = self.delayed.first_key_value().map(|((time, _), _)| *time);
        let times = [self.expiry(), self.first_expiry, retry, self.first_due];
        times
            .into_iter()
            .flatten()
            .min()
            .filter(|_| self.is_available)
    }
}

/// A number of messages, as a field of a method.
pub(super) fn count(messages: usize) -> u32 {
    u32::try_from(messages).unwrap_or(u32::MAX)
}
