//! The stream of a connection's events.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use crate::driver::{Event, Patience, Watcher, Yielding};

/// A subscription to the events of a connection. It yields only the events that occur after it was created.
/// It implements [`Stream`], and does not keep the connection open.
pub struct Events {
    /// The source of the events. `None` once no more events can arrive.
    watcher: Option<Watcher>,
    yielding: Yielding,
}

impl Events {
    pub(super) fn new(watcher: Option<Watcher>) -> Self {
        let yielding: Yielding = Yielding::default();
        Events { watcher, yielding }
    }

    /// Waits for the next event. Returns `None` once the connection has ended and all events have been read.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future does not lose an event.
    pub async fn next(&mut self) -> Option<Event> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        let Some(watcher) = &self.watcher else {
            return Poll::Ready(None);
        };
        ready!(
            self.yielding
                .poll(cx, Patience::Reading, || Some(watcher.shared()))
        );
        let event: Event = ready!(watcher.poll(cx));
        if let Event::Closed(_) = event {
            self.watcher = None;
        }
        Poll::Ready(Some(event))
    }
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}
