use std::collections::VecDeque;
use std::time::Instant;

use super::entry::Entry;
use super::rules::Order;

/// The messages that are ready for delivery.
#[derive(Debug)]
pub(super) struct Ready {
    order: Order,
    /// By priority, the lowest first, and last those that have come back to the front. Each priority is sorted by place.
    lines: Vec<VecDeque<Entry>>,
    /// Counts to three for [`Order::TwoToOne`].
    turn: u8,
    len: usize,
    bytes: usize,
}

/// Where a message was taken from.
#[derive(Debug, Clone, Copy)]
pub(super) struct Taken {
    line: usize,
    turn: u8,
}

impl Ready {
    pub(super) fn new(order: Order, max_priority: u8) -> Self {
        let priorities = match order {
            Order::UpToMaxPriority | Order::Log => usize::from(max_priority) + 1,
            Order::TwoToOne => 2,
            Order::Strict => 32,
        };
        Self {
            order,
            lines: (0..=priorities).map(|_| VecDeque::new()).collect(),
            turn: 0,
            len: 0,
            bytes: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The line of the messages that have come back to the front.
    fn front(&self) -> usize {
        self.lines.len() - 1
    }

    /// Puts a message in its place among those of this priority.
    pub(super) fn insert(&mut self, entry: Entry, priority: Option<u8>) {
        let level = match self.order {
            Order::UpToMaxPriority | Order::Log => priority.unwrap_or(0),
            Order::TwoToOne => u8::from(priority > Some(4)),
            Order::Strict => priority.unwrap_or(4),
        };
        let line = usize::from(level).min(self.front() - 1);
        self.insert_in(line, entry);
    }

    fn insert_in(&mut self, line: usize, entry: Entry) {
        let line = self.added(line, &entry);
        match line.back() {
            Some(last) if last.place > entry.place => {
                let place = line.partition_point(|other| other.place < entry.place);
                line.insert(place, entry);
            }
            _ => line.push_back(entry),
        }
    }

    /// Puts a message behind those that have come back to the front before it.
    pub(super) fn return_to_front(&mut self, entry: Entry) {
        self.added(self.front(), &entry).push_back(entry);
    }

    /// Undoes [`pop`](Self::pop).
    pub(super) fn put_back(&mut self, entry: Entry, Taken { line, turn }: Taken) {
        self.turn = turn;
        match line == self.front() {
            true => self.added(line, &entry).push_front(entry),
            false => self.insert_in(line, entry),
        }
    }

    fn added(&mut self, line: usize, entry: &Entry) -> &mut VecDeque<Entry> {
        self.len += 1;
        self.bytes += entry.weight;
        &mut self.lines[line]
    }

    /// Removes the next message.
    pub(super) fn pop(&mut self) -> Option<(Entry, Taken)> {
        let (line, turn) = (
            self.next_line(self.turn, |line| self.lines[line].front())?,
            self.turn,
        );
        Some((self.pop_from(line)?, Taken { line, turn }))
    }

    /// The line of the next message, if the lines have these first messages.
    fn next_line<'e>(&self, turn: u8, first: impl Fn(usize) -> Option<&'e Entry>) -> Option<usize> {
        let line = (0..self.lines.len()).rfind(|line| first(*line).is_some())?;
        let is_older = |low: &Entry| first(line).is_some_and(|high| low.place < high.place);
        let is_low_turn = self.order == Order::TwoToOne && (line, turn) == (1, 2);
        Some(if is_low_turn && first(0).is_some_and(is_older) {
            0
        } else {
            line
        })
    }

    fn next_turn(&self, turn: u8, line: usize) -> u8 {
        if line == self.front() {
            turn
        } else {
            (turn + 1) % 3
        }
    }

    fn pop_from(&mut self, line: usize) -> Option<Entry> {
        self.turn = self.next_turn(self.turn, line);
        let line = &mut self.lines[line];
        let entry = line.pop_front()?;
        // Gives memory back that the queue needed when it was much longer.
        if line.capacity() > 64 && line.len() < line.capacity() / 4 {
            line.shrink_to(line.capacity() / 2);
        }
        self.len -= 1;
        self.bytes -= entry.weight;
        Some(entry)
    }

    /// The messages that can expire: the first of each priority, or only the very next one.
    fn expiries(&self) -> impl Iterator<Item = (usize, Instant)> {
        let lines = match self.order {
            Order::UpToMaxPriority | Order::TwoToOne => {
                let next = self.next_line(self.turn, |line| self.lines[line].front());
                next.map_or(0..0, |line| line..line + 1)
            }
            Order::Strict | Order::Log => 0..self.lines.len(),
        };
        lines
            .rev()
            .filter_map(|line| Some((line, self.lines[line].front()?.expires?)))
    }

    /// Removes an expired message.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<Entry> {
        let (line, _) = self.expiries().find(|(_, expires)| *expires <= now)?;
        self.pop_from(line)
    }

    /// When the next message expires.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.expiries().map(|(_, expires)| expires).min()
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&Entry) -> bool) {
        for line in &mut self.lines {
            line.retain(&keep);
            line.shrink_to_fit();
        }
        let entries = || self.lines.iter().flatten();
        (self.len, self.bytes) = (entries().count(), entries().map(|it| it.weight).sum());
        self.turn = 0;
    }

    /// The messages in the order of their delivery.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        let (mut taken, mut turn) = (vec![0; self.lines.len()], self.turn);
        std::iter::from_fn(move || {
            let line = self.next_line(turn, |line| self.lines[line].get(taken[line]))?;
            turn = self.next_turn(turn, line);
            taken[line] += 1;
            self.lines[line].get(taken[line] - 1)
        })
    }
}
