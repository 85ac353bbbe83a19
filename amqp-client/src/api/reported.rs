//! Which outcomes `wait_for_confirms` has reported, on one handle and on its whole channel.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::counts::Counts;

/// Each `Counts` here is what the channel had counted at some time. A wait reports what came later.
#[derive(Debug, Default)]
pub(super) struct Reported {
    by_handle: Mutex<Counts>,
    by_any_handle: Arc<Mutex<Counts>>,
    /// Where the next clone begins if the handle has published since the last one was made. A wait
    /// of another handle must not hide those publishes from it.
    before_publish: Mutex<Option<Counts>>,
    /// Whether `before_publish` is set, so that a publish need not take its lock.
    has_published: AtomicBool,
}

impl Reported {
    pub(super) fn by_handle(&self) -> Counts {
        *self.by_handle.lock()
    }

    /// Marks all of `counts` as reported. Returns the part that is new to this handle.
    pub(super) fn report(&self, counts: Counts) -> Counts {
        advance(&self.by_any_handle, counts);
        counts.since(&advance(&self.by_handle, counts))
    }

    #[inline]
    pub(super) fn note_publish(&self) {
        if !self.has_published.load(Ordering::Relaxed) {
            self.note_first_publish();
        }
    }

    #[cold]
    fn note_first_publish(&self) {
        let mut before_publish = self.before_publish.lock();
        before_publish.get_or_insert(*self.by_any_handle.lock());
        self.has_published.store(true, Ordering::Relaxed);
    }

    /// Returns the state of a new clone, which takes over the publishes of this handle.
    pub(super) fn for_clone(&self) -> Reported {
        let mut before_publish = self.before_publish.lock();
        self.has_published.store(false, Ordering::Relaxed);
        let inherited: Option<Counts> = before_publish.take();
        let start: Counts = inherited.unwrap_or_else(|| *self.by_any_handle.lock());
        Reported {
            by_handle: Mutex::new(later(start, self.by_handle())),
            by_any_handle: self.by_any_handle.clone(),
            before_publish: Mutex::new(inherited),
            has_published: AtomicBool::new(inherited.is_some()),
        }
    }
}

/// Returns the old value. It stays if a concurrent wait has stored newer counts.
fn advance(reported: &Mutex<Counts>, counts: Counts) -> Counts {
    let mut reported = reported.lock();
    let old: Counts = *reported;
    *reported = later(old, counts);
    old
}

fn later(first: Counts, second: Counts) -> Counts {
    std::cmp::max_by_key(first, second, Counts::settled)
}
