//! A publish as the [task](super::task) of its lane has it.

use tokio::time::Instant;
use tracing::Span;

use super::publish::AttemptChannel;
use super::reply::Entrusted;
use crate::api::Confirm;
use crate::driver::Unwritten;

pub(super) struct Entry {
    pub(super) publish: Entrusted,
    /// The caller's span, so that the message gets the context of that trace.
    pub(super) span: Span,
}

impl Entry {
    /// Whether the caller has given up, or its ordered publisher or batch has stopped.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.publish.mailbox.is_abandoned() || self.publish.is_stopped()
    }

    /// Sends the message in the caller's span, if that neither waits nor fails.
    #[inline(always)]
    pub(super) fn try_send(
        &mut self,
        channel: &AttemptChannel,
        unwritten: &mut Option<Unwritten>,
        now: Instant,
    ) -> Option<Confirm> {
        let _entered = self.span.enter();
        self.publish.try_send(channel, unwritten, now)
    }
}
