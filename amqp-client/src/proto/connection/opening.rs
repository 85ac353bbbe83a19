//! The handshake of a connection.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::link::InputFrame;
use amqp_codec::{LongStr, Method, MethodFields, ReplyCode, connection};

use super::recv::unexpected;
use super::{Connection, State};
use crate::auth::AuthError;
use crate::error::{Closed, HandshakeError, Initiator, Step, Violation, short_text};
use crate::proto::event::Event;
use crate::proto::handshake::{self, Handshake, ServerInfo};
use crate::proto::login::{Answer, Challenge};
use crate::proto::publishes::PublishData;

impl<P: PublishData> Connection<P> {
    pub(super) fn handle_handshake(&mut self, now: Instant, frame: InputFrame<'_>) {
        let State::Handshake { step, .. } = &mut self.state else {
            return;
        };
        let InputFrame::Method { channel: 0, method } = frame else {
            return self.fail(now, Violation::ChannelNotOpen(frame.channel()));
        };
        let result = match (&mut *step, method) {
            (Handshake::Start, Method::ConnectionStart(start)) => self.recv_start(start),
            (Handshake::Tune { size }, Method::ConnectionSecure(secure)) => {
                let challenge = Challenge::Secure(secure.challenge.clone().into_owned());
                *step = Handshake::Answer {
                    challenge: Some(challenge),
                    size: *size,
                };
                Ok(())
            }
            (Handshake::Tune { .. }, Method::ConnectionTune(tune)) => self.recv_tune(tune),
            (Handshake::OpenOk { .. }, Method::ConnectionOpenOk(_)) => {
                self.recv_open_ok(now);
                Ok(())
            }
            (_, Method::ConnectionClose(close)) => return self.recv_close(close),
            (
                Handshake::Start
                | Handshake::Answer { .. }
                | Handshake::Tune { .. }
                | Handshake::OpenOk { .. },
                method,
            ) => return self.fail(now, unexpected(method.id())),
        };
        if let Err(error) = result {
            self.fail_handshake(error);
        }
    }

    fn recv_start(&mut self, start: &connection::Start<'_>) -> Result<(), HandshakeError> {
        let connection::Start {
            version_major: major,
            version_minor: minor,
            server_properties,
            mechanisms,
            locales,
        } = start.clone().into_owned();
        if (major, minor) != (0, 9) {
            return Err(HandshakeError::Version { major, minor });
        }
        self.set_step(Handshake::Answer {
            challenge: Some(Challenge::Start(mechanisms.clone())),
            size: 0,
        });
        self.server = ServerInfo {
            properties: server_properties,
            mechanisms,
            locales,
        };
        self.shared.holds_back_settlements = self.server.is_rabbitmq();
        Ok(())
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
            step: Handshake::Answer { size, .. },
            ..
        } = self.state
        else {
            return;
        };
        let sent = answer.map_err(HandshakeError::from);
        match sent.and_then(|answer| self.send_answer(&answer)) {
            Ok(sent) => self.set_step(Handshake::Tune {
                size: size.max(sent),
            }),
            Err(error) => self.fail_handshake(error),
        }
    }

    fn send_answer(&mut self, answer: &Answer) -> Result<usize, HandshakeError> {
        let response = LongStr::from(answer.response.reveal());
        match &answer.mechanism {
            Some(mechanism) => self.send_login(&connection::StartOk {
                client_properties: self.options.start_ok_properties(),
                mechanism: mechanism.clone(),
                response,
                locale: short_text(&self.options.locale),
            }),
            None => self.send_login(&connection::SecureOk { response }),
        }
    }

    /// Sends connection.start-ok or connection.secure-ok. Returns the size of the frame.
    fn send_login(&mut self, method: &impl MethodFields) -> Result<usize, HandshakeError> {
        let size = handshake::login_len(method)?;
        self.send(method);
        Ok(size)
    }

    fn recv_tune(&mut self, tune: &connection::Tune) -> Result<(), HandshakeError> {
        let (tune_ok, open) = handshake::recv_tune(*tune, &self.options)?;
        let frame_max = tune_ok.frame_max;
        self.negotiated = Some(tune_ok);
        self.shared.outgoing.set_frame_max(frame_max);
        self.shared.bounds.decoding = self.shared.bounds.limits.after_tune(frame_max);
        self.send(&tune_ok);
        self.send(&open);
        self.set_step(Handshake::OpenOk { frame_max });
        Ok(())
    }

    fn recv_open_ok(&mut self, now: Instant) {
        self.state = State::Open;
        if let Some(negotiated) = &self.negotiated {
            self.heartbeat.start(now, negotiated.heartbeat);
        }
        self.shared.events.push_back(Event::Opened);
    }

    fn set_step(&mut self, next: Handshake) {
        if let State::Handshake { step, .. } = &mut self.state {
            *step = next;
        }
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
