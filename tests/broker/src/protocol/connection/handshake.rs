//! From the protocol header to connection.open-ok.
//!
//! If a client breaks the protocol here, the connection ends without connection.close, as the specification requires.

use amqp_codec::link::{Input, InputFrame, tune};
use amqp_codec::{LongStr, Method, ProtocolHeader, ShortStr, connection};

use super::{Connection, Phase, put};
use crate::protocol::{Ended, Event, Login};

impl<D> Connection<D> {
    /// Answers the client's protocol header. False if it has not arrived.
    pub(super) fn protocol_header(&mut self, input: &mut Input) -> bool {
        match input.protocol_header() {
            Ok(None) => return false,
            Ok(Some(ProtocolHeader::AMQP_0_9_1)) => {
                let start = connection::Start {
                    version_major: 0,
                    version_minor: 9,
                    server_properties: self.config.server_properties.as_borrowed(),
                    mechanisms: self.config.mechanisms.as_str().into(),
                    locales: "en_US".into(),
                };
                self.outgoing.write(|buf| put(0, &start, buf));
                self.phase = Phase::StartOk;
            }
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
        let fault = match (self.phase, frame) {
            (_, InputFrame::Heartbeat) => return,
            (phase, InputFrame::Method { channel: 0, method }) => match (phase, method) {
                (Phase::StartOk, Method::ConnectionStartOk(start_ok)) => self.start_ok(start_ok),
                (Phase::SecureOk, Method::ConnectionSecureOk(secure_ok)) => {
                    self.ask_for_login(&secure_ok.response);
                    Ok(())
                }
                (Phase::TuneOk, Method::ConnectionTuneOk(tune_ok)) => self.tune_ok(*tune_ok),
                (Phase::ConnectionOpen, Method::ConnectionOpen(open)) => {
                    let virtual_host = open.virtual_host.clone().into_owned();
                    self.events.push_back(Event::Open { virtual_host });
                    self.phase = Phase::OpenDecision;
                    Ok(())
                }
                (_, Method::ConnectionClose(close)) => {
                    self.closed_by_client(close);
                    Ok(())
                }
                (_, method) => Err(format!("{} is not expected", method.id())),
            },
            (_, frame) => Err(format!("a frame on channel {}", frame.channel())),
        };
        if let Err(fault) = fault {
            self.end(Ended::InvalidHandshake(fault));
        }
    }

    fn start_ok(&mut self, start_ok: &connection::StartOk<'_>) -> Result<(), String> {
        let mechanism = start_ok.mechanism.clone().into_owned();
        let mut offered = self.config.mechanisms.split_ascii_whitespace();
        if !offered.any(|offered| mechanism == offered) {
            return Err(format!("the mechanism {mechanism:?} was not offered"));
        }
        self.client.mechanism = mechanism;
        self.client.properties = start_ok.client_properties.clone().into_owned();
        self.ask_for_login(&start_ok.response);
        Ok(())
    }

    fn ask_for_login(&mut self, response: &LongStr<'_>) {
        self.events.push_back(Event::Login(Login {
            mechanism: self.client.mechanism.clone(),
            response: response.clone().into_owned(),
            client_properties: self.client.properties.clone(),
        }));
        self.phase = Phase::LoginDecision;
    }

    fn tune_ok(&mut self, tune_ok: connection::TuneOk) -> Result<(), String> {
        tune::check(self.config.tune(), tune_ok).map_err(|error| error.to_string())?;
        if (1..self.dialect.frame_min).contains(&tune_ok.frame_max) {
            return Err(format!("frame_max is below {}", self.dialect.frame_min));
        }
        self.tuned = tune_ok;
        self.outgoing.set_frame_max(self.frame_max());
        self.heartbeat.start(self.now, tune_ok.heartbeat);
        self.phase = Phase::ConnectionOpen;
        Ok(())
    }

    /// The client closes the connection. What it sent before the close stays valid.
    pub(super) fn closed_by_client(&mut self, close: &connection::Close<'_>) {
        self.end_channels();
        self.outgoing
            .write_even_if_sealed(|buf| put(0, &connection::CloseOk {}, buf));
        self.outgoing.seal();
        self.end(Ended::ByClient {
            code: close.reply_code,
            text: close.reply_text.to_string(),
        });
    }
}

/// Commands of the handshake.
impl<D> Connection<D> {
    /// Accepts the credentials of [`Event::Login`].
    pub fn accept_login(&mut self) {
        if self.phase == Phase::LoginDecision {
            let tune = self.config.tune();
            self.outgoing.write(|buf| put(0, &tune, buf));
            self.phase = Phase::TuneOk;
            self.to_poll = true;
        }
    }

    /// Asks for more data, as some mechanisms do. Another [`Event::Login`] follows.
    pub fn challenge(&mut self, data: &[u8]) {
        if self.phase == Phase::LoginDecision {
            let challenge = data.into();
            let secure = connection::Secure { challenge };
            self.outgoing.write(|buf| put(0, &secure, buf));
            self.phase = Phase::SecureOk;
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
        if self.client.is_capable_of("authentication_failure_close") {
            self.ending = Some(ended);
            self.fail(
                super::ChannelId::CONNECTION,
                amqp_codec::ReplyCode::ACCESS_REFUSED,
                reason,
            );
        } else {
            self.end(ended);
        }
    }

    /// Accepts the virtual host of [`Event::Open`].
    pub fn accept_open(&mut self) {
        if self.phase == Phase::OpenDecision {
            let open_ok = connection::OpenOk {
                reserved_1: ShortStr::EMPTY,
            };
            self.outgoing.write(|buf| put(0, &open_ok, buf));
            self.phase = Phase::Running;
            self.deadline = None;
            self.to_poll = true;
        }
    }
}
