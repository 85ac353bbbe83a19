//! Why a handshake fails.

use std::fmt;
use std::sync::Arc;

use amqp_codec::link::TuneError;
use amqp_codec::{DecodeError, ProtocolHeader};

use super::Closed;
use crate::auth::AuthError;

/// A step of the handshake. Errors tell how far the handshake got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// The protocol header is sent, and the server replies with connection.start.
    Start,
    /// start-ok is sent, and the server replies with secure or tune.
    Credentials,
    /// tune-ok and open are sent, and the server replies with open-ok.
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

/// Why a connection could not be opened.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The server answered with another protocol's header.
    #[error("the server speaks AMQP {}.{}.{} (protocol id {})", .0.major, .0.minor, .0.revision, .0.id)]
    Protocol(ProtocolHeader),
    /// The server expects TLS. Probably the port is wrong, or the URI should begin with `amqps`.
    #[error("the server expects TLS on this port (amqps)")]
    TlsExpected,
    /// The first bytes from the server are neither a frame nor a protocol header.
    #[error("the server does not speak AMQP: {0}")]
    NotAmqp(DecodeError),
    /// The server speaks a version of AMQP that this library does not support.
    #[error("the server speaks AMQP {major}-{minor}")]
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
    #[error("the server refused the credentials: {0}")]
    CredentialsRefused(Arc<Closed>),
    /// The server ended the stream after it received the credentials. Probably it refused them: servers without the
    /// capability `authentication_failure_close` give no reason.
    #[error("the stream ended after the credentials were sent: probably the server refused them")]
    CredentialsProbablyRefused(#[source] Arc<Closed>),
    /// The virtual host does not exist, or the user may not use it.
    #[error("the server refused the virtual host: {0}")]
    VirtualHostRefused(Arc<Closed>),
    /// The node, the virtual host or the user has as many connections as the server allows.
    #[error("the server allows no more connections: {0}")]
    TooManyConnections(Arc<Closed>),
    /// Client and server cannot agree on frame size or number of channels.
    #[error(transparent)]
    Tune(#[from] TuneError),
    /// The login frame (credentials and client properties) is larger than any broker accepts. It was not sent.
    #[error(
        "the login has {size} bytes, client properties included, and brokers take {max} at most"
    )]
    LoginTooLarge {
        /// The size of the login's frame.
        size: usize,
        /// The largest login that brokers accept.
        max: usize,
    },
    /// The server ended the stream after a login of more than 4,096 bytes, the limit of RabbitMQ before 4.1.
    #[error(
        "the stream ended after a login of {size} bytes: probably the server takes only 4096, as RabbitMQ does before 4.1, \
         or it refused the credentials"
    )]
    LoginProbablyTooLarge {
        /// The size of the login's frame, client properties included.
        size: usize,
        /// How the connection ended.
        #[source]
        closed: Arc<Closed>,
    },
    /// The server ended the stream after the client asked for a frame_max below 8,192, the minimum of RabbitMQ since
    /// 4.1.
    #[error(
        "the stream ended after a frame_max of {frame_max} was requested: probably the server requires at least 8192, as \
         RabbitMQ does from 4.1 on"
    )]
    FrameMaxProbablyRefused {
        /// The frame_max that the client asked for.
        frame_max: u32,
        /// How the connection ended.
        #[source]
        closed: Arc<Closed>,
    },
    /// The connection ended.
    #[error("the connection ended {step}")]
    Closed {
        /// How far the handshake had got.
        step: Step,
        /// How the connection ended.
        #[source]
        closed: Arc<Closed>,
    },
}

impl HandshakeError {
    /// How the connection ended, if that is the reason.
    pub fn closed(&self) -> Option<&Closed> {
        self.end().map(|closed| &**closed)
    }

    pub(crate) fn end(&self) -> Option<&Arc<Closed>> {
        match self {
            HandshakeError::CredentialsRefused(closed)
            | HandshakeError::CredentialsProbablyRefused(closed)
            | HandshakeError::VirtualHostRefused(closed)
            | HandshakeError::TooManyConnections(closed)
            | HandshakeError::LoginProbablyTooLarge { closed, .. }
            | HandshakeError::FrameMaxProbablyRefused { closed, .. }
            | HandshakeError::Closed { closed, .. } => Some(closed),
            HandshakeError::Protocol(_)
            | HandshakeError::TlsExpected
            | HandshakeError::NotAmqp(_)
            | HandshakeError::Version { .. }
            | HandshakeError::Authentication(_)
            | HandshakeError::Tune(_)
            | HandshakeError::LoginTooLarge { .. } => None,
        }
    }
}
