use std::sync::{Arc, Mutex};
use std::time::Instant;

use tokio::sync::Notify;

use super::host::{Overdue, Subscriber, VirtualHost};
use super::sync::{lock, now};

/// A virtual host that the tasks of all connections use.
#[derive(Debug)]
pub(crate) struct SharedHost<S> {
    state: Mutex<State<S>>,
    /// Wakes tests that wait for messages.
    pub(crate) changed: Notify,
    /// Wakes the task that lets messages expire.
    pub(crate) timer: Arc<Notify>,
}

#[derive(Debug)]
struct State<S> {
    host: VirtualHost<S>,
    /// When the timer task calls [`tick`](SharedHost::tick) next.
    armed: Option<Instant>,
}

impl<S: Subscriber> SharedHost<S> {
    pub(crate) fn new(host: VirtualHost<S>, timer: Arc<Notify>) -> Self {
        let armed = None;
        Self {
            state: Mutex::new(State { host, armed }),
            changed: Notify::new(),
            timer,
        }
    }

    /// Changes the virtual host. Do not lock a connection at the same time.
    pub(crate) fn with<R>(&self, act: impl FnOnce(&mut VirtualHost<S>, Instant) -> R) -> R {
        let mut state = lock(&self.state);
        let now = now();
        let result = act(&mut state.host, now);
        // Any change can open a route for a dead letter that waits.
        state.host.send_dead_letters(now);
        let deadline = state.host.deadline();
        if deadline.is_some_and(|deadline| state.armed.is_none_or(|armed| deadline < armed)) {
            state.armed = deadline;
            self.timer.notify_one();
        }
        drop(state);
        self.changed.notify_waiters();
        result
    }

    /// Reads the virtual host.
    pub(crate) fn look<R>(&self, look: impl FnOnce(&VirtualHost<S>) -> R) -> R {
        look(&lock(&self.state).host)
    }

    /// Lets messages, queues and deliveries expire. Returns when to call it again.
    pub(crate) fn tick(&self, overdue: &mut Vec<Overdue<S>>) -> Option<Instant> {
        let mut state = lock(&self.state);
        overdue.extend(state.host.advance(now()));
        state.armed = state.host.deadline();
        let armed = state.armed;
        drop(state);
        self.changed.notify_waiters();
        armed
    }
}
