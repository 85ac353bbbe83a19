//! The server's side of the handshake.

use core::str::from_utf8;

use super::{FAILURE_CLOSE, HandshakeError, Negotiated, Shared, default_properties};
use crate::connection::{Close, OpenOk, Secure, Start, StartOk, Tune};
use crate::link::tune;
use crate::{Frame, Limits, LongStr, Method, ReplyCode, ShortStr, Table, Value, field};

/// The server's side of the handshake. The [module](super) shows the whole loop.
///
/// A client that breaks the protocol gets no connection.close, as the specification requires.
#[derive(Debug, Clone)]
pub struct ServerHandshake {
    properties: Table<'static>,
    mechanisms: LongStr<'static>,
    tune: Tune,
    state: State,
    shared: Shared,
}

/// What the caller of [`ServerHandshake::step`] must do next.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[allow(
    clippy::large_enum_variant,
    reason = "a step is matched at once, and not stored"
)]
pub enum ServerStep {
    /// Send this frame to the client.
    Send(Frame<'static>),
    /// Read a frame, and pass it to [`receive`](ServerHandshake::receive).
    Receive,
    /// The client wants to log in. Check its [credentials](StartOk::user_and_password), and call
    /// [`accept`](ServerHandshake::accept), [`challenge`](ServerHandshake::challenge) or
    /// [`refuse`](ServerHandshake::refuse). After a challenge, this step comes again with the client's new `response`.
    Login(StartOk<'static>),
    /// The client wants to open this virtual host. Call [`accept`](ServerHandshake::accept) or
    /// [`refuse`](ServerHandshake::refuse).
    VirtualHost(ShortStr<'static>),
    /// The connection is open.
    Done(Negotiated),
}

/// What the server waits for.
#[derive(Debug, Clone)]
enum State {
    FirstStep,
    StartOk,
    LoginDecision(StartOk<'static>),
    SecureOk(StartOk<'static>),
    TuneOk,
    Open,
    OpenDecision,
    Done,
}

impl Default for ServerHandshake {
    fn default() -> Self {
        ServerHandshake {
            properties: default_properties(),
            mechanisms: "PLAIN".into(),
            tune: Tune {
                channel_max: 2047,
                frame_max: 131_072,
                heartbeat: 60,
            },
            state: State::FirstStep,
            shared: Shared::default(),
        }
    }
}

impl ServerHandshake {
    /// Creates a handshake with the default settings. Change them before the first step.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets what the server says about itself. The default has the name and version of this crate, and the capability
    /// `authentication_failure_close`. Some clients use confirms only if `publisher_confirms` and `basic.nack` are
    /// among the capabilities. A proxy can pass on the properties of its broker.
    #[must_use]
    pub fn properties(mut self, properties: Table<'_>) -> Self {
        self.properties = properties.into_owned();
        self
    }

    /// Sets the SASL mechanisms to offer, separated by spaces. Default: `PLAIN`.
    #[must_use]
    pub fn mechanisms(mut self, mechanisms: &str) -> Self {
        self.mechanisms = LongStr::from(mechanisms).into_owned();
        self
    }

    /// Sets the limits and the heartbeat interval to propose. The client may lower the limits, and may choose any
    /// interval. Default: 2,047 channels, frames of 131,072 bytes, and 60 seconds.
    #[must_use]
    pub fn tune(mut self, tune: Tune) -> Self {
        self.tune = tune;
        self
    }

    /// Returns what to do next. Each frame to send is returned once. Any other step repeats until you act on it.
    ///
    /// # Errors
    /// The client was refused, has closed the connection, or broke the protocol. The handshake has ended, and later
    /// calls return the same error.
    pub fn step(&mut self) -> Result<ServerStep, HandshakeError> {
        if let State::FirstStep = self.state {
            self.shared.send(Start {
                version_major: 0,
                version_minor: 9,
                server_properties: core::mem::take(&mut self.properties),
                mechanisms: self.mechanisms.clone(),
                locales: "en_US".into(),
            });
            self.state = State::StartOk;
        }
        if let Some(frame) = self.shared.next_frame()? {
            return Ok(ServerStep::Send(frame));
        }
        let negotiated = &self.shared.negotiated;
        Ok(match &self.state {
            State::FirstStep
            | State::StartOk
            | State::SecureOk(_)
            | State::TuneOk
            | State::Open => ServerStep::Receive,
            State::LoginDecision(login) => ServerStep::Login(login.clone()),
            State::OpenDecision => ServerStep::VirtualHost(negotiated.virtual_host.clone()),
            State::Done => ServerStep::Done(negotiated.clone()),
        })
    }

    /// Handles a frame from the client. If the frame ends the handshake, [`step`](Self::step) returns the error.
    pub fn receive(&mut self, frame: &Frame<'_>) {
        let Some(method) = self.shared.receive(frame) else {
            return;
        };
        let shared = &mut self.shared;
        self.state = match (&self.state, method) {
            (State::StartOk, Method::ConnectionStartOk(login)) => {
                let login = login.clone().into_owned();
                shared.choose_mechanism(login.mechanism.clone(), self.mechanisms.as_bytes());
                if shared.failure.is_some() {
                    return;
                }
                shared.negotiated.peer_properties = login.client_properties.clone();
                State::LoginDecision(login)
            }
            (State::SecureOk(login), Method::ConnectionSecureOk(answer)) => {
                State::LoginDecision(StartOk {
                    response: answer.response.clone().into_owned(),
                    ..login.clone()
                })
            }
            (State::TuneOk, Method::ConnectionTuneOk(tune_ok)) => {
                if let Err(error) = tune::check(self.tune, *tune_ok) {
                    return shared.fail(error);
                }
                shared.negotiated.tune = *tune_ok;
                State::Open
            }
            (State::Open, Method::ConnectionOpen(open)) => {
                shared.negotiated.virtual_host = open.virtual_host.clone().into_owned();
                State::OpenDecision
            }
            _ => return shared.fail(HandshakeError::UnexpectedMethod(method.id())),
        };
    }

    /// Accepts the login of [`ServerStep::Login`], or the virtual host of [`ServerStep::VirtualHost`].
    pub fn accept(&mut self) {
        match self.state {
            State::LoginDecision(_) => {
                self.shared.send(self.tune);
                self.state = State::TuneOk;
            }
            State::OpenDecision => {
                self.shared.send(OpenOk::default());
                self.state = State::Done;
            }
            _ => self.shared.fail(HandshakeError::NotAsked),
        }
    }

    /// Answers [`ServerStep::Login`] by asking for more data, as some mechanisms do.
    pub fn challenge(&mut self, data: &[u8]) {
        let State::LoginDecision(login) = &self.state else {
            return self.shared.fail(HandshakeError::NotAsked);
        };
        self.state = State::SecureOk(login.clone());
        let challenge = data.to_vec().into();
        self.shared.send(Secure { challenge });
    }

    /// Refuses the login or the virtual host. RabbitMQ uses `ACCESS_REFUSED` for the first, and `NOT_ALLOWED` for the
    /// second. The text is cut to 255 bytes.
    ///
    /// The next step sends connection.close, and the one after it fails with [`HandshakeError::Refused`]. A refused
    /// login gets that close only if the client has the capability `authentication_failure_close`.
    pub fn refuse(&mut self, code: ReplyCode, text: &str) {
        let expects_close = match self.state {
            State::LoginDecision(_) => self.shared.negotiated.peer_has_capability(FAILURE_CLOSE),
            State::OpenDecision => true,
            _ => return self.shared.fail(HandshakeError::NotAsked),
        };
        let text = ShortStr::cut(text).into_owned();
        if expects_close {
            self.shared.send(Close {
                reply_code: code,
                reply_text: text.clone(),
                ..Default::default()
            });
        }
        self.shared.fail(HandshakeError::Refused { code, text });
    }

    /// Returns the values that the client has sent so far. The others are empty or 0. All values are known from
    /// [`ServerStep::VirtualHost`] on.
    pub fn negotiated(&self) -> &Negotiated {
        &self.shared.negotiated
    }
}

impl StartOk<'_> {
    /// Returns the user name and the password, for the mechanisms `PLAIN` and `AMQPLAIN`. Returns `None` for other
    /// mechanisms, and if the response is malformed.
    pub fn user_and_password(&self) -> Option<(&str, &str)> {
        let response = self.response.as_bytes();
        let (user, password) = match self.mechanism.as_bytes() {
            b"PLAIN" => {
                // The first part names a user to act as (RFC 4616). It is ignored.
                let mut parts = response.split(|byte| *byte == 0).skip(1);
                match (parts.next(), parts.next(), parts.next()) {
                    (Some(user), Some(password), None) => (user, password),
                    _ => return None,
                }
            }
            b"AMQPLAIN" => {
                let limits = Limits::server(0);
                Table::decode(response, &limits).ok()?;
                let field = |key: &[u8]| match field::get(response, key, &limits)? {
                    Value::LongStr(it) | Value::Bytes(it) => it.into_borrowed(),
                    _ => None,
                };
                (field(b"LOGIN")?, field(b"PASSWORD")?)
            }
            _ => return None,
        };
        Some((from_utf8(user).ok()?, from_utf8(password).ok()?))
    }
}
