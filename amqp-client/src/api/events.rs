//! The stream of a connection's events.

use std::future::poll_fn;

use crate::driver::{Event, Watcher};

/// A subscription to the events of a connection. It yields only the events that occur after it was created.
pub struct Events {
    /// The source of the events. `None` once no more events can arrive.
    watcher: Option<Watcher>,
}

impl Events {
    pub(super) fn new(watcher: Option<Watcher>) -> Self {
        Events { watcher }
    }

    /// Waits for the next event. Returns `None` once the connection has ended and all events have been read.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future does not lose an event.
    pub async fn next(&mut self) -> Option<Event> {
        let watcher = self.watcher.as_ref()?;
        let event = poll_fn(|cx| watcher.poll(cx)).await;
        if let Event::Closed(_) = event {
            self.watcher = None;
        }
        Some(event)
    }
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}
