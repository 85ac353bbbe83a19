//! How far the server is known to have read a channel. Only its replies show that.

use super::event::Event;

/// Counts what gets no answer of its own.
#[derive(Debug, Clone, Copy, Default)]
struct Unanswered {
    publishes: u64,
    settlements: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    /// These include channel.open and its open-ok.
    requests: u64,
    replies: u64,
    /// Until this reply, deliveries may have crossed a frame that settles them all.
    crossing_until: u64,
    /// All that was sent, the part before the last request, and the part before an answered one.
    sent: Unanswered,
    before_request: Unanswered,
    read: Unanswered,
}

impl Progress {
    pub(super) fn request(&mut self) {
        self.requests = self.requests.saturating_add(1);
        self.before_request = self.sent;
    }

    pub(super) fn reply(&mut self) {
        // RabbitMQ can send cancel-ok and consume-ok twice.
        self.replies = self.requests.min(self.replies.saturating_add(1));
        if self.replies == self.requests {
            self.read = self.before_request;
        }
    }

    pub(super) fn has_reply(&self) -> bool {
        self.replies > 0
    }

    /// The client settles all deliveries. The reply to its next request shows which those were.
    pub(super) fn settle_all(&mut self) {
        self.crossing_until = self.requests.saturating_add(1);
    }

    pub(super) fn may_cross(&self) -> bool {
        self.replies < self.crossing_until
    }

    pub(super) fn publish(&mut self) {
        self.sent.publishes = self.sent.publishes.saturating_add(1);
    }

    pub(super) fn settle(&mut self, count: usize) {
        self.sent.settlements = self.sent.settlements.saturating_add(count as u64);
    }

    /// The server closes the channel. Returns what it may have ignored, once.
    pub(super) fn doubt(&mut self, channel: u16) -> Option<Event> {
        let publishes: u64 = self.sent.publishes.saturating_sub(self.read.publishes);
        let settlements: u64 = self.sent.settlements.saturating_sub(self.read.settlements);
        (self.before_request, self.read) = (self.sent, self.sent);
        (publishes > 0 || settlements > 0).then_some(Event::InDoubt {
            channel,
            publishes,
            settlements,
        })
    }
}
