//! Lets a unit test do what another thread could do between two steps of this one.
//!
//! A *point* is a moment just before a lock is taken or just after its release, at which the thread
//! holds no lock.

use std::cell::{Cell, RefCell};
use std::panic::Location;

thread_local! {
    static CURRENT: RefCell<Interruption> = const { RefCell::new(Interruption::NONE) };
    static LOCKS_HELD: Cell<usize> = const { Cell::new(0) };
}

/// An action that runs at one point.
pub(crate) struct Interruption {
    points_to_pass: usize,
    action: Option<Box<dyn FnOnce()>>,
}

impl Interruption {
    const NONE: Self = Interruption {
        points_to_pass: 0,
        action: None,
    };

    pub(crate) fn at(point: usize, action: impl FnOnce() + 'static) -> Self {
        Interruption {
            points_to_pass: point,
            action: Some(Box::new(action)),
        }
    }

    /// Runs `code`, and counts its points. A further call goes on counting.
    pub(crate) fn during<T>(&mut self, code: impl FnOnce() -> T) -> T {
        CURRENT.with_borrow_mut(|current| std::mem::swap(current, self));
        let result = code();
        CURRENT.with_borrow_mut(|current| std::mem::swap(current, self));
        result
    }

    pub(crate) fn has_happened(&self) -> bool {
        self.action.is_none()
    }

    fn pass_point(&mut self) -> Option<Box<dyn FnOnce()>> {
        match self.points_to_pass.checked_sub(1) {
            Some(rest) => {
                self.points_to_pass = rest;
                None
            }
            None => self.action.take(),
        }
    }
}

pub(super) fn before_lock(_: &Location<'_>) {
    reach_point();
    LOCKS_HELD.set(LOCKS_HELD.get().saturating_add(1));
}

pub(super) fn after_unlock(_: &Location<'_>) {
    LOCKS_HELD.set(LOCKS_HELD.get().saturating_sub(1));
    reach_point();
}

fn reach_point() {
    // The destructor of another thread-local value can take a lock after `CURRENT` has gone.
    if LOCKS_HELD.get() == 0
        && let Ok(Some(action)) = CURRENT.try_with(|current| current.borrow_mut().pass_point())
    {
        action();
    }
}
