//! Sends the events of a client to the application, and none after [`ClientEvent::Closed`].

use std::sync::Arc;

use tokio::sync::broadcast;

use crate::client::event::ClientEvent;
use crate::mutex::Mutex;

/// The number of events that are kept for a slow receiver.
const CAPACITY: usize = 256;

#[derive(Clone)]
pub(super) struct Events {
    sender: broadcast::Sender<ClientEvent>,
    state: Arc<Mutex<State>>,
}

/// Sending runs the application's wakers, so it happens outside of the lock. If other threads are
/// sending when the client closes, the last of them sends `Closed`.
#[derive(Default)]
struct State {
    sending: usize,
    is_closed: bool,
}

impl Events {
    pub(super) fn new() -> Self {
        Events {
            sender: broadcast::Sender::new(CAPACITY),
            state: Arc::default(),
        }
    }

    /// Keeps the receivers.
    pub(super) fn for_new_client(self) -> Self {
        Events {
            sender: self.sender,
            state: Arc::default(),
        }
    }

    pub(super) fn subscribe(&self) -> broadcast::Receiver<ClientEvent> {
        self.sender.subscribe()
    }

    pub(super) fn send(&self, event: ClientEvent) {
        // A consumer can end after its client, and no loss may go unreported.
        if matches!(event, ClientEvent::MessagesLost { .. }) {
            return self.broadcast(event);
        }

        // Thousands can come at once, and must not push out the others.
        if matches!(event, ClientEvent::MessageParked { .. }) && self.sender.len() >= CAPACITY / 2 {
            return;
        }

        let is_close = matches!(event, ClientEvent::Closed);
        if !self.state.lock().begin(is_close) {
            return;
        }
        if !is_close {
            self.broadcast(event);
        }
        if self.state.lock().end() {
            self.broadcast(ClientEvent::Closed);
        }
    }

    fn broadcast(&self, event: ClientEvent) {
        // Sending fails only if nobody has subscribed to the events.
        let _ = self.sender.send(event);
    }
}

impl State {
    /// Returns `false` if the event comes too late.
    fn begin(&mut self, is_close: bool) -> bool {
        if self.is_closed {
            return false;
        }
        self.sending += 1;
        self.is_closed = is_close;
        true
    }

    /// Returns whether `Closed` is due.
    fn end(&mut self) -> bool {
        self.sending -= 1;
        self.is_closed && self.sending == 0
    }
}
