//! The messages that wait for a caller.

use std::collections::VecDeque;

use tokio::sync::mpsc;

use super::entry::Entry;

pub(super) struct Backlog {
    /// The entries that [`all`](Self::all) has taken out of `later`.
    first: VecDeque<Entry>,
    later: mpsc::UnboundedReceiver<Entry>,
}

impl Backlog {
    pub(super) fn new(entries: mpsc::UnboundedReceiver<Entry>) -> Self {
        Backlog {
            first: VecDeque::new(),
            later: entries,
        }
    }

    /// Returns `None` when the worker has no more messages. Is cancel safe.
    pub(super) async fn next(&mut self) -> Option<Entry> {
        match self.first.pop_front() {
            Some(entry) => Some(entry),
            None => self.later.recv().await,
        }
    }

    pub(super) fn try_next(&mut self) -> Option<Entry> {
        self.first
            .pop_front()
            .or_else(|| self.later.try_recv().ok())
    }

    /// The entries that wait now, in their order.
    pub(super) fn all(&mut self) -> &mut VecDeque<Entry> {
        while let Ok(entry) = self.later.try_recv() {
            self.first.push_back(entry);
        }
        &mut self.first
    }
}
