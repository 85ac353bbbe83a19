//! Work that has to wait until the connection's state is unlocked.

use std::task::{Poll, Waker};

use bytes::Bytes;
use tracing::Level;
use tracing::level_filters::LevelFilter;

use super::event::{Event, log};

/// The number of actions for which it pays to take the lock once more.
const MANY: usize = 16;

/// Collects wakers, message bodies and log events while the state of a connection is locked. Using or dropping any of
/// them can run application code, which may call into the connection and deadlock. [`run`](Self::run) handles the
/// collected items after the state is unlocked.
#[derive(Default)]
pub(super) struct Later {
    actions: Vec<Action>,
    pub(super) bodies: Vec<Bytes>,
}

enum Action {
    Wake(Waker),
    /// Drops a waker that is no longer needed.
    Drop(Waker),
    Log(Level, Box<Event>),
}

impl Later {
    /// Returns whether there are no wakers or log events. Ignores `bodies`.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.actions.is_empty()
    }

    pub(super) fn wake(&mut self, wakers: impl IntoIterator<Item = Waker>) {
        self.actions.extend(wakers.into_iter().map(Action::Wake));
    }

    pub(super) fn drop(&mut self, wakers: impl IntoIterator<Item = Waker>) {
        self.actions.extend(wakers.into_iter().map(Action::Drop));
    }

    /// Takes the first action, if there are many and it is a wake.
    pub(super) fn take_first_of_many(&mut self) -> Option<Waker> {
        match self.actions.as_mut_slice() {
            [Action::Wake(first), rest @ ..] if rest.len() >= MANY => {
                Some(std::mem::replace(first, Waker::noop().clone()))
            }
            _ => None,
        }
    }

    /// Queues an event for logging.
    pub(super) fn log(&mut self, level: Level, event: &Event) {
        // The filter knows only subscribers, not a logger behind tracing's feature `log`. So it is
        // asked only for the returns that the program reads, which may be one for each message.
        let is_routine: bool = level == Level::DEBUG && matches!(event, Event::Returned { .. });
        if !is_routine || level <= LevelFilter::current() {
            self.actions
                .push(Action::Log(level, Box::new(event.clone())));
        }
    }

    /// Wakes, drops or logs the collected items, and keeps the allocations for reuse. The caller must not hold a lock.
    pub(super) fn run(&mut self) {
        for action in self.actions.drain(..) {
            match action {
                Action::Wake(waker) => waker.wake(),
                Action::Drop(waker) => drop(waker),
                Action::Log(level, event) => log(level, &event),
            }
        }
        self.bodies.clear();
    }
}

/// The waker of a future that polls the state.
///
/// Cloning a waker runs executor code, so a waker must not be cloned while the state is locked. [`poll`] first polls
/// the state with a borrowed waker. If the state has to store the waker, `poll` clones the waker outside the lock, and
/// polls the state again.
pub(crate) struct Wakeup<'a> {
    waker: &'a Waker,
    clone: Option<Waker>,
    needs_clone: bool,
}

impl Wakeup<'_> {
    /// Stores the waker in `place`, and passes the previous waker to [`Later`] to be dropped. If the waker is not
    /// cloned yet, only sets `needs_clone`. [`poll`] then clones the waker and polls the state again.
    #[inline]
    pub(super) fn store(&mut self, place: &mut Option<Waker>, later: &mut Later) {
        if place
            .as_ref()
            .is_some_and(|kept| kept.will_wake(self.waker))
        {
            return;
        }
        match self.clone.take() {
            Some(clone) => later.drop(place.replace(clone)),
            None => self.needs_clone = true,
        }
    }
}

/// Calls `poll_state`. If that call needs to store the waker, clones the waker and calls `poll_state` again.
#[inline]
pub(super) fn poll<R>(
    waker: &Waker,
    mut poll_state: impl FnMut(&mut Wakeup<'_>) -> Poll<R>,
) -> Poll<R> {
    let mut wakeup = Wakeup {
        waker,
        clone: None,
        needs_clone: false,
    };
    let polled = poll_state(&mut wakeup);
    if polled.is_ready() || !wakeup.needs_clone {
        return polled;
    }
    wakeup.clone = Some(waker.clone());
    poll_state(&mut wakeup)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The feature `log` itself stays off, because cargo would turn it on for all other tests too.
    #[test]
    fn events_reach_tracing_without_a_subscriber() {
        assert_eq!(LevelFilter::current(), LevelFilter::OFF);
        for level in [Level::WARN, Level::INFO, Level::DEBUG] {
            let mut later = Later::default();
            later.log(level, &Event::Unblocked);
            assert!(!later.is_empty(), "{level}");
        }
    }
}
