//! Handles the incoming frames of one channel.
//!
//! While a commit or rollback is unanswered, the channel buffers its outgoing frames instead of sending them. These
//! buffered frames are called *held* frames.

use std::sync::Arc;

use amqp_codec::link::InputFrame;
use amqp_codec::{Method, MethodFields, MethodId, ReplyCode, ShortStr, basic, channel, frame};
use bytes::Bytes;

use super::{Channel, Mode, Next, Select, Shared, State, encode};
use crate::error::{Closed, Violation};
use crate::proto::event::{Event, Reply};
use crate::proto::ids::ConsumerId;
use crate::proto::methods::{connection_methods, plain_replies, sent_by_clients};
use crate::proto::publishes::{PublishData, Publishes, Verdict};
use crate::proto::rpc::{Deadline, Rpc};
use crate::proto::transaction::{Ended, Transaction};

impl<P: PublishData> Channel<P> {
    pub(in crate::proto) fn recv_frame(
        &mut self,
        input: InputFrame<'_>,
        source: Option<&Bytes>,
        shared: &mut Shared<P>,
    ) -> Result<Next, Violation> {
        match (&self.state, input) {
            (State::Closing { .. }, InputFrame::Method { method, .. }) => {
                self.recv_method_while_closing(method, shared)
            }
            (State::Opening | State::Open, InputFrame::Method { method, .. }) => {
                self.recv_method(method, shared)
            }
            (
                State::Opening | State::Open,
                InputFrame::Header {
                    payload, offset, ..
                },
            ) => self.recv_header(payload, offset, shared),
            (State::Opening | State::Open, InputFrame::Body { payload, .. }) => {
                self.recv_body(payload, source, shared)
            }
            (
                State::Opening | State::Open,
                InputFrame::Content {
                    method: Method::BasicDeliver(deliver),
                    content,
                    ..
                },
            ) => self.recv_whole_delivery(deliver, content, shared),
            (State::Opening | State::Open, InputFrame::Content { method, .. }) => {
                Err(self.unexpected(method.id()))
            }
            (_, InputFrame::Ack { tag, multiple, .. }) => self.recv_ack(tag, multiple, shared),
            (
                State::Closing { .. },
                InputFrame::Content { .. } | InputFrame::Header { .. } | InputFrame::Body { .. },
            )
            | (State::Opening | State::Open | State::Closing { .. }, InputFrame::Heartbeat) => {
                Ok(Next::Stays)
            }
        }
    }

    pub(in crate::proto) fn recv_ack(
        &mut self,
        tag: u64,
        multiple: bool,
        shared: &mut Shared<P>,
    ) -> Result<Next, Violation> {
        if let State::Closing { .. } = self.state {
            return Ok(Next::Stays);
        }
        self.incoming.expect_method()?;
        self.recv_confirm(tag, multiple, Verdict::Ack, shared)?;
        Ok(Next::Stays)
    }

