//! Taking messages in, up to the limits of length.

use std::sync::Arc;
use std::time::Instant;

use super::super::client::{Origin, Subscriber};
use super::super::entry::Entry;
use super::super::letter::{Letter, Reason};
use super::super::rules::Limit;
use super::super::settings::Overflow;
use super::Queue;

/// Who offers a message.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Sender {
    Channel(Origin),
    /// A channel with the number of its commit.
    Commit(Origin, u64),
    /// The test, or a queue with at-least-once dead letters.
    Patient,
    /// A queue with at-most-once dead letters. A soft limit does not reach it.
    Deaf,
}

/// What a channel knows about a soft limit.
#[derive(Debug)]
pub(in super::super) struct Gate {
    is_shut: bool,
    /// The last commit, and whether the gate was shut at its start.
    commit: Option<(u64, bool)>,
}

impl<S: Subscriber> Queue<S> {
    /// Takes a message, unless the queue is full. Returns false if the sender learns of a refusal. The caller then calls `advance`.
    pub(in super::super) fn offer(
        &mut self,
        letter: &Arc<Letter>,
        sender: Sender,
        now: Instant,
    ) -> bool {
        if !self.is_available {
            return false;
        }
        let refuses = self.refuses(letter, sender);
        if !refuses {
            self.push(Arc::clone(letter), now);
        } else if self.settings.overflow == Overflow::RejectAndDeadLetter {
            self.dead_letter(Entry::new(Arc::clone(letter), 0), Reason::MaxLength);
        }
        !refuses
            || matches!(
                (self.settings.rules.limit, sender),
                (Limit::Soft, Sender::Commit(..))
            )
    }

    pub(in super::super) fn refuses(&mut self, letter: &Letter, sender: Sender) -> bool {
        match (self.settings.rules.limit, sender) {
            _ if self.settings.overflow == Overflow::DropHead => false,
            (Limit::Exact, _) => self.exceeds(10, 1, letter.message.body().len()),
            (Limit::Soft, Sender::Channel(origin)) => self.gate(origin).is_shut,
            (Limit::Soft, Sender::Commit(origin, number)) => {
                let gate = self.gate(origin);
                gate.commit.take_if(|(last, _)| *last != number);
                gate.commit.get_or_insert((number, gate.is_shut)).1
            }
            (Limit::Soft, Sender::Patient) => self.is_over(),
            (Limit::Soft, Sender::Deaf) | (Limit::Segments, _) => false,
        }
    }

    fn gate(&mut self, origin: Origin) -> &mut Gate {
        let (is_shut, commit) = (self.is_over(), None);
        self.publishers
            .entry(origin)
            .or_insert(Gate { is_shut, commit })
    }

    /// Whether the queue, with so many more messages and bytes, exceeds so many tenths of a limit.
    fn exceeds(&self, tenths: u128, messages: usize, bytes: usize) -> bool {
        let (mut messages, mut bytes) = (self.ready.len() + messages, self.ready.bytes() + bytes);
        let keeps_dead = self.keeps_dead_letters();
        messages += self.delayed.len() + if keeps_dead { self.dead.len() } else { 0 };
        bytes += self.bytes_aside;
        let over = |value: usize, max: Option<usize>| {
            max.is_some_and(|max| value as u128 > max as u128 * tenths / 10)
        };
        over(messages, self.settings.max_length) || over(bytes, self.settings.max_bytes)
    }

    fn keeps_dead_letters(&self) -> bool {
        let dead_letters = self.settings.dead_letters.as_ref();
        dead_letters.is_some_and(|settings| settings.at_least_once)
    }

    fn is_over(&self) -> bool {
        self.exceeds(10, 0, 0)
    }

    /// Reverses the dead letters that follow the `earlier` ones, and puts them before those of the
    /// same step. Other dead letters have left RabbitMQ's queue by now, unless it keeps them.
    fn reverse_drops(&mut self, earlier: usize) {
        let keeps_dead = self.keeps_dead_letters();
        let dead = self.dead.make_contiguous();
        let (old, dropped) = dead.split_at_mut(earlier);
        let last_gone = old
            .iter()
            .rposition(|letter| !keeps_dead && letter.reason != Reason::DeliveryLimit);

        dropped.reverse();
        let count = dropped.len();
        dead[last_gone.map_or(0, |last| last + 1)..].rotate_right(count);
    }

    /// Removes the message that `drop-head` takes next.
    fn pop_head(&mut self) -> Option<Entry> {
        match self.ready.pop() {
            Some((entry, _)) => Some(entry),
            None if self.settings.rules.drops_delayed => {
                let (_, entry) = self.delayed.pop_first()?;
                self.bytes_aside -= entry.weight;
                Some(entry)
            }
            None => None,
        }
    }

    /// Drops messages above the limits, or tells publishers whether the queue is full. Returns whether it has dropped any.
    pub(super) fn keep_limits(&mut self) -> bool {
        let (ready, dead) = (self.ready.len(), self.dead.len());
        if self.settings.overflow == Overflow::DropHead {
            while self.is_over()
                && let Some(entry) = self.pop_head()
            {
                self.dead_letter(entry, Reason::MaxLength);
            }
            if self.settings.rules.reverses_drops {
                self.reverse_drops(dead);
            }
        } else if self.is_over() || !self.exceeds(8, 0, 0) {
            let is_shut = self.is_over();
            self.publishers
                .values_mut()
                .for_each(|gate| gate.is_shut = is_shut);
        }
        self.ready.len() < ready
    }
}
