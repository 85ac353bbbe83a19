//! Locks that can stop their thread before they are taken, and after they are released.

use std::ops::{Deref, DerefMut};
use std::panic::Location;

#[cfg(test)]
use super::interruption::{after_unlock, before_lock};
#[cfg(not(test))]
use super::pauses::{after_unlock, before_lock};

#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(parking_lot::Mutex<T>);

pub(crate) type MutexGuard<'a, T> = Guard<parking_lot::MutexGuard<'a, T>>;

pub(crate) struct Guard<G> {
    inner: G,
    /// Comes last, so that the lock is released first.
    _section: Section,
}

/// Lasts from before a lock is taken until after its release.
struct Section(&'static Location<'static>);

#[track_caller]
pub(crate) fn guard<G>(lock: impl FnOnce() -> G) -> Guard<G> {
    let section = Section::enter();
    Guard {
        inner: lock(),
        _section: section,
    }
}

#[track_caller]
pub(crate) fn with_own_lock<T>(act: impl FnOnce() -> T) -> T {
    let _section = Section::enter();
    act()
}

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Mutex(parking_lot::Mutex::new(value))
    }

    #[track_caller]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        guard(|| self.0.lock())
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

impl<T> MutexGuard<'_, T> {
    pub(crate) fn unlocked(guard: &mut Self, act: impl FnOnce()) {
        parking_lot::MutexGuard::unlocked(&mut guard.inner, act);
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.inner
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.inner
    }
}

impl Section {
    #[track_caller]
    fn enter() -> Self {
        let site = Location::caller();
        before_lock(site);
        Section(site)
    }
}

impl Drop for Section {
    fn drop(&mut self) {
        after_unlock(self.0);
    }
}
