//! Errors of the AMQP handshake.

use std::fmt;
use std::sync::Arc;

use amqp_codec::link::TuneError;
use amqp_codec::{DecodeError, ProtocolHeader};

use super::Closed;
use super::reason::Reason;
use super::text::{Chain, Invisible};
use crate::auth::AuthError;
use crate::config::ConfigError;

/// The default `initial_frame_max` of RabbitMQ 4.1 and later: the largest frame before
/// connection.tune.
pub(crate) const USUAL_LOGIN_MAX: usize = 8192;

/// A step of the handshake. Errors use it to report where the handshake stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// The client has sent the protocol header and waits for connection.start.
    Start,
    /// The client has sent connection.start-ok and waits for connection.secure or connection.tune.
    Credentials,
    /// The client has sent connection.tune-ok and connection.open, and waits for connection.open-ok.
    Open,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Step::Start => "before connection.start",
            Step::Credentials => "after connection.start-ok",
            Step::Open => "after connection.open",
        })
    }
}

/// Why a connection could not be opened. `{:#}` also shows the causes.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The server answered with another protocol's header.
    Protocol(ProtocolHeader),
    /// The server expects TLS. Probably the port is wrong, or the URI should begin with `amqps`.
    TlsExpected,
    /// The first bytes from the server are neither a frame nor a protocol header.
    NotAmqp(DecodeError),
    /// The server speaks a version of AMQP that this library does not support.
    Version {
        /// Major version in connection.start.
        major: u8,
        /// Minor version in connection.start.
        minor: u8,
    },
    /// Client and server have no authentication mechanism in common, or the mechanism failed.
    #[error(transparent)]
    Authentication(#[from] AuthError),
    /// The server refused the credentials.
    CredentialsRefused(Arc<Closed>),
    /// The server ended the stream after it received the credentials, which probably means that it refused them. A
    /// server without the capability `authentication_failure_close` gives no reason when it refuses credentials.
    CredentialsProbablyRefused(#[source] Arc<Closed>),
    /// The virtual host does not exist, or the user has no permission to use it.
    VirtualHostRefused(Arc<Closed>),
    /// The server's connection limit for the node, the virtual host or the user has been reached.
    TooManyConnections(Arc<Closed>),
    /// Client and server cannot agree on frame size or number of channels.
    #[error(transparent)]
    Tune(#[from] TuneError),
    /// The server refused what the client asked for in connection.tune-ok, such as a `frame_max` below 8,192.
    TuneRefused(Arc<Closed>),
    /// The login frame (connection.start-ok or connection.secure-ok) has more than 128 KiB, so the client did not send
    /// it.
    LoginTooLarge {
        /// The size of the login frame in bytes, including the client properties.
        size: usize,
        /// The size of the largest login frame that the client sends.
        max: usize,
    },
    /// The server ended the connection after a login frame (connection.start-ok or connection.secure-ok) of more than
    /// 4,096 bytes. RabbitMQ accepts 8,192 bytes unless its `initial_frame_max` is raised, and 4,096 before 4.1.
    ///
    /// Above 8,192 bytes, `Client::connect` fails with this error and makes no further attempt. A reconnect keeps trying.
    LoginProbablyTooLarge {
        /// The size of the login frame in bytes, including the client properties.
        size: usize,
        /// How the connection ended.
        #[source]
        closed: Arc<Closed>,
    },
    /// The server ended the stream after the client asked for a frame_max below 8,192. RabbitMQ 4.1 and later require
    /// at least 8,192.
    FrameMaxProbablyRefused {
        /// The frame_max that the client asked for.
        frame_max: u32,
        /// How the connection ended.
        #[source]
        closed: Arc<Closed>,
    },
    /// The connection ended during the handshake.
    Closed {
        /// The step at which the handshake stopped.
        step: Step,
        /// How the connection ended.
        #[source]
        closed: Arc<Closed>,
    },
    /// The options given to [`proto::Connection::new`](crate::proto::Connection::new) are invalid. Nothing was sent.
    #[error(transparent)]
    Config(ConfigError),
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            _ if f.alternate() => Chain(self).fmt(f),
            HandshakeError::Protocol(header) => write!(f, "the server speaks {header}"),
            HandshakeError::TlsExpected => {
                f.write_str("the server expects TLS on this port (amqps)")
            }
            HandshakeError::NotAmqp(error) => write!(f, "the server does not speak AMQP: {error}"),
            HandshakeError::Version { major, minor } => {
                write!(f, "the server speaks AMQP {major}-{minor}")
            }
            HandshakeError::Authentication(error) => error.fmt(f),
            HandshakeError::CredentialsRefused(closed) => {
                write!(f, "the server refused the credentials: {closed}")
            }
            HandshakeError::CredentialsProbablyRefused(_) => f.write_str(
                "the stream ended after the credentials were sent: \
                 probably the server refused them",
            ),
            HandshakeError::VirtualHostRefused(closed) => write!(
                f,
                "the server refused the virtual host: {closed}{}{}",
                empty_name_hint(closed),
                invisible_hint(closed)
            ),
            HandshakeError::TooManyConnections(closed) => {
                write!(f, "the server allows no more connections: {closed}")
            }
            HandshakeError::Tune(error) => error.fmt(f),
            HandshakeError::TuneRefused(closed) => write!(
                f,
                "the server refused the frame_max, channel_max or heartbeat in connection.tune-ok: {closed}"
            ),
            HandshakeError::LoginTooLarge { size, max } => write!(
                f,
                "the login frame has {size} bytes including the client properties, but the client sends at most {max}"
            ),
            HandshakeError::LoginProbablyTooLarge { size, .. } => write!(
                f,
                "the connection ended after a login of {size} bytes: probably that exceeds the server's `initial_frame_max`, \
                 by default {USUAL_LOGIN_MAX} in RabbitMQ and 4096 before 4.1, or the server refused the credentials"
            ),
            HandshakeError::FrameMaxProbablyRefused { frame_max, .. } => write!(
                f,
                "the stream ended after a frame_max of {frame_max} was requested: probably the server requires at least 8192, as \
                 RabbitMQ does from 4.1 on"
            ),
            HandshakeError::Closed { step, .. } => write!(f, "the connection ended {step}"),
            HandshakeError::Config(error) => error.fmt(f),
        }
    }
}

