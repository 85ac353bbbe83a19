//! A *list* is a run of messages of a batch or a commit. They share a caller, a deadline, a span
//! and one place in their lane.
//!
//! An [`Entry`] has room for the history of all attempts, which few messages need. So one entry
//! serves message after message, and each that it has sent leaves only a [`Lent`] behind.

use std::sync::Arc;
use std::vec;

use tokio::time::Instant;
use tracing::Span;

use super::entry::Entry;
use super::message_state::{MessageState, OwnedDestination};
use super::options::Options;
use super::publish::Publish;
use super::reply::{Entrusted, Mailbox};
use crate::client::publish::state::PublishState;
use crate::message::{IdOrigin, Publication};

/// A longer batch has several lists. Adding to it then never moves the earlier messages, and the
/// task looks at the clock, at the outcomes and at tokio's budget between two lists.
pub(super) const MAX_LEN: usize = 128;

/// What the messages of a list have in common.
pub(super) struct Common {
    pub(super) client: Arc<PublishState>,
    pub(super) options: Arc<Options>,
    pub(super) began: Instant,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) span: Span,
}

/// The messages that the task has not taken yet. Their numbers are consecutive.
pub(super) struct List {
    pub(super) common: Arc<Common>,
    /// The number of the first message.
    pub(super) number: u64,
    pub(super) messages: vec::IntoIter<(Publication, IdOrigin)>,
}

/// What a round keeps of a message in flight.
pub(super) enum Kept {
    Entry(Entry),
    Lent(Lent),
}

/// A message of a list during its first attempt. The channel gives it back unless it is acked.
pub(super) struct Lent {
    pub(super) common: Arc<Common>,
    pub(super) number: u64,
    destination: OwnedDestination,
}

impl Common {
    pub(super) fn until(&self) -> Instant {
        self.began + self.options.deadline
    }

    fn entry(&self, number: u64, message: MessageState, origin: IdOrigin) -> Entry {
        let client = &self.client;
        let options = &self.options;
        let publish = Publish::new(client, options, number, message, origin, self.began);
        Entry {
            publish: Entrusted::new(publish, self.mailbox.clone()),
            span: self.span.clone(),
        }
    }
}

impl List {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.len() == 0
    }

    /// Makes `entry`, which has just been sent for the first time, that of the next message.
    /// Returns what to keep of the sent one, or `None` if there is no next message.
    #[inline]
    pub(super) fn advance(&mut self, entry: &mut Entry) -> Option<Kept> {
        let publish: &mut Publish = &mut entry.publish;
        if !publish.message.is_lent() {
            return Some(Kept::Entry(std::mem::replace(entry, self.next()?)));
        }
        let (publication, origin) = self.messages.next()?;
        let number = publish.number;
        let destination = publish.reuse(self.number, publication, origin);
        self.number += 1;
        Some(Kept::Lent(Lent {
            common: self.common.clone(),
            number,
            destination,
        }))
    }
}

impl Iterator for List {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let (publication, origin) = self.messages.next()?;
        let entry = self
            .common
            .entry(self.number, MessageState::Owned(publication), origin);
        self.number += 1;
        Some(entry)
    }
}

/// An entry replies when it is dropped, so the caller does not wait for ever if the runtime ends.
impl Drop for List {
    fn drop(&mut self) {
        self.for_each(drop);
    }
}

impl Kept {
    /// Whether the channel has the message itself, as it does only during a first attempt.
    #[inline]
    pub(super) fn is_lent(&self) -> bool {
        match self {
            Kept::Entry(entry) => entry.publish.message.is_lent(),
            Kept::Lent(_) => true,
        }
    }

    /// Whether this is the [`Lent`] with this number.
    #[inline]
    pub(super) fn is_lent_as(&self, number: u64) -> bool {
        matches!(self, Kept::Lent(lent) if lent.number == number)
    }

    #[inline]
    pub(super) fn client(&self) -> &PublishState {
        match self {
            Kept::Entry(entry) => &entry.publish.client,
            Kept::Lent(lent) => &lent.common.client,
        }
    }

    pub(super) fn until(&self) -> Instant {
        match self {
            Kept::Entry(entry) => entry.publish.attempts.until,
            Kept::Lent(lent) => lent.common.until(),
        }
    }

    pub(super) fn mailbox(&self) -> &Mailbox {
        match self {
            Kept::Entry(entry) => &entry.publish.mailbox,
            Kept::Lent(lent) => &lent.common.mailbox,
        }
    }

    #[inline]
    pub(super) fn into_entry(self) -> Entry {
        match self {
            Kept::Entry(entry) => entry,
            Kept::Lent(lent) => lent.into_entry(),
        }
    }
}

impl Lent {
    /// Returns the entry as it was when it had sent the message.
    fn into_entry(self) -> Entry {
        let message = MessageState::Lent(self.destination);
        self.common.entry(self.number, message, IdOrigin::Ignored)
    }
}
