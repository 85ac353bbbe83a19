//! Drives the codec's handshake.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::link::InputFrame;
use amqp_codec::link::handshake::{self, ClientStep};
use amqp_codec::{Frame, Method, ReplyCode, connection};

use super::recv::unexpected;
use super::{Connection, State};
use crate::auth::AuthError;
use crate::config::BrokerKind;
use crate::error::{Closed, HandshakeError, Initiator, Step, Violation, short_text};
use crate::proto::brokers::{self, Behaviour};
use crate::proto::event::Event;
use crate::proto::handshake::{Handshake, LOGIN_MAX, ServerInfo};
use crate::proto::login::{Answer, Challenge};
use crate::proto::publishes::PublishData;

impl<P: PublishData> Connection<P> {
    pub(super) fn handle_handshake(&mut self, now: Instant, frame: InputFrame<'_>) {
        let State::Handshake { machine, .. } = &mut self.state else {
            return;
        };
        let InputFrame::Method { channel: 0, method } = frame else {
            return self.fail(now, Violation::ChannelNotOpen(frame.channel()));
        };
        if let Method::ConnectionClose(close) = method {
            return self.recv_close(close);
        }
        machine.receive(&Frame::Method {
            channel: 0,
            method: method.clone(),
        });
        self.run_handshake(now);
    }

    /// Takes the server's pending authentication challenge, if any. The caller must answer the challenge with
    /// [`log_in`](Self::log_in) before it passes in more input.
    pub fn take_challenge(&mut self) -> Option<Challenge> {
        match &mut self.state {
            State::Handshake {
                step: Handshake::Answer { challenge, .. },
                ..
            } => challenge.take(),
            State::Handshake { .. }
            | State::Open
            | State::Draining { .. }
            | State::Closing { .. }
            | State::Closed(_) => None,
        }
    }

    /// Sends the answer to the last challenge. If `answer` is an error, the handshake fails.
    pub fn log_in(&mut self, answer: Result<Answer, AuthError>) {
        let State::Handshake {
            machine,
            step: Handshake::Answer { .. },
            ..
        } = &mut self.state
        else {
            return;
        };
        let Answer {
            mechanism,
            response,
        } = match answer {
            Ok(answer) => answer,
            Err(error) => return self.fail_handshake(error.into()),
        };
        match mechanism {
            Some(name) => machine.log_in(&name.to_string_lossy(), response.reveal()),
            None => machine.respond(response.reveal()),
        }
        self.run_handshake(self.shared.now);
    }

    /// Takes the steps of the handshake until it needs the server or the authenticator.
    fn run_handshake(&mut self, now: Instant) {
        // The size of the largest frame sent for the login.
        let mut size: usize = match self.state {
            State::Handshake {
                step: Handshake::Answer { size, .. } | Handshake::Tune { size },
                ..
            } => size,
            _ => 0,
        };
        let challenge = loop {
            let State::Handshake { machine, .. } = &mut self.state else {
                return;
            };
            match machine.step() {
                Ok(ClientStep::Send(frame)) => match self.send_in_handshake(&frame) {
                    Ok(sent) => size = size.max(sent),
                    Err(error) => return self.fail_handshake(error),
                },
                Ok(ClientStep::Login(start)) => break Some(self.recv_start(start)),
                Ok(ClientStep::Challenge(data)) => break Some(Challenge::Secure(data)),
                Ok(ClientStep::Done(negotiated)) => {
                    self.state = State::Open;
                    let bounds = &mut self.shared.bounds;
                    if bounds.has_lenient_body_frames {
                        bounds.decoding.body_frame_max = bounds.limits.whole_body_frame();
                    }
                    self.heartbeat.start(now, negotiated.tune.heartbeat);
                    return self.shared.events.push_back(Event::Opened);
                }
                Ok(_) => break None,
                Err(error) => return self.handle_handshake_error(now, error),
            }
        };
        if let State::Handshake { step, .. } = &mut self.state {
            *step = match (self.negotiated, &challenge) {
                (Some(connection::TuneOk { frame_max, .. }), _) => Handshake::OpenOk { frame_max },
                (None, Some(_)) => Handshake::Answer { challenge, size },
                (None, None) => Handshake::Tune { size },
            };
        }
    }

    fn recv_start(&mut self, start: connection::Start<'static>) -> Challenge {
        self.server = ServerInfo {
            properties: start.server_properties,
            mechanisms: start.mechanisms.clone(),
            locales: start.locales,
        };
        let announced: BrokerKind = brokers::recognize(&self.server.properties);
        self.shared.broker = Behaviour::of(self.named_broker.unwrap_or(announced));
        Challenge::Start(start.mechanisms)
    }

    /// Returns the size of the frame. Only a login can be too large.
    #[expect(clippy::expect_used, reason = "the frame is short")]
    fn send_in_handshake(&mut self, frame: &Frame<'_>) -> Result<usize, HandshakeError> {
        let (size, max) = (frame.encoded_len(), LOGIN_MAX);
        if size > max {
            return Err(HandshakeError::LoginTooLarge { size, max });
        }
        if let Frame::Method {
            method: Method::ConnectionTuneOk(tune_ok),
            ..
        } = frame
        {
            self.negotiated = Some(*tune_ok);
            self.shared.outgoing.set_frame_max(tune_ok.frame_max);
            self.shared.bounds.decoding = self.shared.bounds.limits.after_tune(tune_ok.frame_max);
        }
        let encode = |buf: &mut Vec<u8>| frame.encode(buf).expect("a vector has room");
        self.shared.outgoing.write_even_if_sealed(encode);
        Ok(size)
    }

    fn handle_handshake_error(&mut self, now: Instant, error: handshake::HandshakeError) {
        use handshake::HandshakeError::{Tune, UnexpectedMethod, Version};
        self.fail_handshake(match error {
            UnexpectedMethod(method) => return self.fail(now, unexpected(method)),
            Version { major, minor } => HandshakeError::Version { major, minor },
            Tune(error) => error.into(),
            // With valid options, only an answer to another challenge than the last one is left.
            _ => AuthError::UnexpectedChallenge.into(),
        });
    }

    pub(super) fn handshake_failure(&self, closed: Arc<Closed>) -> HandshakeError {
        match &self.state {
            State::Handshake { step, .. } => step.failure(closed),
            State::Open | State::Draining { .. } | State::Closing { .. } | State::Closed(_) => {
                HandshakeError::Closed {
                    step: Step::Open,
                    closed,
                }
            }
        }
    }

    pub(super) fn fail_handshake(&mut self, error: HandshakeError) {
        let closed = error.end().cloned().unwrap_or_else(|| {
            let text = short_text(&error.to_string());
            Arc::new(Closed {
                initiator: Initiator::Library,
                ..Closed::by_client(ReplyCode(0), text)
            })
        });
        self.state = State::Closed(closed);
        self.shared.events.push_back(Event::HandshakeFailed(error));
    }
}
