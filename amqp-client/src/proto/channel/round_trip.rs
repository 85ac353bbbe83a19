//! The round trip that shows that no basic.return follows an ack or a commit-ok, or that the broker
//! has read all earlier frames of the channel.
//!
//! The method is channel.flow with the value that the channel already has. The specification requires a reply, and it
//! needs no permission. A second confirm.select is not harmless: GarageMQ starts another task for each.

use amqp_codec::{Method, MethodId, ReplyCode, ShortStr, channel};

use super::life::Life;
use super::{Channel, Mode, Shared};
use crate::error::{UsageError, Violation};
use crate::proto::ids::RequestId;
use crate::proto::publishes::PublishData;
use crate::proto::rpc::Rpc;
use crate::proto::sent::Refusable;

impl<P: PublishData> Channel<P> {
    fn unchanged_flow(&self) -> channel::Flow {
        channel::Flow {
            active: self.wants_deliveries,
            ..Default::default()
        }
    }

    /// Whether the channel may have sent something that the broker has not answered.
    pub(in crate::proto) fn may_need_flush(&self) -> bool {
        !matches!(self.life, Life::Reserved | Life::Free)
            && (self.sent.refusable != Refusable::Publishes
                || self.sent.has_plain_publish
                || self.has_unsettled())
    }

    pub(in crate::proto) fn has_request(&self) -> bool {
        self.rpcs.has(|_| true)
    }

    /// Answers `request` when the broker has read the channel's earlier frames. A channel that is
    /// closing can send no more, but its close-ok proves the same.
    pub(in crate::proto) fn flush(&mut self, request: RequestId, shared: &mut Shared<P>) {
        if self.is_open() {
            self.call(request, &self.unchanged_flow(), shared);
        } else {
            let code: ReplyCode = ReplyCode::REPLY_SUCCESS;
            self.close(Some(request), false, code, ShortStr::EMPTY, shared);
        }
    }

    /// Whether the channel has sent something that no reply has covered, and no commit will.
    pub(in crate::proto) fn may_lose_frames(&self) -> bool {
        self.sent.has_unread() && self.may_need_flush() && !matches!(self.mode, Mode::Tx(_))
    }

    /// Makes the next flush fail if the channel [may lose frames](Self::may_lose_frames).
    pub(in crate::proto) fn note_loss(&mut self, reason: UsageError, shared: &mut Shared<P>) {
        if self.may_lose_frames() {
            shared.discard.get_or_insert(reason);
        }
        self.sent.forget_unread();
    }

    /// Starts a round trip if acked publishes need one.
    pub(super) fn start_round_trip(&mut self, shared: &mut Shared<P>) {
        if let Mode::Confirm(publishes) = &mut self.mode
            && publishes.start_round_trip()
        {
            let rpc = Rpc {
                is_round_trip: true,
                ..self.rpc(None, &self.unchanged_flow())
            };
            self.queue(rpc, shared);
        }
    }

    /// Starts a round trip after commit-ok if a return may follow, and returns whether it did. The commit stays the
    /// awaited method, so its deadline and its errors still apply.
    pub(super) fn start_round_trip_after_commit(&mut self, shared: &mut Shared<P>) -> bool {
        let is_needed: bool = !shared.broker.returns_before_ack
            && matches!(&self.mode, Mode::Tx(transaction) if transaction.may_get_returns())
            && self.rpcs.start_round_trip_of_commit();
        if is_needed {
            self.write_method(&self.unchanged_flow(), shared);
        }
        is_needed
    }

    pub(super) fn recv_flow_ok(
        &mut self,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let is_committed = |rpc: &Rpc| rpc.method == MethodId::TX_COMMIT && rpc.is_round_trip;
        if self.rpcs.awaited().is_some_and(is_committed) {
            return self.finish_commit(shared);
        }
        let rpc: Rpc = self.take_answered_rpc(method.id())?;
        if rpc.is_round_trip
            && let Mode::Confirm(publishes) = &mut self.mode
        {
            let now = shared.now;
            publishes.end_round_trip(now, &mut shared.report(self.id));
        }
        self.reply_as_is(&rpc, method, shared);
        Ok(())
    }
}
