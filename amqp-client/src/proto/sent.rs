//! Tells whether the broker has read the frames of a channel that get no reply.
//!
//! A broker handles a channel's frames in order, so a reply proves that it has read all that came
//! before the request. [`held_back`](super::held_back) tells whether it has also applied them.

use std::mem::take;

#[derive(Debug, Default)]
pub(super) struct Sent {
    pub(super) refusable: Refusable,
    /// Whether a message was ever published outside confirm mode.
    pub(super) has_plain_publish: bool,
    /// Whether such a publish or a settlement may be unread until the awaited reply arrives.
    unread_before_request: bool,
    /// Whether one has followed the last request, so that it needs a later reply.
    unread_after_request: bool,
}

/// What the broker may object to besides the awaited request. Each includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Refusable {
    #[default]
    Publishes,
    /// A settlement, the lack of one, or an answer to a method of the broker.
    Responses,
    /// A no-wait method of the program. Its refusal can look like that of a later request.
    NoWaitMethods,
}

impl Sent {
    pub(super) fn may_be_refused(&mut self, refusable: Refusable) {
        self.refusable = self.refusable.max(refusable);
    }

    #[inline]
    pub(super) fn settlement(&mut self) {
        self.unread_after_request = true;
    }

    #[inline]
    pub(super) fn plain_publish(&mut self) {
        self.has_plain_publish = true;
        self.unread_after_request = true;
    }

    /// Records a request whose reply is the next one.
    pub(super) fn request(&mut self) {
        self.unread_before_request = take(&mut self.unread_after_request);
    }

    pub(super) fn request_answered(&mut self) {
        self.unread_before_request = false;
    }

    pub(super) fn has_unread(&self) -> bool {
        self.unread_before_request || self.unread_after_request
    }

    pub(super) fn forget_unread(&mut self) {
        self.unread_before_request = false;
        self.unread_after_request = false;
    }
}
