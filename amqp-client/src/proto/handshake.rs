//! The handshake, from the protocol header to open-ok.

use std::sync::Arc;

use amqp_codec::frame::{FRAME_MIN_SIZE, method_frame_len};
use amqp_codec::link::tune;
use amqp_codec::{LongStr, MethodFields, ReplyCode, ShortStr, Table, connection};

use super::login::Challenge;
use crate::config::ConnectOptions;
use crate::error::{CloseCause, Closed, HandshakeError, Step};

/// The largest frame that RabbitMQ accepts before tune, from 4.1 on. Older versions accept [`FRAME_MIN_SIZE`]. After a
/// larger frame, RabbitMQ ends the connection and gives no reason.
const LOGIN_MAX: usize = 8192;
/// The smallest frame_max that RabbitMQ accepts, since 4.1.
const MIN_FRAME_MAX: u32 = 8192;

/// What the handshake waits for: a method of the server, or an answer of the program.
#[derive(Debug)]
pub(super) enum Handshake {
    Start,
    /// Waits for the program to answer the challenge. `challenge` is `None` once the connection's owner has taken it.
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

impl Handshake {
    pub(super) fn step(&self) -> Step {
        match self {
            Handshake::Start => Step::Start,
            Handshake::Answer { .. } | Handshake::Tune { .. } => Step::Credentials,
            Handshake::OpenOk { .. } => Step::Open,
        }
    }

    /// The error if the connection ends in this state.
    pub(super) fn failure(&self, closed: Arc<Closed>) -> HandshakeError {
        let by_stream_end = matches!(
            closed.cause,
            Some(CloseCause::EndOfStream | CloseCause::Io(_))
        );
        match self {
            Handshake::Tune { .. } if closed.code == ReplyCode::ACCESS_REFUSED => {
                HandshakeError::CredentialsRefused(closed)
            }
            Handshake::Tune { size } if by_stream_end && *size > FRAME_MIN_SIZE as usize => {
                HandshakeError::LoginProbablyTooLarge {
                    size: *size,
                    closed,
                }
            }
            // Servers without authentication_failure_close refuse credentials this way.
            Handshake::Tune { .. } if by_stream_end => {
                HandshakeError::CredentialsProbablyRefused(closed)
            }
            Handshake::OpenOk { .. } if closed.code == ReplyCode::NOT_ALLOWED => {
                // RabbitMQ sends 530 both for a connection limit and for a refused virtual host.
                match closed.text.to_string_lossy().contains("connection limit (") {
                    true => HandshakeError::TooManyConnections(closed),
                    false => HandshakeError::VirtualHostRefused(closed),
                }
            }
            Handshake::OpenOk { frame_max } if by_stream_end && *frame_max < MIN_FRAME_MAX => {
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

/// Returns the frame size of a login method. Fails if the size exceeds [`LOGIN_MAX`].
pub(super) fn login_len(method: &impl MethodFields) -> Result<usize, HandshakeError> {
    match method_frame_len(method) {
        size if size > LOGIN_MAX => Err(HandshakeError::LoginTooLarge {
            size,
            max: LOGIN_MAX,
        }),
        size => Ok(size),
    }
}

/// Answers connection.tune, and opens the virtual host.
pub(super) fn recv_tune(
    tune: connection::Tune,
    options: &ConnectOptions,
) -> Result<(connection::TuneOk, connection::Open<'static>), HandshakeError> {
    let tune_ok = tune::choose(tune, options.wanted())?;
    let virtual_host = ShortStr::try_from(options.virtual_host.clone()).unwrap_or_default();
    let open = connection::Open {
        virtual_host,
        ..Default::default()
    };
    Ok((tune_ok, open))
}
