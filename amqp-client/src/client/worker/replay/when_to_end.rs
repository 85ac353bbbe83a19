//! Decides how many messages a replay takes. Pure.
//!
//! A replay has to see each message that was there when it began, and has to end even if more keep
//! coming. In a queue without priorities, it therefore takes as many as there were. But a message
//! with a priority may be a newcomer that has overtaken older ones, so it does not count, and the
//! replay then ends when it finds the queue empty.

/// With twice the length of the queue, the most messages that do not count.
const NEWCOMERS_MAX: u64 = 1000;

#[derive(Debug, Default)]
pub(super) struct Quota {
    /// How many messages the queue had at first.
    length: Option<u64>,
    /// How many of the messages so far may have overtaken others.
    overtakers: u64,
    has_seen_priority: bool,
    was_empty: bool,
}

impl Quota {
    /// Only the first length counts.
    pub(super) fn note_length(&mut self, length: u64) {
        self.length.get_or_insert(length);
    }

    pub(super) fn note_empty_queue(&mut self) {
        self.was_empty = true;
    }

    pub(super) fn note_message(&mut self, priority: Option<u8>) {
        // A quorum queue ranks a message without a priority above those with a low one.
        let may_overtake = priority.map_or(self.has_seen_priority, |priority| priority > 0);
        self.overtakers += u64::from(may_overtake);
        self.has_seen_priority |= priority.is_some();
    }

    /// How many messages the replay takes after `done` others.
    pub(super) fn left(&self, done: u64) -> u64 {
        let Some(length) = self.length else {
            return u64::from(!self.was_empty);
        };
        let extension = match self.was_empty {
            true => 0,
            false => self.overtakers.min(self.extension_max()),
        };
        (length + extension).saturating_sub(done)
    }

    /// Whether newcomers have kept the replay from the end of the queue.
    pub(super) fn is_overrun(&self) -> bool {
        !self.was_empty && self.overtakers > self.extension_max()
    }

    fn extension_max(&self) -> u64 {
        2 * self.length.unwrap_or(0) + NEWCOMERS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many messages a replay takes from a queue of 10 that never gets empty.
    fn take(priorities: impl Fn(u64) -> Option<u8>) -> (u64, bool) {
        let mut quota = Quota::default();
        quota.note_length(10);
        let mut done = 0;
        while quota.left(done) > 0 {
            quota.note_message(priorities(done));
            done += 1;
        }
        (done, quota.is_overrun())
    }

    #[test]
    fn only_a_message_that_cannot_have_overtaken_counts() {
        assert_eq!(take(|_| None), (10, false));
        assert_eq!(take(|_| Some(0)), (10, false));
        assert_eq!(take(|n| Some(if n < 3 { 9 } else { 0 })), (13, false));
        assert_eq!(take(|n| (n != 4).then_some(0)), (11, false));
        assert_eq!(take(|_| Some(9)), (10 + 20 + 1000, true));
    }
}
