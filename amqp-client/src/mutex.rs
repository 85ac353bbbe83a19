//! The locks of this crate.
//!
//! A race between threads needs one of them to stop at the wrong moment, which is rare. Such a
//! moment is just before a lock or just after its release, so two kinds of build stop there:
//!
//! | build | a thread | to |
//! |---|---|---|
//! | `--cfg amqp_pauses` | sleeps at the locks that a seed chooses | find new races |
//! | the unit tests | lets a test act at the lock that the test chooses | repeat a known race |
//!
//! Every other build has the plain locks.
//!
//! If a decision needs two values that no one lock covers, it reads last the one that would make
//! the other outdated. A flush of `Client`, for example, first collects the connections, and then
//! asks whether the client has closed.

#[cfg(test)]
pub(crate) mod interruption;
#[cfg(all(amqp_pauses, not(test)))]
mod pauses;
#[cfg(any(amqp_pauses, test))]
mod stopping;

#[cfg(not(any(amqp_pauses, test)))]
pub(crate) use self::plain::*;
#[cfg(any(amqp_pauses, test))]
pub(crate) use self::stopping::*;

#[cfg(not(any(amqp_pauses, test)))]
mod plain {
    pub(crate) use parking_lot::{Mutex, MutexGuard};

    pub(crate) type Guard<G> = G;

    /// Takes another crate's lock, such as that of a `watch` channel.
    #[inline(always)]
    pub(crate) fn guard<G>(lock: impl FnOnce() -> G) -> Guard<G> {
        lock()
    }

    /// Runs `act`, which takes and releases another crate's lock.
    #[inline(always)]
    pub(crate) fn with_own_lock<T>(act: impl FnOnce() -> T) -> T {
        act()
    }
}
