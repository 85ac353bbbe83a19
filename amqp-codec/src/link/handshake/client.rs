//! The client's side of the handshake.

use alloc::format;
use core::fmt;

use super::{HandshakeError, Negotiated, Shared, default_properties};
use crate::connection::{Open, SecureOk, Start, StartOk, Tune};
use crate::link::{Wanted, tune};
use crate::redacted::Length;
use crate::{Frame, LongStr, Method, ShortStr, Table, TooLong, short};

/// The client's side of the handshake. The [module](super) shows the whole loop.
#[derive(Clone)]
pub struct ClientHandshake {
    properties: Table<'static>,
    locale: ShortStr<'static>,
    wanted: Wanted,
    state: State,
    shared: Shared,
}

/// Does not show the challenge of a login.
impl fmt::Debug for ClientHandshake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientHandshake")
            .field("properties", &self.properties)
            .field("locale", &self.locale)
            .field("wanted", &self.wanted)
            .field("shared", &self.shared)
            .finish_non_exhaustive()
    }
}

/// What the caller of [`ClientHandshake::step`] must do next.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
#[allow(
    clippy::large_enum_variant,
    reason = "a step is matched at once, and not stored"
)]
pub enum ClientStep {
    /// Send this frame to the server.
    Send(Frame<'static>),
    /// Read a frame, and pass it to [`receive`](ClientHandshake::receive).
    Receive,
    /// The server has sent its properties and mechanisms. Call [`log_in_plain`](ClientHandshake::log_in_plain) or
    /// [`log_in`](ClientHandshake::log_in).
    Login(Start<'static>),
    /// The mechanism needs another round, which never happens with `PLAIN`. Call [`respond`](ClientHandshake::respond).
    Challenge(LongStr<'static>),
    /// The connection is open.
    Done(Negotiated),
}

/// Shows the length of a challenge instead of its bytes.
impl fmt::Debug for ClientStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send(frame) => f.debug_tuple("Send").field(frame).finish(),
            Self::Receive => f.write_str("Receive"),
            Self::Login(start) => f.debug_tuple("Login").field(start).finish(),
            Self::Challenge(bytes) => write!(f, "Challenge({:?})", Length(bytes.len())),
            Self::Done(negotiated) => f.debug_tuple("Done").field(negotiated).finish(),
        }
    }
}

