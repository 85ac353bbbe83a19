//! What went into the queue of a race and what came out, to tell which results can be right.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use amqp_codec::{Method, frame};

use super::Outcome;
use crate::ensure;
use crate::wire::event::Event;

/// What each of these failures expects.
pub(super) const POSSIBLE: &str = "a possible result";

#[derive(Default)]
pub(super) struct Stock {
    /// The checks of edition 8 forbid nothing.
    pub(super) is_strict: bool,
    /// How many deliveries may come back to the queue, and be handed out again.
    pub(super) returning: u32,
    /// A stream keeps its messages, so each consumer may get a copy of each.
    pub(super) is_stream: bool,
    consumers: Cell<u32>,
    /// The bodies are the numbers below this one.
    published: Cell<u32>,
    /// How many messages were handed out or purged.
    taken: Cell<u32>,
    /// How often each message was handed out.
    handed_out: RefCell<BTreeMap<u32, u32>>,
}

impl Stock {
    pub(super) fn next_body(&self) -> String {
        self.published.replace(self.published.get() + 1).to_string()
    }

    pub(super) fn add_consumer(&self) {
        self.consumers.set(self.consumers.get().saturating_add(1));
    }

    fn copies_allowed(&self) -> u32 {
        match self.is_stream {
            true => self.consumers.get(),
            false => 1,
        }
    }

    pub(super) fn forbid(&self, has_happened: bool, what: &str) -> Outcome {
        ensure(!(self.is_strict && has_happened), POSSIBLE, what)
    }

    pub(super) fn hand_out(&self, body: &[u8]) -> Outcome {
        let number = String::from_utf8_lossy(body).parse().unwrap_or(u32::MAX);
        self.forbid(number >= self.published.get(), "an invented message")?;

        let mut handed_out = self.handed_out.borrow_mut();
        let copies = handed_out.entry(number).or_default();
        *copies = copies.saturating_add(1);
        // A reader holds the first messages.
        let is_extra = *copies > self.copies_allowed() && number >= self.returning;
        self.forbid(is_extra, "a message twice")?;
        self.take(1)
    }

    fn take(&self, count: u32) -> Outcome {
        self.taken.set(self.taken.get().saturating_add(count));
        let most = (self.published.get() + self.returning).saturating_mul(self.copies_allowed());
        self.forbid(self.taken.get() > most, "more messages than there were")
    }

    pub(super) fn read(&self, event: &Event) -> Outcome {
        match (event, event.method()) {
            (Event::Frame(body), _) if body.kind == frame::BODY => self.hand_out(&body.payload),
            (_, Some(Method::QueuePurgeOk(ok))) => self.take(ok.message_count),
            // A queue may count its messages before it stops handing them out.
            (_, Some(Method::QueueDeleteOk(ok))) => {
                self.forbid(ok.message_count > self.published.get(), "too many deleted")
            }
            _ => Ok(()),
        }
    }
}
