use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use super::client::{ConnectionId, Subscriber};
use super::consumers::Consumers;
use super::entry::{Entry, Held, QueueId};
use super::gauge::Gauge;
use super::letter::{Letter, Reason};
use super::name::Name;
use super::ready::Ready;
use super::settings::{Kind, Overflow, Settings};
use crate::protocol::{Delivered, Message, Outcome};

/// A message that left a queue without being acknowledged.
#[derive(Debug)]
pub(super) struct Dead {
    pub(super) letter: Arc<Letter>,
    pub(super) reason: Reason,
}

/// A message for basic.get-ok.
#[derive(Debug)]
pub(crate) struct Got {
    pub(crate) held: Held,
    /// With the header `x-delivery-count` where the queue counts deliveries.
    pub(crate) message: Message,
    pub(crate) redelivered: bool,
    /// The number of messages left in the queue.
    pub(crate) ready: u32,
}

/// A queue with its messages and consumers.
#[derive(Debug)]
pub(super) struct Queue<S> {
    pub(super) id: QueueId,
    pub(super) name: Name,
    pub(super) settings: Settings,
    /// The only connection that may use the queue, if it is exclusive.
    pub(super) owner: Option<ConnectionId>,
    pub(super) ready: Ready,
    pub(super) unacked: usize,
    /// How many messages have come since it was declared.
    pub(super) arrived: u64,
    pub(super) consumers: Consumers<S>,
    /// When a client last used it: declared it, got a message from it, or cancelled a consumer.
    pub(super) used: Instant,
    /// Messages for the dead letter exchange.
    pub(super) dead: Vec<Dead>,
    /// At-least-once dead letters of other queues that wait for room in this one.
    pub(super) waiting: VecDeque<Arc<Letter>>,
    /// The queue's deadline in the timers of the virtual host.
    pub(super) timer: Option<Instant>,
    next_place: u64,
    _memory: Gauge,
}

impl<S: Subscriber> Queue<S> {
    pub(super) fn new(
        id: QueueId,
        name: Name,
        settings: Settings,
        owner: Option<ConnectionId>,
        now: Instant,
        memory: Gauge,
    ) -> Self {
        Self {
            id,
            name,
            ready: Ready::new(settings.max_priority),
            settings,
            owner,
            unacked: 0,
            arrived: 0,
            consumers: Consumers::new(),
            used: now,
            dead: Vec::new(),
            waiting: VecDeque::new(),
            timer: None,
            next_place: 0,
            _memory: memory,
        }
    }

    /// Whether a message of this size is refused because the queue is full.
    pub(super) fn refuses(&self, body: usize) -> bool {
        self.settings.overflow != Overflow::DropHead
            && self.is_over(self.ready.len() + 1, self.ready.bytes() + body)
    }

    fn is_over(&self, len: usize, bytes: usize) -> bool {
        let over = |value: usize, max: Option<usize>| max.is_some_and(|max| value > max);
        over(len, self.settings.max_length) || over(bytes, self.settings.max_bytes)
    }

    /// Keeps a dead message for the dead letter exchange, if there is one.
    pub(super) fn dead_letter(&mut self, letter: Arc<Letter>, reason: Reason) {
        if self.settings.dead_letters.is_some() {
            self.dead.push(Dead { letter, reason });
        }
    }

    /// Puts a new message at the end. The caller then calls [`advance`](Self::advance).
    pub(super) fn push(&mut self, letter: Arc<Letter>, now: Instant) {
        self.arrived += 1;
        let place = self.next_place;
        self.next_place += 1;
        let expires = letter.expires(self.settings.ttl, now);
        self.ready.insert(Entry {
            letter,
            place,
            expires,
            deliveries: 0,
            was_delayed: false,
        });
    }

    /// Removes the next message, for basic.get.
    pub(super) fn take(&mut self) -> Option<Got> {
        let entry = self.ready.pop()?;
        self.unacked += 1;
        Some(Got {
            message: self.delivered(&entry),
            redelivered: entry.deliveries > 0,
            ready: count(self.ready.len()),
            held: Held {
                queue: self.id,
                entry,
            },
        })
    }

