//! Drives the codec's handshake, from the protocol header to connection.open-ok.
//!
//! If a client breaks the protocol here, the connection ends without connection.close, as the specification requires.

use std::borrow::ToOwned;
use std::format;
use std::string::{String, ToString};

use super::sending::put_any;
use super::{Connection, Phase, put};
use crate::frame::FRAME_MIN_SIZE;
use crate::link::handshake::{Negotiated, ServerStep};
use crate::link::{Input, InputFrame, TuneError, tune};
use crate::server::fault::Fault;
use crate::server::{Decision, Ended, Event, Login, Quirk};
use crate::{Frame, Method, MethodId, ProtocolHeader, ReplyCode, connection};

impl<D> Connection<D> {
    /// Answers the client's protocol header. False if it has not arrived.
    pub(super) fn protocol_header(&mut self, input: &mut Input) -> bool {
        match input.protocol_header() {
            Ok(None) => return false,
            Ok(Some(ProtocolHeader::AMQP_0_9_1)) => self.resume(Phase::Handshake),
            Ok(Some(_)) | Err(_) => {
                let own = ProtocolHeader::AMQP_0_9_1.to_bytes();
                self.outgoing.write(|buf| buf.extend_from_slice(&own));
                self.end(Ended::WrongProtocol);
            }
        }
        true
    }

    /// A frame before the connection is open.
    pub(super) fn handshake(&mut self, frame: InputFrame<'_>) {
        match frame {
            InputFrame::Heartbeat => {}
            InputFrame::Method {
                channel: 0,
                method: Method::ConnectionClose(close),
            } => self.closed_by_client(close),
            InputFrame::Method {
                channel: 0,
                method: Method::ConnectionTuneOk(tune_ok),
            } if let Some(text) = self.tune_refusal(*tune_ok) => {
                let fault = Fault::new(ReplyCode::NOT_ALLOWED, text);
                self.close(MethodId::CONNECTION_TUNE_OK, &fault);
            }
            InputFrame::Method { channel: 0, method } => {
                self.handshake.receive(&Frame::Method {
                    channel: 0,
                    method: method.clone(),
                });
                self.resume(self.phase);
                if let (Phase::Handshake, Method::ConnectionTuneOk(tune_ok)) = (self.phase, method)
                {
                    self.apply(*tune_ok);
                }
            }
            frame => {
                let fault = format!("a frame on channel {}", frame.channel());
                self.end(Ended::InvalidHandshake(fault));
            }
        }
    }

    /// Takes the steps of the handshake until it needs the client or the broker. `waiting` is the phase for the first
    /// case.
    fn resume(&mut self, waiting: Phase) {
        self.phase = loop {
            match self.handshake.step() {
                Ok(ServerStep::Send(Frame::Method { channel, method })) => {
                    self.outgoing.write(|buf| put_any(channel, method, buf));
                }
                Ok(ServerStep::Login(login)) => {
                    self.events.push_back(Event::Login(Login {
                        mechanism: login.mechanism,
                        response: login.response,
                        client_properties: login.client_properties,
                    }));
                    break Phase::LoginDecision;
                }
                Ok(ServerStep::VirtualHost(virtual_host)) => {
                    self.has_negotiated = true;
                    self.events.push_back(Event::Open { virtual_host });
                    break Phase::OpenDecision;
                }
                Ok(_) => break waiting,
                Err(error) => return self.end(Ended::InvalidHandshake(error.to_string())),
            }
        };
    }

    /// Why the answer is refused, in RabbitMQ's words, if the client is to be told.
    fn tune_refusal(&self, tune_ok: connection::TuneOk) -> Option<String> {
        let config = &self.config;
        let is_expected = self.has_proposed_tune && self.phase == Phase::Handshake;
        if !is_expected || !config.imitates(Quirk::ClosesAtRefusedTune) {
            return None;
        }

        let frame_min = config.frame_min.max(FRAME_MIN_SIZE);
        let asked = tune_ok.frame_max;
        if (1..frame_min).contains(&asked) {
            return Some(format!(
                "negotiated frame_max = {asked} is lower than the minimum allowed value ({frame_min})"
            ));
        }

        // If both limits are wrong, RabbitMQ names `frame_max`.
        let proposed = config.proposal();
        let only_frame_max = connection::TuneOk {
            channel_max: proposed.channel_max,
            ..tune_ok
        };
        let checked = tune::check(proposed, only_frame_max).and(tune::check(proposed, tune_ok));
        let Err(TuneError::Answer {
            field, value, max, ..
        }) = checked
        else {
            return None;
        };
        let remark = match (field, value) {
            ("channel_max", 0) => " (no limit)",
            _ => "",
        };
        Some(format!(
            "negotiated {field} = {value}{remark} is higher than the maximum allowed value ({max})"
        ))
    }