/// Explains the empty virtual host, which people name by mistake.
pub(super) fn empty_name_hint(closed: &Closed) -> &'static str {
    match closed.reason == Reason::EmptyVirtualHost {
        true => {
            "; a trailing slash in a URI names the empty virtual host: for `/`, remove the slash or write `/%2f`"
        }
        false => "",
    }
}

/// Names an invisible character in the virtual host, if the broker quotes that name.
pub(super) fn invisible_hint(closed: &Closed) -> String {
    match closed.reason {
        Reason::InvisibleInName(found) => format!("; its name contains {}", Invisible(found)),
        _ => String::new(),
    }
}

impl HandshakeError {
    /// Returns how the connection ended, or `None` if the handshake failed for another reason.
    pub fn closed(&self) -> Option<&Closed> {
        self.end().map(|closed| &**closed)
    }

    pub(crate) fn end(&self) -> Option<&Arc<Closed>> {
        match self {
            HandshakeError::CredentialsRefused(closed)
            | HandshakeError::CredentialsProbablyRefused(closed)
            | HandshakeError::VirtualHostRefused(closed)
            | HandshakeError::TooManyConnections(closed)
            | HandshakeError::TuneRefused(closed)
            | HandshakeError::LoginProbablyTooLarge { closed, .. }
            | HandshakeError::FrameMaxProbablyRefused { closed, .. }
            | HandshakeError::Closed { closed, .. } => Some(closed),
            HandshakeError::Protocol(_)
            | HandshakeError::TlsExpected
            | HandshakeError::NotAmqp(_)
            | HandshakeError::Version { .. }
            | HandshakeError::Authentication(_)
            | HandshakeError::Tune(_)
            | HandshakeError::Config(_)
            | HandshakeError::LoginTooLarge { .. } => None,
        }
    }
}
