//! Handles input, and passes frames on to their channels.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::link::{InputError, InputFrame};
use amqp_codec::{Method, MethodId, connection};
use bytes::Bytes;

use super::output::Writing;
use super::{Connection, State, index};
use crate::error::{CloseCause, Closed, HandshakeError, UsageError, Violation};
use crate::proto::channel::life::{Life, Past, may_be_late};
use crate::proto::event::{Event, Reply};
use crate::proto::handshake::Handshake;
use crate::proto::input::Input;
use crate::proto::login::Authenticator;
use crate::proto::methods::{plain_replies, sent_by_clients, sent_by_servers};
use crate::proto::publishes::PublishData;

impl<P: PublishData> Connection<P> {
    /// Handles all input that was received up to `now`. Any new byte resets the heartbeat timeout, even in a partial
    /// frame. It does no harm to call this without new bytes.
    pub fn handle_input(
        &mut self,
        now: Instant,
        input: &mut Input,
        authenticator: &mut Authenticator,
    ) {
        while self.handle_some_input(now, input, usize::MAX) {
            if let Some(challenge) = self.take_challenge() {
                self.log_in(authenticator.answer(&challenge));
            }
        }
    }

    /// For a tuned driver: like [`handle_input`](Self::handle_input), but
    /// handles at most `frames` frames, so that a caller that holds a
    /// lock can release it between calls. The method, header and body frames of a small delivery may count as one frame
    /// toward this limit if all three have arrived.
    ///
    /// Returns whether more frames may be waiting. Before the next call, the caller must answer any pending
    /// authentication [challenge](Self::take_challenge).
    pub fn handle_some_input(&mut self, now: Instant, input: &mut Input, frames: usize) -> bool {
        let input = &mut input.0;
        // A call without new bytes, as after a read that timed out, is no sign of life.
        if std::mem::replace(&mut self.received, input.received()) != self.received {
            self.heartbeat.received(now);
        }
        self.shared.now = now;
        let frames = match self.state {
            // Handles one frame at a time, because the caller must answer a challenge before the next frame.
            State::Handshake { .. } => frames.min(1),
            State::Open | State::Draining { .. } | State::Closing { .. } | State::Closed(_) => {
                frames
            }
        };
        let result = input.decode(frames, |frame, source| {
            self.handle_frame(now, frame, source)
        });
        input.set_limits(self.shared.bounds.decoding);
        self.check_handshake(now, input.received());
        let more = result.unwrap_or_else(|error| {
            self.handle_input_error(now, error);
            false
        });
        self.close_if_drained(now);
        more
    }

    /// Fails the handshake if the server has sent more than `handshake_bytes` before the connection is open.
    fn check_handshake(&mut self, now: Instant, received: u64) {
        let max = self.shared.bounds.limits.handshake_bytes;
        if let State::Handshake { .. } = &self.state
            && received > u64::from(max)
        {
            self.fail(now, Violation::HandshakeTooLong { max });
        }
    }

    /// Handles input that is not valid AMQP.
    fn handle_input_error(&mut self, now: Instant, error: InputError) {
        match (&self.state, error) {
            (State::Handshake { .. }, InputError::Protocol(header)) => {
                self.fail_handshake(HandshakeError::Protocol(header));
            }
            (State::Handshake { .. }, InputError::Tls) => {
                self.fail_handshake(HandshakeError::TlsExpected);
            }
            (
                State::Handshake {
                    step: Handshake::Start,
                    ..
                },
                InputError::Decode(error),
            ) if matches!(error.kind, amqp_codec::DecodeErrorKind::UnknownFrameType(_)) => {
                self.fail_handshake(HandshakeError::NotAmqp(error));
            }
            (_, InputError::Decode(error)) => {
                self.fail(now, error.into());
                self.end_without_close_ok();
            }
            // The other errors cannot occur after the handshake, because only the first bytes of a connection are
            // checked for a protocol header and for TLS.
            (_, _) => {}
        }
    }