    fn apply(&mut self, tune_ok: connection::TuneOk) {
        if (1..self.config.frame_min).contains(&tune_ok.frame_max) {
            let fault = format!("frame_max is below {}", self.config.frame_min);
            return self.end(Ended::InvalidHandshake(fault));
        }
        let frame_max: u32 = match self.config.imitates(Quirk::OneBodyFrame) {
            true => u32::MAX,
            false => self.frame_max(),
        };
        self.outgoing.set_frame_max(frame_max);
        self.heartbeat.start(self.now, tune_ok.heartbeat);
        self.phase = Phase::ConnectionOpen;
    }

    pub(super) fn client_has(&self, capability: &str) -> bool {
        self.handshake.negotiated().peer_has_capability(capability)
    }

    /// The client closes the connection. What it sent before the close stays valid.
    pub(super) fn closed_by_client(&mut self, close: &connection::Close<'_>) {
        let is_asked =
            self.phase == Phase::Running && self.config.leaves(Decision::ConnectionClose);
        self.end_channels();
        self.ending = Some(Ended::ByClient {
            code: close.reply_code,
            text: close.reply_text.to_string(),
        });
        if !is_asked {
            return self.finish_close();
        }

        self.phase = Phase::CloseDecision;
        self.deadline = self.now.checked_add(self.config.close_timeout);
        self.ask(0, close.clone().into());
    }

    /// Answers the client's connection.close.
    pub(super) fn finish_close(&mut self) {
        self.outgoing
            .write_even_if_sealed(|buf| put(0, &connection::CloseOk {}, buf));
        self.outgoing.seal();
        self.finish();
    }
}

/// Commands of the handshake.
impl<D> Connection<D> {
    /// The limits, the heartbeat interval, the mechanism, the virtual host and the client's properties. `None` until
    /// the client has asked for a virtual host, which [`Event::Open`] reports.
    pub fn negotiated(&self) -> Option<&Negotiated> {
        self.has_negotiated.then(|| self.handshake.negotiated())
    }

    /// Accepts the credentials of [`Event::Login`].
    pub fn accept_login(&mut self) {
        if self.phase == Phase::LoginDecision {
            self.handshake.accept();
            self.has_proposed_tune = true;
            self.resume(Phase::Handshake);
            self.to_poll = true;
        }
    }

    /// Asks for more data, as some mechanisms do. Another [`Event::Login`] follows.
    pub fn challenge(&mut self, data: &[u8]) {
        if self.phase == Phase::LoginDecision {
            self.handshake.challenge(data);
            self.resume(Phase::Handshake);
            self.to_poll = true;
        }
    }

    /// Refuses the credentials. Sends connection.close with 403 to clients that announce
    /// `authentication_failure_close`. For other clients, the connection ends without it.
    pub fn refuse_login(&mut self, reason: &str) {
        if self.phase != Phase::LoginDecision {
            return;
        }
        let ended = Ended::LoginRefused(reason.to_owned());
        if self.client_has("authentication_failure_close") {
            self.ending = Some(ended);
            self.fail(
                super::ChannelId::CONNECTION,
                ReplyCode::ACCESS_REFUSED,
                reason,
            );
        } else {
            self.end(ended);
        }
    }

    /// Accepts the virtual host of [`Event::Open`].
    pub fn accept_open(&mut self) {
        if self.phase == Phase::OpenDecision {
            self.handshake.accept();
            self.resume(Phase::Running);
            self.deadline = None;
            self.to_poll = true;
        }
    }
}
