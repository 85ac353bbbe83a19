//! The deadlines of a channel's publishes, of its requests, of its held acks, and of its close.

use std::time::Instant;

use amqp_codec::MethodId;

use super::{Channel, Mode, Shared};
use crate::proto::after;
use crate::proto::ids::RequestId;
use crate::proto::publishes::PublishData;
use crate::proto::rpc::Abandoned;

impl<P: PublishData> Channel<P> {
    /// Makes the connection call [`start_deadlines`](Self::start_deadlines) when it next learns the time.
    pub(super) fn ask_for_deadlines(&mut self, shared: &mut Shared<P>) {
        if !std::mem::replace(&mut self.needs_deadlines, true) {
            shared.needs_deadlines.push(self.id.number);
        }
    }

    #[inline]
    pub(in crate::proto) fn start_deadlines(&mut self, now: Instant, shared: &Shared<P>) {
        self.needs_deadlines = false;
        if let Mode::Confirm(publishes) = &mut self.mode {
            publishes.start_confirm_timeouts(now);
        }
        self.rpcs
            .start_deadlines(|| after(now, shared.deadlines.rpc));
        for (_, deadline) in &mut self.close_requests {
            deadline.start(after(now, shared.deadlines.close));
        }
        self.start_close_timeout(now, shared);
        self.acks.start_deadline(now);
    }

    /// The time at which [`expire`](Self::expire) has to be called.
    #[inline]
    pub(in crate::proto) fn next_deadline(&self) -> Option<Instant> {
        let own: Option<Instant> = self.close_by.or_else(|| match &self.mode {
            Mode::Confirm(publishes) => publishes.next_deadline(),
            Mode::Plain | Mode::Selecting(_) | Mode::Tx(_) => None,
        });
        let close: Option<Instant> = self.close_requests.first().and_then(|(_, it)| it.at());
        let others = earlier(self.rpcs.next_deadline(), self.acks.deadline());
        earlier(earlier(own, close), others)
    }

    #[cfg(feature = "tokio")]
    pub(in crate::proto) fn awaits_an_answer(&self) -> bool {
        self.has_unsettled() || self.rpcs.awaited().is_some() || !self.close_requests.is_empty()
    }

    /// Handles the deadlines up to `now`.
    pub(in crate::proto) fn expire(&mut self, now: Instant, shared: &mut Shared<P>) {
        if self.acks.deadline().is_some_and(|due| due <= now) {
            let early = self.acks.take_early();
            self.send_acks(shared);
            self.acks = early;
        }
        // An undo can close the channel, so all overdue requests get their own error first.
        let overdue: Vec<(RequestId, Abandoned)> =
            std::iter::from_fn(|| self.rpcs.expire_one(now)).collect();
        for (request, abandoned) in &overdue {
            (shared.events).timed_out(*request, abandoned.method(), shared.deadlines.rpc);
        }
        if let Mode::Confirm(publishes) = &mut self.mode {
            publishes.expire(now, &mut shared.report(self.id));
            self.close_if_settled(shared);
        }
        for (_, abandoned) in &overdue {
            self.undo(abandoned, shared);
        }
        self.close_if_overdue(now, shared);
        let requests = &mut self.close_requests;
        for (request, _) in requests.extract_if(.., |(_, it)| it.at().is_some_and(|at| at <= now)) {
            (shared.events).timed_out(request, MethodId::CHANNEL_CLOSE, shared.deadlines.close);
        }
    }
}

#[inline]
fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (only, None) | (None, only) => only,
    }
}
