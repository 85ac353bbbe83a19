//! How far the codec's handshake has got, and what a failure at that point means.

use std::sync::Arc;

use amqp_codec::frame::FRAME_MIN_SIZE;
use amqp_codec::link::handshake::ClientHandshake;
use amqp_codec::{LongStr, MethodId, ReplyCode, Table};

use super::login::Challenge;
use crate::config::ConnectOptions;
use crate::error::reason::Reason;
use crate::error::{CloseCause, Closed, HandshakeError, Step};

/// The largest login that the client sends. This is RabbitMQ's default for all later frames.
pub(super) const LOGIN_MAX: usize = 128 << 10;
/// The smallest frame_max that RabbitMQ 4.1 and later accept.
const MIN_FRAME_MAX: u32 = 8192;

/// The state of the handshake. Each variant is named after what the client is waiting for.
#[derive(Debug)]
pub(super) enum Handshake {
    Start,
    /// Waits for the authenticator to answer the server's challenge. `challenge` is `None` once the code that drives
    /// the connection has taken the challenge.
    Answer {
        challenge: Option<Challenge>,
        /// The size of the largest frame sent for the login.
        size: usize,
    },
    /// Waits for connection.secure or connection.tune.
    Tune {
        size: usize,
    },
    OpenOk {
        frame_max: u32,
    },
}

/// The server's description of itself in connection.start.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ServerInfo {
    /// The server's properties, such as product, version and capabilities.
    pub properties: Table<'static>,
    /// The SASL mechanisms that the server offers, separated by spaces.
    pub mechanisms: LongStr<'static>,
    /// The locales that the server offers, separated by spaces.
    pub locales: LongStr<'static>,
}

impl ServerInfo {
    /// Whether the server announces a capability, such as `basic.nack`.
    pub fn has_capability(&self, name: &str) -> bool {
        let capabilities = self.properties.get_table("capabilities");
        capabilities.is_some_and(|capabilities| capabilities.get_bool(name) == Some(true))
    }
}

/// Sets up the codec's handshake from the options.
pub(super) fn machine(options: &ConnectOptions) -> ClientHandshake {
    ClientHandshake::new()
        .virtual_host(&options.virtual_host)
        .properties(options.start_ok_properties())
        .locale(&options.locale)
        .wanted(options.wanted())
}

impl Handshake {
    pub(super) fn step(&self) -> Step {
        match self {
            Handshake::Start => Step::Start,
            Handshake::Answer { .. } | Handshake::Tune { .. } => Step::Credentials,
            Handshake::OpenOk { .. } => Step::Open,
        }
    }

    /// Returns the error to report if the connection ends in this state.
    pub(super) fn failure(&self, closed: Arc<Closed>) -> HandshakeError {
        let stream_ended = matches!(
            closed.cause,
            Some(CloseCause::EndOfStream | CloseCause::Io(_))
        );
        match self {
            Handshake::Tune { .. } if closed.code == ReplyCode::ACCESS_REFUSED => {
                HandshakeError::CredentialsRefused(closed)
            }
            Handshake::Tune { size }
                if *size > FRAME_MIN_SIZE as usize
                    && (stream_ended || closed.code == ReplyCode::FRAME_ERROR) =>
            {
                HandshakeError::LoginProbablyTooLarge {
                    size: *size,
                    closed,
                }
            }
            // A server without the capability `authentication_failure_close` refuses credentials by closing the socket.
            Handshake::Tune { .. } if stream_ended => {
                HandshakeError::CredentialsProbablyRefused(closed)
            }
            Handshake::OpenOk { .. } if closed.method == Some(MethodId::CONNECTION_TUNE_OK) => {
                HandshakeError::TuneRefused(closed)
            }
            Handshake::OpenOk { .. } if closed.code == ReplyCode::NOT_ALLOWED => {
                // RabbitMQ sends 530 both for a connection limit and for a refused virtual host.
                match closed.reason == Reason::TooManyConnections {
                    true => HandshakeError::TooManyConnections(closed),
                    false => HandshakeError::VirtualHostRefused(closed),
                }
            }
            Handshake::OpenOk { frame_max } if stream_ended && *frame_max < MIN_FRAME_MAX => {
                HandshakeError::FrameMaxProbablyRefused {
                    frame_max: *frame_max,
                    closed,
                }
            }
            Handshake::Start
            | Handshake::Answer { .. }
            | Handshake::Tune { .. }
            | Handshake::OpenOk { .. } => HandshakeError::Closed {
                step: self.step(),
                closed,
            },
        }
    }
}