/// What the client waits for.
#[derive(Clone)]
enum State {
    Start,
    Login(Start<'static>),
    Response(LongStr<'static>),
    SecureOrTune,
    OpenOk,
    Done,
}

impl Default for ClientHandshake {
    fn default() -> Self {
        let mut shared = Shared::default();
        shared.negotiated.virtual_host = short!("/");
        ClientHandshake {
            properties: default_properties(),
            locale: short!("en_US"),
            wanted: Wanted::default(),
            state: State::Start,
            shared,
        }
    }
}

impl ClientHandshake {
    /// Creates a handshake with the default settings. Change them before the first step.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the virtual host, from a `&str` or a [`ShortStr`]. A name of more than 255 bytes makes the first step fail.
    /// Default: `/`.
    #[must_use]
    pub fn virtual_host<'a, N>(mut self, name: N) -> Self
    where
        N: TryInto<ShortStr<'a>>,
        TooLong: From<N::Error>,
    {
        match name.try_into() {
            Ok(name) => self.shared.negotiated.virtual_host = name.into_owned(),
            Err(error) => self.shared.fail(HandshakeError::VirtualHost(error.into())),
        }
        self
    }

    /// Sets what the client says about itself. The default has the name and version of this crate, and the capability
    /// `authentication_failure_close`. Without that capability, RabbitMQ refuses a login by closing the socket.
    #[must_use]
    pub fn properties(mut self, properties: Table<'_>) -> Self {
        self.properties = properties.into_owned();
        self
    }

    /// Sets the language for the server's reply texts. Default: `en_US`.
    #[must_use]
    pub fn locale(mut self, locale: &str) -> Self {
        self.locale = ShortStr::cut(locale).into_owned();
        self
    }

    /// Sets the limits and the heartbeat interval to ask for. By default, the client accepts the server's proposal.
    #[must_use]
    pub fn wanted(mut self, wanted: Wanted) -> Self {
        self.wanted = wanted;
        self
    }

    /// Returns what to do next. Each frame to send is returned once. Any other step repeats until you act on it.
    ///
    /// # Errors
    /// The server refused the connection or broke the protocol, or the settings do not suit the server. The handshake
    /// has ended, and later calls return the same error.
    pub fn step(&mut self) -> Result<ClientStep, HandshakeError> {
        if let Some(frame) = self.shared.next_frame()? {
            return Ok(ClientStep::Send(frame));
        }
        Ok(match &self.state {
            State::Start | State::SecureOrTune | State::OpenOk => ClientStep::Receive,
            State::Login(start) => ClientStep::Login(start.clone()),
            State::Response(challenge) => ClientStep::Challenge(challenge.clone()),
            State::Done => ClientStep::Done(self.shared.negotiated.clone()),
        })
    }

    /// Handles a frame from the server. If the frame ends the handshake, [`step`](Self::step) returns the error.
    pub fn receive(&mut self, frame: &Frame<'_>) {
        let Some(method) = self.shared.receive(frame) else {
            return;
        };
        match (&self.state, method) {
            (State::Start, Method::ConnectionStart(start)) => self.receive_start(start),
            (State::SecureOrTune, Method::ConnectionSecure(secure)) => {
                self.state = State::Response(secure.challenge.clone().into_owned());
            }
            (State::SecureOrTune, Method::ConnectionTune(tune)) => self.receive_tune(*tune),
            (State::OpenOk, Method::ConnectionOpenOk(_)) => self.state = State::Done,
            _ => self
                .shared
                .fail(HandshakeError::UnexpectedMethod(method.id())),
        }
    }

    /// Answers [`ClientStep::Login`] with the mechanism `PLAIN`, which sends the password as it is.
    pub fn log_in_plain(&mut self, user: &str, password: &str) {
        self.log_in("PLAIN", format!("\0{user}\0{password}").as_bytes());
    }

    /// Answers [`ClientStep::Login`] with any mechanism and its first response. If the server does not offer the
    /// mechanism, the response is not sent, and the next step fails.
    pub fn log_in(&mut self, mechanism: &str, response: &[u8]) {
        let State::Login(start) = &self.state else {
            return self.shared.fail(HandshakeError::NotAsked);
        };
        self.shared
            .choose_mechanism(ShortStr::cut(mechanism), start.mechanisms.as_bytes());
        self.shared.send(StartOk {
            client_properties: self.properties.clone(),
            mechanism: self.shared.negotiated.mechanism.clone(),
            response: response.to_vec().into(),
            locale: self.locale.clone(),
        });
        self.state = State::SecureOrTune;
    }

    /// Answers [`ClientStep::Challenge`].
    pub fn respond(&mut self, response: &[u8]) {
        let State::Response(_) = self.state else {
            return self.shared.fail(HandshakeError::NotAsked);
        };
        let response = response.to_vec().into();
        self.shared.send(SecureOk { response });
        self.state = State::SecureOrTune;
    }

    fn receive_start(&mut self, start: &Start<'_>) {
        let (major, minor) = (start.version_major, start.version_minor);
        if (major, minor) != (0, 9) {
            return self.shared.fail(HandshakeError::Version { major, minor });
        }
        let start = start.clone().into_owned();
        self.shared.negotiated.peer_properties = start.server_properties.clone();
        self.state = State::Login(start);
    }

    fn receive_tune(&mut self, proposed: Tune) {
        let tune_ok = match tune::choose(proposed, self.wanted) {
            Ok(tune_ok) => tune_ok,
            Err(error) => return self.shared.fail(error),
        };
        self.shared.negotiated.tune = tune_ok;
        self.shared.send(tune_ok);
        self.shared.send(Open {
            virtual_host: self.shared.negotiated.virtual_host.clone(),
            ..Default::default()
        });
        self.state = State::OpenOk;
    }
}