    /// Ends the connection without waiting for close-ok, because no frame can be decoded after malformed input. The
    /// client's connection.close stays in the outgoing buffer, so `poll_transmit` still returns it.
    fn end_without_close_ok(&mut self) {
        if let State::Closing { closed, .. } = &self.state {
            let closed = closed.clone();
            self.shared.events.push_back(Event::Closed(closed.clone()));
            self.state = State::Closed(closed);
        }
    }

    /// Ends the connection because the peer ended the stream or the transport failed. `written` is the total number of
    /// bytes that the transport accepted, which [`bytes_written`](Self::bytes_written) returns. It
    /// tells which publishes cannot have reached the broker. With `u64::MAX`, every batch counts as
    /// written.
    pub fn handle_transport_end(&mut self, written: u64, cause: CloseCause) {
        self.writing = Writing::GivenUp;
        let is_clean =
            cause == CloseCause::EndOfStream && written >= self.shared.outgoing.handed_out();
        let closed = match &self.state {
            // The server may end the stream instead of sending close-ok, so a clean end of stream completes the
            // client's close. If the client was closing because of an error, that error stays the close reason even
            // after a reset. Any other reset is a transport failure, because the server may not have read the last
            // frames.
            State::Closing {
                closed, sent: true, ..
            } if is_clean || closed.cause.is_some() => closed.clone(),
            State::Handshake { .. }
            | State::Open
            | State::Draining { .. }
            | State::Closing { .. }
            | State::Closed(_) => Arc::new(Closed::by_transport(cause)),
        };
        self.terminate_after(written, closed);
    }

    fn handle_frame(&mut self, now: Instant, input: InputFrame<'_>, source: Option<&Bytes>) {
        if let InputFrame::Heartbeat = input {
            return;
        }
        match &self.state {
            State::Closed(_) => {}
            State::Handshake { .. } => self.handle_handshake(now, input),
            State::Open | State::Draining { .. } | State::Closing { .. } => {
                let result = match input {
                    InputFrame::Method { channel: 0, method } => self.recv_method(method),
                    input => self.recv_channel_frame(input.channel(), input, source),
                };
                if let Err(violation) = result {
                    self.fail(now, violation);
                }
            }
        }
    }

    /// Handles a method that arrives on channel 0 after the handshake.
    fn recv_method(&mut self, method: &Method<'_>) -> Result<(), Violation> {
        match method {
            Method::ConnectionClose(close) => self.recv_close(close),
            Method::ConnectionCloseOk(_) => return self.recv_close_ok(),
            Method::ConnectionBlocked(blocked) => {
                let reason = blocked.reason.clone().into_owned();
                self.blocked = Some(reason.clone());
                self.shared.events.push_back(Event::Blocked(reason));
            }
            Method::ConnectionUnblocked(_) => {
                self.blocked = None;
                self.shared.events.push_back(Event::Unblocked);
            }
            // A close after a violation has already failed the request.
            Method::ConnectionUpdateSecretOk(_)
                if matches!(self.state, State::Closing { .. }) && self.rpcs.awaited().is_none() => {
            }
            Method::ConnectionUpdateSecretOk(ok) => {
                let rpc = self.rpcs.recv_reply(method.id());
                let rpc = rpc.ok_or_else(|| unexpected(method.id()))?;
                if let Some(request) = rpc.request {
                    let reply = Reply::Method((*ok).into());
                    self.shared
                        .events
                        .push_back(Event::Reply(request, Ok(reply)));
                }
                self.send_next_rpc();
            }
            // A server must not send these methods on channel 0 after the handshake.
            Method::ConnectionStart(_)
            | Method::ConnectionStartOk(_)
            | Method::ConnectionSecure(_)
            | Method::ConnectionSecureOk(_)
            | Method::ConnectionTune(_)
            | Method::ConnectionTuneOk(_)
            | Method::ConnectionOpen(_)
            | Method::ConnectionOpenOk(_)
            | Method::ConnectionUpdateSecret(_)
            | sent_by_clients!()
            | sent_by_servers!() => return Err(unexpected(method.id())),
        }
        Ok(())
    }

