//! Buffers the events of a connection until subscribers read them.

use std::collections::VecDeque;
use std::task::{Poll, Waker};

use slab::Slab;

use crate::driver::event::Event;
use crate::driver::later::{Later, Wakeup};

/// The most recent events of a connection, and the subscribers that read them. A new event drops those that all
/// subscribers have read.
pub(in crate::driver) struct Events {
    events: VecDeque<Event>,
    /// The sequence number of the first event in `events`.
    first: u64,
    capacity: usize,
    watchers: Slab<Watcher>,
}

struct Watcher {
    /// The sequence number of the next event that this subscriber will read.
    next: u64,
    waker: Option<Waker>,
}

impl Events {
    pub(in crate::driver) fn new(capacity: usize) -> Self {
        Events {
            events: VecDeque::new(),
            first: 0,
            capacity,
            watchers: Slab::new(),
        }
    }

    fn end(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    pub(in crate::driver) fn watch(&mut self) -> usize {
        let next = self.end();
        self.watchers.insert(Watcher { next, waker: None })
    }

    pub(in crate::driver) fn unwatch(&mut self, watcher: usize, later: &mut Later) {
        later.drop(self.watchers.remove(watcher).waker);
        if self.watchers.is_empty() {
            self.first = self.end();
            self.events.clear();
        }
    }

    pub(in crate::driver) fn push(&mut self, event: Event, later: &mut Later) {
        if self.watchers.is_empty() {
            return;
        }
        let needed = self.watchers.iter().map(|(_, it)| it.next).min();
        while Some(self.first) < needed || self.events.len() == self.capacity {
            self.events.pop_front();
            self.first += 1;
        }
        self.events.push_back(event);
        for (_, watcher) in &mut self.watchers {
            later.wake(watcher.waker.take());
        }
    }

    pub(in crate::driver) fn poll(
        &mut self,
        watcher: usize,
        wakeup: &mut Wakeup<'_>,
        later: &mut Later,
    ) -> Poll<Event> {
        let watcher = &mut self.watchers[watcher];
        let lost = self.first.saturating_sub(watcher.next);
        if lost > 0 {
            watcher.next = self.first;
            return Poll::Ready(Event::Lagged(lost));
        }
        let index = usize::try_from(watcher.next - self.first).unwrap_or(usize::MAX);
        match self.events.get(index) {
            Some(event) => {
                watcher.next += 1;
                Poll::Ready(event.clone())
            }
            None => {
                wakeup.store(&mut watcher.waker, later);
                Poll::Pending
            }
        }
    }
}
