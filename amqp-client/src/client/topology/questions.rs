//! Limits what one commit spends on questions for the types of its queues.

use std::time::Duration;

use rustc_hash::FxHashSet;

use super::commit_route::Unasked;

/// Each question costs two round trips and an error in the broker's log. The topology limits the
/// number of its own queues, but messages can name any number of others.
const MAX_NAMED_QUEUES: usize = 8;

/// The questions of one commit. Together they have the deadline of one call.
#[derive(Default)]
pub(in crate::client) struct Questions {
    asked: FxHashSet<Unasked>,
    named_queues: usize,
    pub(super) time_spent: Duration,
}

impl Questions {
    /// Counts a question. Returns how long it may take, or `None` if it must not be asked.
    pub(super) fn admit(&mut self, queue: &Unasked, deadline: Duration) -> Option<Duration> {
        let is_named = matches!(queue, Unasked::Named(_));
        if self.time_spent >= deadline
            || is_named && self.named_queues == MAX_NAMED_QUEUES
            || !self.asked.insert(queue.clone())
        {
            return None;
        }
        self.named_queues += usize::from(is_named);
        Some(deadline - self.time_spent)
    }
}