    pub(super) fn recv_close(&mut self, close: &connection::Close<'_>) {
        let closed = match &self.state {
            // Both sides closed at the same time. Report the client's close as the reason, and do not wait for the
            // server's close-ok, which may never come.
            State::Closing {
                closed, sent: true, ..
            } => {
                // A server that has begun to close ignores what it has not read by then.
                let reason = UsageError::ConnectionClosed(Arc::new(closed_by_server(close)));
                for channel in self.channels.iter_mut().flatten() {
                    channel.note_loss(reason.clone(), &mut self.shared);
                }
                closed.clone()
            }
            State::Handshake { .. }
            | State::Open
            | State::Draining { .. }
            | State::Closing { sent: false, .. }
            | State::Closed(_) => Arc::new(closed_by_server(close)),
        };
        let header_sent = self.shared.outgoing.handed_out() > 0;
        self.terminate(closed);
        // Sends close-ok only if the protocol header has been sent, because no frame may precede that header.
        if header_sent {
            self.send(&connection::CloseOk {});
        }
    }

    fn recv_close_ok(&mut self) -> Result<(), Violation> {
        match &self.state {
            State::Closing {
                closed, sent: true, ..
            } => {
                let closed = closed.clone();
                self.terminate(closed);
                Ok(())
            }
            State::Handshake { .. }
            | State::Open
            | State::Draining { .. }
            | State::Closing { sent: false, .. }
            | State::Closed(_) => Err(unexpected(MethodId::CONNECTION_CLOSE_OK)),
        }
    }

    fn recv_channel_frame(
        &mut self,
        number: u16,
        input: InputFrame<'_>,
        source: Option<&Bytes>,
    ) -> Result<(), Violation> {
        let slot = self.channels.get_mut(index(number));
        let was_open = slot.is_some();
        let Some(channel) = slot.and_then(Option::as_deref_mut) else {
            // A closing connection ignores the frame, because the peer may have sent it before it received the client's
            // connection.close.
            let closing = matches!(self.state, State::Closing { .. });
            return if closing || (was_open && may_be_late(input)) {
                Ok(())
            } else {
                Err(Violation::ChannelNotOpen(number))
            };
        };
        let handled: Result<(), Violation> = match input {
            InputFrame::Ack { tag, multiple, .. } if channel.is_open() => {
                channel.recv_ack(tag, multiple, &mut self.shared)
            }
            input => channel.recv_frame(input, source, &mut self.shared),
        };
        match handled {
            Ok(()) if channel.life == Life::Free => {
                self.free_channel(number);
                Ok(())
            }
            Ok(()) => {
                channel.close_if_settled(&mut self.shared);
                if channel.awaits_returns() {
                    // One round trip then serves all the acks of this input.
                    channel.list_for_next_write(&mut self.shared);
                    self.set_timer(number);
                }
                Ok(())
            }
            // A "soft error" (the specification's term) closes only the channel.
            Err(violation) if violation.code().is_soft() => {
                channel.close_for_violation(violation, &mut self.shared);
                Ok(())
            }
            Err(violation) => Err(violation),
        }
    }

    pub(super) fn free_channel(&mut self, number: u16) {
        if let Some(mut channel) = self.channels.get_mut(index(number)).and_then(Option::take) {
            self.shared
                .outgoing
                .drop_backlog(number, &mut channel.backlog);
            if let Some(at) = channel.timer {
                self.timers.remove(&(at, number));
            }
            self.free.push_back((number, channel.past.max(Past::Used)));
            self.keep_outcomes(*channel);
        }
    }
}

pub(super) fn unexpected(method: MethodId) -> Violation {
    Violation::UnexpectedMethod { method, channel: 0 }
}

fn closed_by_server(close: &connection::Close<'_>) -> Closed {
    let method = MethodId {
        class: close.class_id,
        method: close.method_id,
    };
    Closed::by_server(close.reply_code, &close.reply_text, method)
}
