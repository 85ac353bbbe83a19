//! Closes a channel, and fails its pending requests and publishes.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::{Method, MethodId, ReplyCode, ShortStr, channel};

use super::{Channel, Mode, Shared, State, encode};
use crate::error::{CloseCause, Closed, RequestError, Violation};
use crate::outcome::UnknownReason;
use crate::proto::after;
use crate::proto::event::{Event, Reply};
use crate::proto::ids::RequestId;
use crate::proto::publishes::PublishData;
use crate::proto::rpc::Deadline;
use crate::proto::settlements::Wait;

impl<P: PublishData> Channel<P> {
    /// Closes the channel. Unless `at_once` is set, defers the close until every publish has an outcome. The reason is
    /// that the broker sends no acks after channel.close, even for messages that have reached their queues.
    /// After that, the close waits for the channel's own acks to take effect.
    pub(in crate::proto) fn close(
        &mut self,
        request: Option<RequestId>,
        at_once: bool,
        code: ReplyCode,
        text: ShortStr<'static>,
        shared: &mut Shared<P>,
    ) {
        if let Some(request) = request {
            self.close_requests.push((request, Deadline::NotStarted));
            self.ask_for_deadlines(shared);
        }
        match self.state {
            State::Open if at_once => self.start_close(code, text, shared),
            State::Opening | State::Open => {
                self.close_when_settled = Some((code, text));
                self.close_if_settled(shared);
            }
            State::Closing { .. } => {}
        }
    }

    #[inline]
    pub(in crate::proto) fn close_if_settled(&mut self, shared: &mut Shared<P>) {
        if self.close_when_settled.is_some() {
            self.close_if_settled_cold(shared);
        }
    }

    #[cold]
    fn close_if_settled_cold(&mut self, shared: &mut Shared<P>) {
        if !self.is_ready_to_close() {
            return;
        }
        if self.wait_before_close(shared).is_none() {
            self.send_deferred_close(shared);
        } else {
            self.ask_for_deadlines(shared);
        }
    }

    /// Whether a close is deferred, and no longer waits for open-ok or for publishes.
    fn is_ready_to_close(&self) -> bool {
        self.close_when_settled.is_some()
            && matches!(self.state, State::Open)
            && !self.has_unsettled()
    }

    /// Returns what a graceful close of the channel or its connection still has to wait for.
    pub(in crate::proto) fn wait_before_close(&self, shared: &Shared<P>) -> Option<Wait> {
        let needs_care = shared.broker.holds_back_settlements && matches!(self.state, State::Open);
        if self.has_unsettled() || (needs_care && self.rpcs.has_cancel()) {
            return Some(Wait::Reply);
        }
        (needs_care && self.settlements.may_be_held_back()).then_some(Wait::Pause)
    }

    /// Starts or shortens the time for which a deferred close waits for settlements.
    #[inline]
    pub(super) fn start_close_timeout(&mut self, now: Instant, shared: &Shared<P>) {
        if self.is_ready_to_close()
            && let Some(wait) = self.wait_before_close(shared)
        {
            let at = after(now, wait.limit(shared.deadlines.close));
            self.close_by = Some(self.close_by.unwrap_or(at).min(at));
        }
    }

    pub(super) fn close_if_overdue(&mut self, now: Instant, shared: &mut Shared<P>) {
        if self.close_by.take_if(|at| *at <= now).is_some() && self.is_ready_to_close() {
            self.send_deferred_close(shared);
        }
    }

    fn send_deferred_close(&mut self, shared: &mut Shared<P>) {
        if let Some((code, text)) = self.close_when_settled.take() {
            self.start_close(code, text, shared);
        }
    }

    /// Sends channel.close, and fails all pending requests and publishes.
    pub(super) fn start_close(
        &mut self,
        code: ReplyCode,
        text: ShortStr<'static>,
        shared: &mut Shared<P>,
    ) {
        self.close_with(Arc::new(Closed::by_client(code, text)), shared);
    }

    /// Closes the channel because the server violated the protocol on this channel.
    pub(in crate::proto) fn close_for_violation(
        &mut self,
        violation: Violation,
        shared: &mut Shared<P>,
    ) {
        self.close_with(Arc::new(Closed::by_violation(violation)), shared);
    }

