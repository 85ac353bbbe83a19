//! Which outcomes `wait_for_confirms` has reported, on one handle and on its whole channel.

use std::panic::UnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::counts::Counts;
use crate::mutex::Mutex;

/// Each `Counts` here is what the channel had counted at some time. A wait reports what came later.
#[derive(Debug, Default)]
pub(super) struct Reported {
    by_handle: Mutex<Counts>,
    by_any_handle: Arc<Mutex<Counts>>,
    /// Whether the handle or its original has published since its last wait.
    has_published: AtomicBool,
    /// What any handle had reported when this clone was made.
    before_clone: Counts,
}

// The public `Confirms` needs this. No panic can leave the counts half changed.
impl UnwindSafe for Reported {}

impl Reported {
    pub(super) fn by_handle(&self) -> Counts {
        *self.by_handle.lock()
    }

    /// Marks all of `counts` as reported. Returns the part that is new to this handle.
    pub(super) fn report(&self, counts: Counts) -> Counts {
        advance(&self.by_any_handle, counts);
        counts.since(&advance(&self.by_handle, counts))
    }

    /// Notes that a wait has reported all publishes of the channel.
    pub(super) fn note_all_reported(&self) {
        self.has_published.store(false, Relaxed);
    }

    /// Call this before each attempt to publish.
    #[inline]
    pub(super) fn note_publish(&self) {
        if !self.has_published.load(Relaxed) {
            self.note_first_publish();
        }
    }

    /// A clone that publishes is there for its own messages, so it skips what was reported before
    /// its time. One that only waits may do so for any handle, and skips nothing.
    #[cold]
    fn note_first_publish(&self) {
        advance(&self.by_handle, self.before_clone);
        self.has_published.store(true, Relaxed);
    }

    pub(super) fn for_clone(&self) -> Reported {
        Reported {
            by_handle: Mutex::new(self.by_handle()),
            by_any_handle: self.by_any_handle.clone(),
            has_published: AtomicBool::new(self.has_published.load(Relaxed)),
            before_clone: *self.by_any_handle.lock(),
        }
    }
}

/// Returns the old value. It stays if a concurrent wait has stored newer counts.
fn advance(reported: &Mutex<Counts>, counts: Counts) -> Counts {
    let mut reported = reported.lock();
    let old: Counts = *reported;
    *reported = std::cmp::max_by_key(old, counts, Counts::settled);
    old
}
