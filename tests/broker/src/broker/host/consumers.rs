//! The consumers of a queue, and whose turn it is.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use super::client::{Origin, Subscriber};
use super::log::Cursor;
use super::name::Name;
use super::rules::Turns;

/// A consumer or a basic.get. Its deliveries can outlive it.
#[derive(Debug)]
pub(super) struct Holder {
    /// Counts up in each queue.
    pub(super) number: u64,
    pub(super) origin: Origin,
    pub(super) tag: Tag,
    /// How long it may keep a delivery.
    pub(super) timeout: Duration,
}

/// What a channel calls a holder. It settles in this order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tag {
    /// With its delivery tag.
    Get(u64),
    Consumer(Name),
}

#[derive(Debug)]
pub(super) struct Consumer<S> {
    pub(super) to: S,
    pub(super) holder: Arc<Holder>,
    pub(super) priority: i64,
    pub(super) exclusive: bool,
    pub(super) prefetch: usize,
    pub(super) cursor: Cursor,
    pub(super) load: Load,
}

/// What keeps a consumer from getting messages.
#[derive(Debug, Default)]
pub(super) struct Load {
    /// Deliveries that are not settled.
    held: usize,
    /// Deliveries that the queue took back after a timeout, and that are not settled.
    overdue: usize,
    /// It has lost its place because its prefetch is used up.
    is_full: bool,
    /// From a delivery that found no room in the connection until there is room again.
    is_stuck: bool,
}

impl Load {
    pub(super) fn holding(held: usize) -> Self {
        Self {
            held,
            ..Self::default()
        }
    }
}

impl<S> Consumer<S> {
    pub(super) fn has_room(&self) -> bool {
        let load = &self.load;
        !load.is_stuck && load.overdue == 0 && load.held < self.prefetch
    }
}

/// The consumers of a queue in the order of their turns, those with the highest priority first.
#[derive(Debug)]
pub(super) struct Consumers<S> {
    all: Vec<Consumer<S>>,
    turns: Turns,
    is_single_active: bool,
    /// The number of the single active consumer.
    active: Option<u64>,
    /// The active consumer gets nothing more, because one with a higher priority waits.
    is_giving_way: bool,
}

