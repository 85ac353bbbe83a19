use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::{Chain, HandshakeError, NoControls, TlsError};

/// The client could not open a connection to any address.
#[derive(Debug, thiserror::Error)]
#[error("{}", list(.attempts))]
pub struct ConnectError {
    pub(super) attempts: Vec<Attempt>,
}

/// A failed attempt to connect to one address.
#[derive(Debug)]
#[non_exhaustive]
pub struct Attempt {
    /// The host as it was configured.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The resolved address. `None` if the name was not resolved.
    pub address: Option<SocketAddr>,
    /// Why the attempt failed.
    pub error: AttemptError,
}

/// Why an attempt to connect to one address failed. `{:#}` also shows the causes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AttemptError {
    /// The host name could not be resolved.
    Resolve(#[source] io::Error),
    /// The host name has no address.
    NoAddress,
    /// The TCP connection could not be established.
    #[error(transparent)]
    Connect(io::Error),
    /// The TLS handshake failed.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The AMQP handshake failed.
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// The attempt timed out. The time until the connect deadline is divided among the attempts. This attempt used up
    /// its share, or exceeded the handshake deadline.
    Timeout {
        /// The step that timed out.
        phase: Phase,
        /// The time that was allowed for the step.
        after: Duration,
    },
}

impl fmt::Display for AttemptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            _ if f.alternate() => Chain(self).fmt(f),
            AttemptError::Resolve(_) => f.write_str("the name cannot be resolved"),
            AttemptError::NoAddress => f.write_str("the name has no address"),
            AttemptError::Connect(error) => error.fmt(f),
            AttemptError::Tls(error) => error.fmt(f),
            AttemptError::Handshake(error) => error.fmt(f),
            AttemptError::Timeout { phase, after } => {
                write!(f, "{phase} took longer than {after:?}")
            }
        }
    }
}

/// A step in opening a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// Resolving the host name.
    Resolve,
    /// Connecting the socket.
    Connect,
    /// The TLS handshake.
    Tls,
    /// The AMQP handshake.
    Handshake,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Phase::Resolve => "resolving the name",
            Phase::Connect => "connecting",
            Phase::Tls => "the TLS handshake",
            Phase::Handshake => "the AMQP handshake",
        })
    }
}

impl ConnectError {
    /// Returns the failed attempts, in order.
    pub fn attempts(&self) -> &[Attempt] {
        &self.attempts
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Attempt {
            host,
            port,
            address,
            error,
        } = self;
        let error: &dyn fmt::Display = match error {
            AttemptError::Tls(error) if error.is_self_explanatory() => error,
            error => &Chain(error),
        };
        let host: String = NoControls(host).to_string();
        match address {
            Some(address) if address.ip().to_string() != host => {
                write!(f, "{host} ({address}): {error}")
            }
            Some(address) => write!(f, "{address}: {error}"),
            None if host.contains(':') => write!(f, "[{host}]:{port}: {error}"),
            None => write!(f, "{host}:{port}: {error}"),
        }
    }
}

pub(super) fn list(attempts: &[Attempt]) -> String {
    let attempts: Vec<_> = attempts.iter().map(Attempt::to_string).collect();
    attempts.join("; ")
}