    /// Closes the channel because of a client-side error.
    pub(in crate::proto) fn close_because(
        &mut self,
        code: ReplyCode,
        cause: CloseCause,
        shared: &mut Shared<P>,
    ) {
        if let State::Opening | State::Open = self.state {
            self.close_with(Arc::new(Closed::by_library(code, cause)), shared);
        }
    }

    fn close_with(&mut self, closed: Arc<Closed>, shared: &mut Shared<P>) {
        self.send_acks(shared);
        let number = self.id.number;
        let close = channel::Close {
            reply_code: closed.code,
            reply_text: closed.text.as_borrowed(),
            ..Default::default()
        };
        // Sends the close even while a commit is unanswered, which RabbitMQ allows. Frames that were buffered to be
        // sent after the commit-ok are dropped.
        shared
            .outgoing
            .frames(&mut self.backlog, |buf| encode(number, &close, buf));
        self.state = State::Closing {
            closed: closed.clone(),
            close_ok_sent: false,
        };
        self.end(&closed, shared);
    }

    /// Ends the channel after the server has closed it. The application's pending close requests succeed.
    pub(super) fn closed_by_server(&mut self, closed: &Arc<Closed>, shared: &mut Shared<P>) {
        self.reply_to_close(shared);
        self.end(closed, shared);
    }

    pub(super) fn reply_to_close(&mut self, shared: &mut Shared<P>) {
        for (request, _) in self.close_requests.drain(..) {
            let ok = Reply::Method(Method::from(channel::CloseOk {}));
            shared.events.push_back(Event::Reply(request, Ok(ok)));
        }
    }

    /// Ends the channel. Fails all pending requests except close requests.
    fn end(&mut self, closed: &Arc<Closed>, shared: &mut Shared<P>) {
        self.incoming.reset();
        self.release_assembly(shared);
        if let Mode::Confirm(publishes) = &mut self.mode {
            let alone = publishes.in_flight() == 1;
            let unknown_reason = |_| UnknownReason::ChannelClosed(closed.clone());
            publishes.end(closed, alone, unknown_reason, &mut shared.report(self.id));
        }
        for (request, method) in self.rpcs.fail_all() {
            let error = RequestError::ChannelClosed {
                method,
                closed: closed.clone(),
            };
            shared.events.push_back(Event::Reply(request, Err(error)));
        }
        self.report_end(closed.clone(), shared);
    }

    /// Ends the channel because the connection ended.
    ///
    /// `written` is the number of bytes of the outgoing stream that may have reached the broker. `alone` is true if
    /// exactly one publish was in flight on the whole connection. If the broker blames a publish for the close, that
    /// single publish must be the cause.
    pub(in crate::proto) fn connection_closed(
        &mut self,
        connection: &Arc<Closed>,
        written: u64,
        alone: bool,
        shared: &mut Shared<P>,
    ) {
        if let Mode::Confirm(publishes) = &mut self.mode {
            let unknown_reason = |start| UnknownReason::ConnectionClosed {
                closed: connection.clone(),
                written: start < written,
            };
            publishes.end(
                connection,
                alone,
                unknown_reason,
                &mut shared.report(self.id),
            );
        }
        let closes = self.close_requests.drain(..);
        let closes = closes.map(|(request, _)| (request, MethodId::CHANNEL_CLOSE));
        for (request, method) in self.rpcs.fail_all().chain(closes) {
            let error = RequestError::ConnectionClosed {
                method,
                closed: connection.clone(),
            };
            shared.events.push_back(Event::Reply(request, Err(error)));
        }
        match self.state {
            State::Opening | State::Open => {
                self.report_end(Arc::new(Closed::with_connection(connection)), shared);
            }
            // `Event::ChannelClosed` was already emitted when channel.close was sent.
            State::Closing { .. } => {}
        }
        shared
            .outgoing
            .drop_backlog(self.id.number, &mut self.backlog);
    }

    fn report_end(&mut self, closed: Arc<Closed>, shared: &mut Shared<P>) {
        let events = &mut shared.events;
        if let Mode::Tx(transaction) = &mut self.mode {
            let returned = transaction.end().returned.into_iter();
            events.extend(returned.map(|returned| Event::Returned(self.id, Box::new(returned))));
        }
        events.push_back(Event::ChannelClosed(self.id, closed, self.mode.counts()));
    }
}