    /// The message as a consumer gets it.
    fn delivered(&self, entry: &Entry) -> Message {
        match self.settings.kind {
            Kind::Quorum if entry.deliveries > 0 => entry.letter.counted(entry.deliveries),
            _ => entry.letter.message.clone(),
        }
    }

    /// Settles messages that were delivered.
    pub(super) fn settle(&mut self, outcome: Outcome, entries: impl Iterator<Item = Entry>) {
        for entry in entries {
            self.unacked = self.unacked.saturating_sub(1);
            match outcome {
                Outcome::Acked => {}
                Outcome::Requeued => self.requeue(entry),
                Outcome::Rejected => self.dead_letter(entry.letter, Reason::Rejected),
            }
        }
    }

    /// Puts a message back that was taken out but not sent.
    pub(super) fn put_back(&mut self, entry: Entry) {
        self.unacked = self.unacked.saturating_sub(1);
        self.ready.insert(entry);
    }

    fn requeue(&mut self, mut entry: Entry) {
        entry.was_delayed = false;
        entry.deliveries = entry.deliveries.saturating_add(1);
        match self.settings.delivery_limit {
            Some(limit) if entry.deliveries > limit => {
                self.dead_letter(entry.letter, Reason::DeliveryLimit);
            }
            _ => self.ready.insert(entry),
        }
    }

    /// Delivers and drops messages, and fills the room that this makes with waiting dead letters.
    pub(super) fn advance(&mut self, now: Instant) {
        self.drain(now);
        while let Some(next) = self.waiting.front()
            && !self.refuses(next.message.body().len())
            && let Some(letter) = self.waiting.pop_front()
        {
            self.push(letter, now);
            self.drain(now);
        }
    }

    /// Delivers messages while consumers have room, and then drops expired messages and those above the limits.
    fn drain(&mut self, now: Instant) {
        self.expire(now, false);
        self.deliver(now);
        self.expire(now, true);
        while self.settings.overflow == Overflow::DropHead
            && self.is_over(self.ready.len(), self.ready.bytes())
            && let Some(entry) = self.ready.pop()
        {
            self.dead_letter(entry.letter, Reason::MaxLength);
        }
    }

    /// Removes expired messages. A message with a time to live of 0 may be delivered first.
    fn expire(&mut self, now: Instant, delivered: bool) {
        let until = match delivered {
            true => now,
            false => match now.checked_sub(std::time::Duration::from_nanos(1)) {
                Some(before) => before,
                None => return,
            },
        };
        while let Some(entry) = self.ready.pop_expired(until) {
            self.dead_letter(entry.letter, Reason::Expired);
        }
    }

    fn deliver(&mut self, now: Instant) {
        while self.ready.len() > 0
            && let Some(consumer) = self.consumers.next(self.settings.single_active)
            && let Some(entry) = self.ready.pop()
        {
            let consumer = consumer.clone();
            let message = self.delivered(&entry);
            let redelivered = entry.deliveries > 0;
            let held = Held {
                queue: self.id,
                entry,
            };
            match consumer.deliver(&self.name, &message, redelivered, held) {
                Delivered::Unsettled => {
                    self.unacked += 1;
                    self.consumers.served(&consumer);
                }
                Delivered::Settled(_) => self.consumers.served(&consumer),
                Delivered::NoRoom(held) | Delivered::Gone(held) => {
                    self.ready.insert(held.entry);
                    self.consumers.set_room(&consumer, false);
                }
            }
            self.expire(now, false);
        }
    }

    /// Whether the queue expires because it was not used.
    pub(super) fn has_expired(&self, now: Instant) -> bool {
        let expiry = self.settings.expires.filter(|_| self.consumers.is_empty());
        expiry.is_some_and(|expires| now.saturating_duration_since(self.used) >= expires)
    }

    /// When the next message or the queue expires.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let expiry = self.settings.expires.filter(|_| self.consumers.is_empty());
        let queue = expiry.and_then(|expires| self.used.checked_add(expires));
        match (queue, self.ready.next_expiry()) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        }
    }
}

/// A number of messages, as a field of a method.
pub(super) fn count(messages: usize) -> u32 {
    u32::try_from(messages).unwrap_or(u32::MAX)
}