impl<S: Subscriber> Consumers<S> {
    pub(super) fn new(turns: Turns, is_single_active: bool) -> Self {
        Self {
            all: Vec::new(),
            turns,
            is_single_active,
            active: None,
            is_giving_way: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether one of them must be the only one.
    pub(super) fn has_exclusive(&self) -> bool {
        self.all.iter().any(|consumer| consumer.exclusive)
    }

    /// The numbers of those that do not wait for a single active consumer.
    pub(super) fn active(&self) -> impl Iterator<Item = u64> {
        let numbers = self.all.iter().map(|consumer| consumer.holder.number);
        numbers.filter(|number| !self.is_single_active || self.active == Some(*number))
    }

    pub(super) fn add(&mut self, consumer: Consumer<S>) {
        let place = self
            .all
            .partition_point(|other| other.priority >= consumer.priority);
        self.all.insert(place, consumer);
        self.activate();
    }

    /// Removes the consumers that match. Returns whether there were any.
    pub(super) fn remove(&mut self, matches: impl Fn(&Consumer<S>) -> bool) -> bool {
        let before = self.all.len();
        self.all.retain(|consumer| !matches(consumer));
        if self
            .active
            .is_some_and(|active| self.place(active).is_none())
        {
            self.deactivate();
        }
        self.all.len() < before
    }

    /// Ends all consumers, and tells their clients.
    pub(super) fn cancel_all(&mut self) {
        self.all.drain(..).for_each(|consumer| consumer.to.cancel());
        self.deactivate();
    }

    fn deactivate(&mut self) {
        (self.active, self.is_giving_way) = (None, false);
    }

    /// Chooses the single active consumer, if the queue has one.
    pub(super) fn activate(&mut self) {
        if !self.is_single_active {
            return;
        }
        let waiting = self
            .all
            .iter()
            .filter(|it| Some(it.holder.number) != self.active && it.load.overdue == 0);
        let next = match self.turns {
            Turns::Classic => waiting.min_by_key(|it| Reverse(it.priority)),
            Turns::Quorum { .. } => {
                waiting.max_by_key(|it| (it.priority, it.prefetch, Reverse(it.holder.number)))
            }
        };
        let Some(next) = next else { return };
        match self
            .active
            .and_then(|active| self.place(active))
            .map(|place| &self.all[place])
        {
            Some(active) if self.turns == Turns::Classic || active.priority >= next.priority => {}
            Some(active) if active.load.held > 0 => self.is_giving_way = true,
            Some(_) | None => (self.active, self.is_giving_way) = (Some(next.holder.number), false),
        }
    }

    /// The place of the consumer that gets the next message.
    pub(super) fn next(&mut self) -> Option<usize> {
        let (is_single_active, active) = (
            self.is_single_active,
            self.active.filter(|_| !self.is_giving_way),
        );
        self.all.iter_mut().position(|consumer| {
            if is_single_active && active != Some(consumer.holder.number) {
                return false;
            }
            consumer.load.is_full |= consumer.load.held >= consumer.prefetch;
            consumer.has_room()
        })
    }

    pub(super) fn at(&mut self, place: usize) -> &mut Consumer<S> {
        &mut self.all[place]
    }

    /// Notes a delivery that the client has to settle.
    pub(super) fn holds(&mut self, place: usize) {
        let consumer = &mut self.all[place];
        consumer.load.held += 1;
        consumer.load.is_full =
            self.turns != Turns::Classic && consumer.load.held >= consumer.prefetch;
    }

    /// Ends the turn of a consumer that got a message.
    pub(super) fn served(&mut self, place: usize) {
        if !self.is_single_active {
            self.send_to_back(place);
        }
    }

    /// Notes that the connection had no room for a delivery.
    pub(super) fn stuck(&mut self, place: usize) {
        self.all[place].load.is_stuck = true;
    }

    /// Notes that the connection has room for the consumer.
    pub(super) fn room(&mut self, to: &S) {
        let is_freed = |it: &mut Consumer<S>| it.to == *to && std::mem::take(&mut it.load.is_stuck);
        let Some(place) = self.all.iter_mut().position(is_freed) else {
            return;
        };

        // Consumers of that connection with a higher priority may wait for the same room.
        let priority = self.all[place].priority;
        let connection = self.all[place].holder.origin.connection;
        for other in self
            .all
            .iter_mut()
            .take_while(|other| other.priority > priority)
        {
            other.load.is_stuck &= other.holder.origin.connection != connection;
        }
        self.send_to_back(place);
    }

    /// Notes that a delivery has ended. Its consumer may be gone. A stuck one goes on waiting, until
    /// its connection says whose turn it is.
    pub(super) fn released(&mut self, number: u64) {
        let Some(place) = self.place(number) else {
            return;
        };
        let load = &mut self.all[place].load;
        load.held = load.held.saturating_sub(1);
        let was_full = std::mem::take(&mut load.is_full);
        let has_ended = self.is_giving_way || load.overdue > 0;
        if self.active == Some(number) && has_ended && load.held == 0 {
            self.deactivate();
        }
        if was_full {
            self.send_to_back(place);
        }
    }

    /// Notes that the queue takes a delivery back. Returns the consumer, unless it is gone.
    pub(super) fn timed_out(&mut self, number: u64) -> Option<S> {
        let place = self.place(number)?;
        self.all[place].load.overdue += 1;
        Some(self.all[place].to.clone())
    }

    /// Notes that the client has settled a delivery that the queue took back.
    pub(super) fn settled_late(&mut self, number: u64) {
        if let Some(place) = self.place(number) {
            let load = &mut self.all[place].load;
            load.overdue = load.overdue.saturating_sub(1);
        }
    }

    /// Where this consumer of a stream reads, if it has not ended.
    pub(super) fn cursor(&self, number: u64) -> Option<&Cursor> {
        self.place(number).map(|place| &self.all[place].cursor)
    }

    /// Lets the consumer of a stream read again from this offset.
    pub(super) fn rewind(&mut self, number: u64, offset: u64) {
        if let Some(place) = self.place(number) {
            let cursor = &mut self.all[place].cursor;
            cursor.offset = cursor.offset.min(offset);
        }
    }

    /// Puts a consumer behind the others of its priority.
    fn send_to_back(&mut self, place: usize) {
        let priority = self.all[place].priority;
        let end = self.all.partition_point(|other| other.priority >= priority);
        self.all[place..end].rotate_left(1);
    }

    fn place(&self, number: u64) -> Option<usize> {
        self.all.iter().position(|it| it.holder.number == number)
    }
}