    /// Handles a method that arrives after the client has sent channel.close. The specification requires the client to
    /// ignore every method except close and close-ok.
    fn recv_method_while_closing(
        &mut self,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<Next, Violation> {
        if let Method::ChannelClose(_) = method {
            self.recv_simultaneous_close(shared);
        } else if let Method::ChannelCloseOk(_) = method {
            // If the channel still has unsent frames in `backlog`, the client's channel.close has not been sent yet, so
            // this close-ok cannot be the reply.
            if !self.backlog.is_empty() {
                return Err(self.unexpected(method.id()));
            }
            self.reply_to_close(shared);
            return Ok(Next::Free);
        }
        Ok(Next::Stays)
    }

    /// Handles a channel.close from the server while the client is also closing the channel. Sends close-ok only once,
    /// because RabbitMQ may repeat its close but treats a second close-ok as an error.
    fn recv_simultaneous_close(&mut self, shared: &mut Shared<P>) {
        if let State::Closing {
            close_ok_sent: sent @ false,
            ..
        } = &mut self.state
        {
            *sent = true;
            self.send(&channel::CloseOk {}, shared);
        }
    }

    fn recv_method(
        &mut self,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<Next, Violation> {
        self.incoming.expect_method()?;
        match method {
            Method::BasicAck(ack) => {
                self.recv_confirm(ack.delivery_tag, ack.multiple, Verdict::Ack, shared)?;
            }
            // RabbitMQ sometimes sets `requeue`, which has no meaning in a confirm.
            Method::BasicNack(basic::Nack {
                delivery_tag,
                multiple,
                ..
            }) => self.recv_confirm(*delivery_tag, *multiple, Verdict::Nack, shared)?,
            Method::BasicReturn(returned) => self.recv_return_method(returned)?,
            Method::BasicDeliver(deliver) => self.recv_deliver(deliver)?,
            Method::BasicGetOk(ok) => self.recv_get_ok(ok)?,
            Method::BasicCancel(cancel) => self.recv_cancel(cancel, shared)?,
            Method::ChannelFlow(flow) => self.recv_flow(flow, shared)?,
            Method::ChannelClose(close) => {
                self.recv_close(close, shared);
                return Ok(Next::Free);
            }
            Method::ChannelOpenOk(_) => self.recv_open_ok(method, shared)?,
            Method::ConfirmSelectOk(_) | Method::TxSelectOk(_) => {
                self.recv_select_ok(method, shared)?;
            }
            Method::TxCommitOk(_) if self.start_round_trip_after_commit(shared) => {}
            Method::TxCommitOk(_) => self.finish_commit(shared)?,
            Method::ChannelFlowOk(_) => self.recv_flow_ok(method, shared)?,
            Method::TxRollbackOk(_) => self.recv_rollback_ok(method, shared)?,
            Method::BasicConsumeOk(ok) => self.recv_consume_ok(ok, method, shared)?,
            Method::BasicCancelOk(ok) => self.recv_cancel_ok(ok, method, shared)?,
            Method::BasicRecoverOk(_) => self.recv_recover_ok(method, shared)?,
            Method::BasicGetEmpty(_) => self.recv_get_empty(method, shared)?,
            Method::BasicQosOk(_) if self.rpcs.recv_prefetch_ok() => {}
            plain_replies!() => self.recv_plain_reply(method, shared)?,
            // The server must not send a client-only method, a channel 0 method, or an unrequested close-ok.
            sent_by_clients!() | connection_methods!() | Method::ChannelCloseOk(_) => {
                return Err(self.unexpected(method.id()));
            }
        }
        Ok(Next::Stays)
    }

    pub(super) fn unexpected(&self, method: MethodId) -> Violation {
        Violation::UnexpectedMethod {
            method,
            channel: self.id.number,
        }
    }

    // ----- confirms -----

    #[inline]
    fn recv_confirm(
        &mut self,
        tag: u64,
        multiple: bool,
        verdict: Verdict,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let Mode::Confirm(publishes) = &mut self.mode else {
            return Err(Violation::UnknownConfirm { tag, last: 0 });
        };
        let now = shared.now;
        publishes.recv_confirm(tag, multiple, verdict, now, &mut shared.report(self.id))?;
        self.close_if_settled(shared);
        Ok(())
    }

    // ----- replies -----

    /// Removes and returns the pending RPC that `reply` answers.
    pub(super) fn take_answered_rpc(&mut self, reply: &Method<'_>) -> Result<Rpc, Violation> {
        let rpc = self.rpcs.recv_reply(reply.id());
        rpc.ok_or_else(|| self.unexpected(reply.id()))
    }

    /// Passes a reply to its request, and sends the next queued method.
    fn reply(&mut self, rpc: &Rpc, reply: Reply, shared: &mut Shared<P>) {
        if let Some(request) = rpc.request {
            shared.events.push_back(Event::Reply(request, Ok(reply)));
        }
        self.send_next_rpc(shared);
    }

    pub(super) fn reply_as_is(&mut self, rpc: &Rpc, method: &Method<'_>, shared: &mut Shared<P>) {
        self.reply(rpc, Reply::Method(method.clone().into_owned()), shared);
    }

    fn recv_plain_reply(
        &mut self,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let rpc = self.take_answered_rpc(method)?;
        self.reply_as_is(&rpc, method, shared);
        Ok(())
    }

    fn recv_open_ok(
        &mut self,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let rpc = self.take_answered_rpc(method)?;
        self.state = State::Open;
        if rpc.request.is_none() {
            self.start_close(ReplyCode::REPLY_SUCCESS, ShortStr::default(), shared);
        } else {
            self.reply(&rpc, Reply::Channel(self.id), shared);
            self.close_if_settled(shared);
        }
        Ok(())
    }

    fn recv_select_ok(
        &mut self,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let rpc = self.take_answered_rpc(method)?;
        if let Mode::Selecting(select) = &mut self.mode {
            self.mode = match std::mem::take(select) {
                Select::Confirm(options) => {
                    Mode::Confirm(Box::new(Publishes::new(options, shared.broker)))
                }
                Select::Tx => Mode::Tx(Transaction::default()),
            };
        }
        self.reply_as_is(&rpc, method, shared);
        Ok(())
    }

    pub(super) fn finish_commit(&mut self, shared: &mut Shared<P>) -> Result<(), Violation> {
        let rpc = self.take_answered_rpc(&amqp_codec::tx::CommitOk {}.into())?;
        let Ended { returned, held, .. } = self.end_transaction();
        self.send_held(&held, shared);
        self.reply(&rpc, Reply::Committed(returned), shared);
        Ok(())
    }

    fn recv_rollback_ok(
        &mut self,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let rpc = self.take_answered_rpc(method)?;
        let Ended {
            returned,
            settled,
            requeued,
            held,
            held_through,
        } = self.end_transaction();
        for delivery in settled {
            match &mut self.mode {
                // The rollback has made this delivery unsettled. However, `send_held` below sends an ack or nack with
                // `multiple`, which settles the delivery again as part of the next transaction.
                Mode::Tx(next) if Some(delivery) <= held_through => next.settled(delivery, true),
                Mode::Tx(_) | Mode::Plain | Mode::Selecting(_) | Mode::Confirm(_) => {
                    self.consumers.restore(delivery)
                }
            }
        }
        // The client had requeued these deliveries because the program dropped them. The rollback has undone the
        // requeues, so the client repeats them. The requeues must precede the held frames. Otherwise a held ack with
        // `multiple` would ack these deliveries.
        for delivery in requeued {
            self.requeue(delivery, shared);
        }
        self.send_held(&held, shared);
        self.reply(&rpc, Reply::RolledBack(returned), shared);
        Ok(())
    }

    fn end_transaction(&mut self) -> Ended {
        let Mode::Tx(transaction) = &mut self.mode else {
            return Ended::default();
        };
        transaction.end()
    }

    fn send_held(&mut self, held: &[u8], shared: &mut Shared<P>) {
        shared
            .outgoing
            .frames(&mut self.backlog, |buf| buf.extend_from_slice(held));
        self.hold_for_next_commit_or_rollback();
    }

    fn recv_consume_ok(
        &mut self,
        ok: &basic::ConsumeOk<'_>,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let tag = ok.consumer_tag.clone().into_owned();
        // A tag may be reused if a cancel is already queued for the consumer that had the tag.
        let is_taken = self.consumers.has(tag.as_bytes()) && !self.rpcs.cancels(&tag);
        if is_taken || self.is_wrong_tag(&tag) {
            return Err(self.unexpected(method.id()));
        }
        let rpc = self.take_answered_rpc(method)?;
        let id = rpc.request.map(ConsumerId);
        self.consumers.start(tag.clone(), id, rpc.no_ack);
        if id.is_none() {
            let cancel = self.cancel_rpc(None, tag);
            self.rpcs.push_first(cancel);
        }
        self.reply_as_is(&rpc, method, shared);
        Ok(())
    }

    /// Whether the consumer tag in a reply differs from the tag that the pending request named.
    fn is_wrong_tag(&self, tag: &ShortStr<'_>) -> bool {
        let requested_tag = self.rpcs.awaited().map(|rpc| &rpc.consumer_tag);
        requested_tag.is_some_and(|requested_tag| !requested_tag.is_empty() && requested_tag != tag)
    }

    fn recv_cancel_ok(
        &mut self,
        ok: &basic::CancelOk<'_>,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        if self.is_wrong_tag(&ok.consumer_tag) {
            return Err(self.unexpected(method.id()));
        }
        let rpc = self.take_answered_rpc(method)?;
        let ended: Option<ConsumerId> = self.consumers.end(ok.consumer_tag.as_bytes());
        if let (Some(consumer), Deadline::Missed) = (ended, rpc.deadline) {
            shared.events.push_back(Event::LateCancelOk(consumer));
        }
        self.reply_as_is(&rpc, method, shared);
        self.close_if_settled(shared);
        Ok(())
    }

    fn recv_recover_ok(
        &mut self,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let rpc = self.take_answered_rpc(method)?;
        self.consumers.recovered();
        self.reply_as_is(&rpc, method, shared);
        Ok(())
    }

    fn recv_get_empty(
        &mut self,
        method: &Method<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let rpc = self.take_answered_rpc(method)?;
        self.reply(&rpc, Reply::Got(None), shared);
        Ok(())
    }

    // ----- methods that the server initiates -----

    /// Counts `answer`, a reply to the server, against the `held_reply_bytes` limit if a commit or rollback is pending.
    /// The client buffers its replies during that time. Without the limit, a server could make the buffer grow
    /// indefinitely.
    pub(super) fn charge_held_reply(
        &mut self,
        answer: &impl MethodFields,
        shared: &Shared<P>,
    ) -> Result<(), Violation> {
        let max = shared.bounds.limits.held_reply_bytes;
        let held = match &mut self.mode {
            Mode::Tx(transaction) => transaction.count_held_reply(frame::method_frame_len(answer)),
            Mode::Plain | Mode::Selecting(_) | Mode::Confirm(_) => 0,
        };
        match held > max {
            true => Err(Violation::TooManyHeldReplies { max }),
            false => Ok(()),
        }
    }

    fn recv_cancel(
        &mut self,
        cancel: &basic::Cancel<'_>,
        shared: &mut Shared<P>,
    ) -> Result<(), Violation> {
        let tag = cancel.consumer_tag.as_bytes();
        let consumer = match cancel.no_wait {
            // Keeps the consumer registered, so that `forget_consumer` below sends basic.cancel. After a consumer
            // timeout, RabbitMQ 4.3 keeps delivering to the consumer until the client also cancels it.
            true => self.consumers.id_of(tag),
            false => self.consumers.end(tag),
        };
        if let Some(consumer) = consumer {
            self.forget_consumer(consumer, shared);
            let tag = cancel.consumer_tag.clone().into_owned();
            shared
                .events
                .push_back(Event::ConsumerCancelled(self.id, consumer, tag));
        }
        if !cancel.no_wait {
            let consumer_tag = cancel.consumer_tag.as_borrowed();
            let ok = basic::CancelOk { consumer_tag };
            self.send(&ok, shared);
            self.charge_held_reply(&ok, shared)?;
        }
        Ok(())
    }

    fn recv_flow(&mut self, flow: &channel::Flow, shared: &mut Shared<P>) -> Result<(), Violation> {
        self.flow = flow.active;
        let ok = channel::FlowOk {
            active: flow.active,
            ..Default::default()
        };
        self.send(&ok, shared);
        self.charge_held_reply(&ok, shared)
    }

    fn recv_close(&mut self, close: &channel::Close<'_>, shared: &mut Shared<P>) {
        self.send_acks(shared);
        let number = self.id.number;
        shared.outgoing.drop_backlog(number, &mut self.backlog);
        shared
            .outgoing
            .write(|buf| encode(number, &channel::CloseOk {}, buf));
        let method = MethodId {
            class: close.class_id,
            method: close.method_id,
        };
        let mut closed = Closed::by_server(close.reply_code, &close.reply_text, method);
        // LavinMQ names no method if it refuses the properties or the size of a message.
        if [ReplyCode::PRECONDITION_FAILED, ReplyCode::CONTENT_TOO_LARGE].contains(&closed.code)
            && self.has_only_published
            && self.publishes_in_flight() > 0
            && self.rpcs.awaited().is_none()
        {
            closed.method.get_or_insert(MethodId::BASIC_PUBLISH);
        }
        closed.may_hide_expiry = shared.expiry.may_be_hidden_in(&closed);
        closed.may_be_imitated = self.has_sent_imitation
            || matches!(&self.mode, Mode::Confirm(it) if it.publications().any(super::imitates));
        self.closed_by_server(&Arc::new(closed), shared);
    }
}
