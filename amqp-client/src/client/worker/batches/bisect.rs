//! Halves a batch that fails, to find its bad messages.
//!
//! After the stop, a call may fail because the application is shutting down, and not because of a
//! message. A message that then fails alone is *doubtful*. Its failure counts only if the next call
//! succeeds.

use std::collections::VecDeque;

use super::entry::Entry;
use crate::client::consume::control::Control;
use crate::client::worker::handlers::error::Failed;

pub(super) struct Search {
    doubtful: Option<Doubtful>,
    /// The parts that have not been tried. A dropped worker requeues them in this order.
    parts: VecDeque<Vec<Entry>>,
}

struct Doubtful {
    entry: Entry,
    failed: Failed,
}

impl Search {
    pub(super) fn new(batch: Vec<Entry>) -> Self {
        Search {
            doubtful: None,
            parts: VecDeque::from([batch]),
        }
    }

    /// The part can be empty, and can have messages that are settled by now.
    pub(super) fn next_part(&mut self) -> Option<Vec<Entry>> {
        self.parts.pop_front()
    }

    pub(super) fn has_parts(&self) -> bool {
        !self.parts.is_empty()
    }

    /// The failure of the doubtful message, if there is one.
    pub(super) fn doubt(&self) -> Option<&Failed> {
        self.doubtful.as_ref().map(|doubtful| &doubtful.failed)
    }

    pub(super) fn succeed(&mut self, part: Vec<Entry>) {
        if let Some(Doubtful { entry, failed }) = self.doubtful.take() {
            entry.end(Err(failed));
        }
        part.into_iter().for_each(|entry| entry.end(Ok(())));
    }

    /// Counts the failure of a message alone, and halves any other part.
    pub(super) fn fail(&mut self, part: Vec<Entry>, failed: Failed) {
        match <[Entry; 1]>::try_from(part) {
            Ok([entry]) => entry.end(Err(failed)),
            Err(part) => self.halve(part),
        }
    }

    /// Like [`fail`](Self::fail), but a message alone becomes doubtful. There must be no other.
    pub(super) fn fail_after_stop(&mut self, part: Vec<Entry>, failed: Failed) {
        match <[Entry; 1]>::try_from(part) {
            Ok([entry]) => self.doubtful = Some(Doubtful { entry, failed }),
            Err(part) => self.halve(part),
        }
    }

    fn halve(&mut self, mut part: Vec<Entry>) {
        drop_settled(&mut part);
        let later = part.split_off(part.len() / 2);
        self.parts.push_front(later);
        self.parts.push_front(part);
    }

    /// Leaves `part` and all other messages to the next worker, in their order.
    pub(super) fn give_up(&mut self, part: Vec<Entry>, failed: &Failed) {
        let doubtful = self.doubtful.take().map(|doubtful| doubtful.entry);
        let later = self.parts.drain(..).flatten();
        let mut rest = doubtful.into_iter().chain(part).chain(later).collect();
        drop_settled(&mut rest);
        rest.into_iter().for_each(|entry| entry.give_up(failed));
    }
}

/// Drops the messages that the handler has settled, or that the broker has taken back.
pub(super) fn drop_settled(part: &mut Vec<Entry>) {
    for entry in part.extract_if(.., |entry| !entry.delivery.is_outstanding()) {
        // After a consumer timeout, the broker may still wait for a settlement.
        Control::of(&entry.delivery).give_up();
    }
}
