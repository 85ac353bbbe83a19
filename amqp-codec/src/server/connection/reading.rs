//! Chooses the next frame to handle, and decides when the client has to wait.

use std::string::ToString;

use super::{Blocked, Connection, Phase, Stall, open, put};
use crate::link::{Input, InputError, InputFrame};
use crate::server::fault::Fault;
use crate::server::{Ended, Quirk};
use crate::{DecodeErrorKind, MethodId, ReplyCode, connection, frame};

impl<D> Connection<D> {
    /// Handles the next frame. False if there is none, or if it has to wait.
    pub(super) fn advance(&mut self, input: &mut Input) -> bool {
        let resumed: Option<(u16, Option<MethodId>)> = self.next_resumed();
        self.stalled = self.stall(input, resumed);
        if self.stalled.is_some() || self.phase == Phase::Ended {
            return false;
        }
        if self.phase == Phase::ProtocolHeader {
            return self.protocol_header(input);
        }
        if let Some((number, _)) = resumed
            && let Some(frame) = self.read_ahead.pop(number)
        {
            self.running(frame.as_input(number), None);
            return true;
        }
        let phase = self.phase;
        let decoded = input.decode(1, |frame, source| match phase {
            Phase::Running if self.has_request(frame.channel()) => self.read_ahead.push(frame),
            Phase::Running => self.running(frame, source),
            Phase::Closing => self.closing(frame),
            _ => self.handshake(frame),
        });
        if phase == Phase::Handshake && self.phase == Phase::ConnectionOpen {
            input.set_limits(self.config.limits(self.frame_max()));
        }
        decoded.unwrap_or_else(|error| {
            self.undecodable(error, input.failed_method());
            if !input.resume() {
                // The client's answer to connection.close could not be understood.
                self.finish();
            }
            true
        })
    }

    /// Why the next frame has to wait.
    fn stall(&mut self, input: &Input, resumed: Option<(u16, Option<MethodId>)>) -> Option<Stall> {
        if matches!(
            self.phase,
            Phase::LoginDecision | Phase::OpenDecision | Phase::CloseDecision
        ) {
            return Some(Stall::Broker);
        }
        if self.outgoing.has_too_many_replies() {
            return Some(Stall::Client);
        }
        if self.phase != Phase::Running {
            return None;
        }
        let waits: bool = match resumed {
            Some((_, method)) => self.holds_back(method),
            None => self.holds_back_input(input.next_channel()?, input),
        };
        waits.then_some(Stall::Broker)
    }

    /// Whether the next frame of the input can be neither handled nor set aside.
    fn holds_back_input(&mut self, number: u16, input: &Input) -> bool {
        if number == 0 {
            // A connection.close must not overtake the frames that were set aside.
            let waits: bool = self.request.is_some() || !self.read_ahead.is_empty();
            return waits && input.unhandled().first() != Some(&frame::HEARTBEAT);
        }
        match self.has_request(number) {
            true => self.read_ahead.bytes() >= self.config.read_ahead_max,
            false => self.holds_back(input.next_method()),
        }
    }

    /// Whether the method is a publish or a get that has to wait.
    fn holds_back(&mut self, method: Option<MethodId>) -> bool {
        match method {
            Some(MethodId::BASIC_PUBLISH) => {
                self.tell_of_block();
                self.blocked.is_some()
                    || self.counts.unconfirmed >= self.config.unconfirmed_max
                    || self.has_too_much_unanswered()
            }
            Some(MethodId::BASIC_GET) => self
                .config
                .get_max
                .is_some_and(|max| self.getting.len() >= max.max(1)),
            _ => false,
        }
    }

    fn has_request(&mut self, number: u16) -> bool {
        open(&mut self.channels, number).is_some_and(|channel| channel.request.is_some())
    }

    /// The channel and method of a frame that was set aside and need not wait for a request any
    /// more. Such frames go before the input, which keeps each channel in order.
    fn next_resumed(&mut self) -> Option<(u16, Option<MethodId>)> {
        loop {
            let (number, method) = self.read_ahead.peek()?;
            if !self.has_request(number) {
                return Some((number, method));
            }
            self.read_ahead.suspend(number);
        }
    }

    /// Sends connection.blocked to a client that publishes.
    fn tell_of_block(&mut self) {
        if let Some(blocked @ Blocked { told: false, .. }) = &mut self.blocked {
            blocked.told = true;
            let reason = crate::ShortStr::cut(&blocked.reason).into_owned();
            if self.client_has("connection.blocked") {
                let blocked = connection::Blocked { reason };
                self.outgoing.write(|buf| put(0, &blocked, buf));
            }
        }
    }

    /// Handles bytes that cannot be decoded. Closes an open connection with the reason. During the handshake, ends the
    /// connection without connection.close.
    fn undecodable(&mut self, error: InputError, method: Option<MethodId>) {
        let fault = match error {
            InputError::Decode(error)
                if matches!(error.kind, DecodeErrorKind::HeartbeatChannel(_))
                    && self.config.imitates(Quirk::HeartbeatOnChannelIsUnexpected) =>
            {
                Fault::new(ReplyCode::UNEXPECTED_FRAME, "type 8, all octets = <<>>")
            }
            InputError::Decode(error) => Fault::from(error),
            error => Fault::new(ReplyCode::FRAME_ERROR, error.to_string()),
        };
        match self.phase {
            Phase::Running => self.close(method.unwrap_or_default(), &fault),
            Phase::Closing => self.finish(),
            _ => self.end(Ended::InvalidHandshake(fault.text)),
        }
    }

    /// A frame on an open connection.
    fn running(&mut self, frame: InputFrame<'_>, source: Option<&bytes::Bytes>) {
        let number = frame.channel();
        let method = match frame {
            InputFrame::Method { method, .. } | InputFrame::Content { method, .. } => method.id(),
            InputFrame::Ack { .. } => MethodId::BASIC_ACK,
            InputFrame::Header { .. } | InputFrame::Body { .. } | InputFrame::Heartbeat => {
                MethodId::default()
            }
        };
        let handled = match frame {
            InputFrame::Heartbeat => Ok(()),
            frame if number == 0 => self.connection_frame(frame),
            frame => self.channel_frame(number, frame, source),
        };
        if let Err(fault) = handled {
            self.raise(number, method, &fault);
        }
    }

    /// Handles a frame after connection.close was sent. Ignores all frames but the answer, and a close by the client.
    fn closing(&mut self, frame: InputFrame<'_>) {
        let InputFrame::Method { channel: 0, method } = frame else {
            return;
        };
        match method {
            crate::Method::ConnectionClose(_) => {
                self.outgoing
                    .write_even_if_sealed(|buf| put(0, &connection::CloseOk {}, buf));
                self.finish();
            }
            crate::Method::ConnectionCloseOk(_) => self.finish(),
            _ => {}
        }
    }
}
