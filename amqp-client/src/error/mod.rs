//! The error types.
//!
//! The asynchronous handles, such as `Connection` and `Channel`, return [`Error`]. An `Error` wraps a typed cause.
//! There are types for malformed bytes ([`DecodeError`](amqp_codec::DecodeError)), protocol violations by the peer
//! ([`Violation`]), the end of a channel or connection ([`Closed`]) and invalid calls ([`UsageError`]).
//!
//! Print any of these errors with `{:#}` to see its causes too, on the same line.

mod call;
mod closed;
pub(crate) mod handshake;
pub(crate) mod reason;
mod reply_text;
mod text;
mod too_large;

pub(crate) use call::STALLED;
pub use call::{NotSent, PublishError, RequestError, UsageError};
pub(crate) use closed::{BrokerText, Refiner};
pub use closed::{CloseCause, Closed, Initiator, IoError, Violation};
pub use handshake::{HandshakeError, Step};
pub(crate) use text::{Chain, Invisible, NoControls, OneLine, is_invisible, short_text};
pub use too_large::MessageTooLarge;

pub use amqp_codec::link::TuneError;

#[cfg(feature = "tokio")]
pub use connect::{Attempt, AttemptError, ConnectError, Phase};
#[cfg(feature = "tokio")]
pub use handles::{CommitError, Error, ErrorKind, NotAcked, Operation, RefusedCommit};
#[cfg(feature = "rustls")]
pub(crate) use tls::NO_COMMON_ALGORITHM;
#[cfg(feature = "tokio")]
pub use tls::{TlsError, TlsReason};

#[cfg(feature = "tokio")]
mod connect;
/// The errors of the asynchronous handles.
#[cfg(feature = "tokio")]
mod handles;
#[cfg(feature = "tokio")]
mod tls;
