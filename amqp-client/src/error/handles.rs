use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{MethodId, TooLong};

use super::connect::list;
use super::{
    Attempt, AttemptError, Chain, Closed, ConnectError, HandshakeError, Initiator, NotSent,
    PublishError, TlsError, UsageError,
};
use crate::config::ConfigError;
use crate::counts::Counts;
use crate::error::RequestError;
use crate::message::Publication;
use crate::outcome::Outcome;
use crate::uri::UriError;

/// The error type of the asynchronous handles, such as `Connection` and `Channel`. [`kind`](Error::kind) returns the
/// category of the error, and [`source`](std::error::Error::source) returns the typed cause.
///
/// Formatting with `{}` shows only this error. `{:#}` appends the causes on the same line.
pub struct Error(Box<Repr>);

/// The category of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The options or the URI are invalid. Source: `UriError` or `ConfigError`.
    Config,
    /// The client could not open a connection to any address. Source: [`ConnectError`].
    Connect,
    /// The TLS handshake with a server failed. Source: [`ConnectError`]; see [`Error::tls`].
    Tls,
    /// The AMQP handshake with a server failed. Source: [`HandshakeError`].
    Handshake,
    /// The connection is not open any more. See [`Error::closed`].
    ConnectionClosed,
    /// The channel is not open any more. See [`Error::closed`].
    ChannelClosed,
    /// A deadline has passed. For the connect deadline, the source is [`ConnectError`].
    Timeout,
    /// The call is invalid, and nothing was sent. Source: [`UsageError`].
    Usage,
    /// A message was not sent. [`Error::into_publication`] returns the message. Source: [`NotSent`].
    NotSent,
    /// A value cannot be written as JSON, or a body is not JSON of the requested type. Source: `serde_json::Error`.
    #[cfg(feature = "serde")]
    Json,
    /// A transaction was not committed, or the result of the commit is unknown. Source: [`CommitError`].
    Commit,
    /// A publish was not acked. Source: [`Outcome`] for a single publish, or [`NotAcked`] for several publishes.
    NotAcked,
    /// An application error was wrapped with [`Error::other`]. The text and the source come from the wrapped error.
    Other,
}

/// An operation that has a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Opening a connection.
    Connect,
    /// Waiting for the reply to the given method.
    Reply(MethodId),
    /// Waiting for publisher confirms.
    Confirms,
    /// Closing the connection.
    Close,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Operation::Connect => f.write_str("connecting"),
            Operation::Reply(method) => write!(f, "the reply to {method}"),
            Operation::Confirms => f.write_str("the confirms"),
            Operation::Close => f.write_str("closing"),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum Repr {
    #[error("the URI cannot be used")]
    Uri(#[source] UriError),
    #[error("the options cannot be used")]
    Config(#[source] ConfigError),
    #[error("cannot connect")]
    Connect(#[source] ConnectError),
    #[error("connecting took longer than {after:?}")]
    ConnectTimeout {
        after: Duration,
        #[source]
        error: ConnectError,
    },
    #[error("the connection was not opened")]
    Handshake {
        #[source]
        error: HandshakeError,
        /// The failed connection attempts. The list is empty if the caller opened the transport.
        attempts: Vec<Attempt>,
    },
    #[error("the connection is not open")]
    ConnectionClosed(#[source] Arc<Closed>),
    #[cfg(feature = "client")]
    #[error("{0}")]
    ClosedBecause(String, #[source] Arc<Closed>),
    #[error("the channel is not open")]
    ChannelClosed(#[source] Arc<Closed>),
    #[error("{operation} took longer than {after:?}")]
    Timeout {
        operation: Operation,
        after: Duration,
    },
    #[error("the call cannot be made")]
    Usage(#[source] UsageError),
    #[error("the message was not sent")]
    NotSent {
        #[source]
        reason: NotSent,
        publication: Box<Publication>,
    },
    #[cfg(feature = "serde")]
    #[error("the body cannot be converted to or from JSON")]
    Json(#[source] serde_json::Error),
    #[error("the commit failed")]
    Commit(#[source] CommitError),
    #[error("the message was not acked")]
    Outcome(#[source] Outcome),
    #[error("not all messages were acked")]
    NotAcked(#[source] NotAcked),
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
}

/// The outcome counts for a group of publishes in which at least one publish was not acked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{} of {} publishes were not acked: {} returned, {} nacked, {} unknown", .0.settled() - .0.acked, .0.settled(), .0.returned, .0.nacked, .0.unknown)]
pub struct NotAcked(pub Counts);

/// Why a commit did not succeed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError {
    /// The channel ended before the broker processed the commit. No part of the transaction took effect.
    #[error("the transaction was not committed")]
    NotCommitted(#[source] UsageError),
    /// The broker refused the commit. RabbitMQ may still have applied a part of the transaction: if one queue rejects a
    /// message (`x-overflow=reject-publish`), other queues may have received their messages.
    #[error("the broker refused the commit")]
    Refused(#[source] Arc<Closed>),
    /// It is unknown whether the transaction took effect. The commit was sent, but no reply arrived before the deadline
    /// passed or the channel or connection ended.
    #[error("it is unknown whether the transaction was committed")]
    Unknown(#[source] Arc<Error>),
}

impl CommitError {
    /// Classifies a commit that got no commit-ok, based on how the channel or connection ended.
    pub(crate) fn from_request(error: RequestError) -> Self {
        match error {
            RequestError::ChannelClosed { closed, .. } if closed.initiator == Initiator::Server => {
                match closed.method {
                    Some(MethodId::TX_COMMIT) => CommitError::Refused(closed),
                    // An earlier method failed, and the broker ignored the commit.
                    Some(method) if method.name().is_some() => {
                        CommitError::NotCommitted(UsageError::ChannelClosed(closed))
                    }
                    Some(_) | None => CommitError::unknown(UsageError::ChannelClosed(closed)),
                }
            }
            RequestError::Usage(error) => CommitError::NotCommitted(error),
            ended => CommitError::unknown(ended),
        }
    }

    pub(crate) fn unknown(error: impl Into<Error>) -> Self {
        CommitError::Unknown(Arc::new(error.into()))
    }
}

impl Error {
    /// Wraps an application error, for use in a function that must return this error type.
    pub fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Repr::Other(error.into()).into()
    }

    pub(crate) fn timeout(operation: Operation, after: Duration) -> Self {
        Repr::Timeout { operation, after }.into()
    }

    /// The broker has closed the connection. `text` says which call has caused that.
    #[cfg(feature = "client")]
    pub(crate) fn closed_because(text: String, closed: &Closed) -> Self {
        Repr::ClosedBecause(text, Arc::new(closed.clone())).into()
    }

    /// Copies the error for one more caller. Only the errors of calls on an open connection keep their kind.
    #[cfg(feature = "client")]
    pub(crate) fn duplicate(&self) -> Self {
        match &*self.0 {
            Repr::ConnectionClosed(closed) => Repr::ConnectionClosed(closed.clone()).into(),
            Repr::ChannelClosed(closed) => Repr::ChannelClosed(closed.clone()).into(),
            Repr::Timeout { operation, after } => Error::timeout(*operation, *after),
            Repr::Usage(error) => Repr::Usage(error.clone()).into(),
            _ => Error::other(format!("{self:#}")),
        }
    }

    /// Builds the error for the case that every connection attempt failed. If the connect deadline has passed,
    /// `expired_deadline` holds the time that was allowed for connecting.
    pub(crate) fn not_connected(
        attempts: Vec<Attempt>,
        expired_deadline: Option<Duration>,
    ) -> Self {
        let handshake = attempts
            .iter()
            .rev()
            .find_map(|attempt| match &attempt.error {
                AttemptError::Handshake(error) => Some(error.clone()),
                _ => None,
            });
        match (expired_deadline, handshake) {
            (Some(after), _) => Repr::ConnectTimeout {
                after,
                error: ConnectError { attempts },
            },
            (None, Some(error)) => Repr::Handshake { error, attempts },
            (None, None) => Repr::Connect(ConnectError { attempts }),
        }
        .into()
    }

    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        match &*self.0 {
            Repr::Uri(_) | Repr::Config(_) => ErrorKind::Config,
            Repr::Connect(_) if self.tls().is_some() => ErrorKind::Tls,
            Repr::Connect(_) => ErrorKind::Connect,
            Repr::Handshake { .. } => ErrorKind::Handshake,
            Repr::ConnectionClosed(_) => ErrorKind::ConnectionClosed,
            #[cfg(feature = "client")]
            Repr::ClosedBecause(..) => ErrorKind::ConnectionClosed,
            Repr::ChannelClosed(_) => ErrorKind::ChannelClosed,
            Repr::ConnectTimeout { .. } | Repr::Timeout { .. } => ErrorKind::Timeout,
            Repr::Usage(_) => ErrorKind::Usage,
            Repr::NotSent { .. } => ErrorKind::NotSent,
            #[cfg(feature = "serde")]
            Repr::Json(_) => ErrorKind::Json,
            Repr::Commit(_) => ErrorKind::Commit,
            Repr::Outcome(_) | Repr::NotAcked(_) => ErrorKind::NotAcked,
            Repr::Other(_) => ErrorKind::Other,
        }
    }

    /// The counts of the outcomes, if the source of this error is [`NotAcked`].
    pub fn not_acked(&self) -> Option<Counts> {
        match &*self.0 {
            Repr::NotAcked(NotAcked(counts)) => Some(*counts),
            _ => None,
        }
    }

    /// Returns the operation that timed out, or `None` if no timeout caused this error.
    pub fn operation(&self) -> Option<Operation> {
        match &*self.0 {
            Repr::ConnectTimeout { .. } => Some(Operation::Connect),
            Repr::Timeout { operation, .. } => Some(*operation),
            Repr::Commit(CommitError::Unknown(error)) => error.operation(),
            _ => None,
        }
    }

    /// Returns how the channel or connection ended, or `None` if this error has another cause.
    pub fn closed(&self) -> Option<&Closed> {
        match &*self.0 {
            Repr::ConnectionClosed(closed)
            | Repr::ChannelClosed(closed)
            | Repr::Commit(
                CommitError::Refused(closed)
                | CommitError::NotCommitted(
                    UsageError::ChannelClosed(closed) | UsageError::ConnectionClosed(closed),
                ),
            ) => Some(closed),
            #[cfg(feature = "client")]
            Repr::ClosedBecause(_, closed) => Some(closed),
            Repr::Commit(CommitError::Unknown(error)) => error.closed(),
            Repr::NotSent { reason, .. } => reason.closed(),
            Repr::Outcome(outcome) => outcome.closed(),
            Repr::Handshake { error, .. } => error.closed(),
            #[cfg(feature = "serde")]
            Repr::Json(_) => None,
            Repr::Uri(_)
            | Repr::Config(_)
            | Repr::Connect(_)
            | Repr::ConnectTimeout { .. }
            | Repr::Timeout { .. }
            | Repr::Usage(_)
            | Repr::Commit(CommitError::NotCommitted(_))
            | Repr::NotAcked(_)
            | Repr::Other(_) => None,
        }
    }

    /// Returns why the AMQP handshake failed, or `None` if this is not a handshake error.
    pub fn handshake(&self) -> Option<&HandshakeError> {
        match &*self.0 {
            Repr::Handshake { error, .. } => Some(error),
            _ => None,
        }
    }

    /// Returns the failed connection attempts, in order. The slice is empty unless this error comes from connecting.
    pub fn attempts(&self) -> &[Attempt] {
        match &*self.0 {
            Repr::Connect(error) | Repr::ConnectTimeout { error, .. } => error.attempts(),
            Repr::Handshake { attempts, .. } => attempts,
            _ => &[],
        }
    }

    /// Returns the TLS error of the last connection attempt that failed because of TLS, if any.
    pub fn tls(&self) -> Option<&TlsError> {
        self.attempts()
            .iter()
            .rev()
            .find_map(|attempt| match &attempt.error {
                AttemptError::Tls(error) => Some(error),
                _ => None,
            })
    }

    /// Returns the publication that was not sent or not acked. Returns `None` for other errors.
    pub fn into_publication(self) -> Option<Publication> {
        match *self.0 {
            Repr::NotSent { publication, .. } => Some(*publication),
            Repr::Outcome(outcome) => outcome.into_publication(),
            _ => None,
        }
    }
}

/// Shows the error. With `{:#}`, also shows the causes and every address that was tried.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !f.alternate() {
            return self.0.fmt(f);
        }
        Chain(&*self.0).fmt(f)?;
        match &*self.0 {
            Repr::Handshake { attempts, .. } if attempts.len() > 1 => {
                write!(f, " (all attempts: {})", list(attempts))
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source()
    }
}

impl From<Repr> for Error {
    fn from(repr: Repr) -> Self {
        Error(Box::new(repr))
    }
}

impl From<UriError> for Error {
    fn from(error: UriError) -> Self {
        Repr::Uri(error).into()
    }
}

impl From<std::convert::Infallible> for Error {
    fn from(never: std::convert::Infallible) -> Self {
        match never {}
    }
}

impl From<ConfigError> for Error {
    fn from(error: ConfigError) -> Self {
        Repr::Config(error).into()
    }
}

impl From<HandshakeError> for Error {
    fn from(error: HandshakeError) -> Self {
        Repr::Handshake {
            error,
            attempts: Vec::new(),
        }
        .into()
    }
}

impl From<PublishError> for Error {
    fn from(error: PublishError) -> Self {
        let PublishError {
            reason,
            publication,
        } = error;
        Repr::NotSent {
            reason,
            publication,
        }
        .into()
    }
}

#[cfg(feature = "serde")]
impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Repr::Json(error).into()
    }
}

impl From<CommitError> for Error {
    fn from(error: CommitError) -> Self {
        Repr::Commit(error).into()
    }
}

impl From<NotAcked> for Error {
    fn from(error: NotAcked) -> Self {
        Repr::NotAcked(error).into()
    }
}

impl Outcome {
    /// Converts the outcome to a `Result`, so that `?` can be used. Returns `Ok` if the broker acked the message.
    /// Otherwise, call [`into_publication`](Error::into_publication) on the error to get the message back.
    ///
    /// ```no_run
    /// use amqp_client::{ConfirmChannel, Error, Message};
    ///
    /// # async fn example(channel: ConfirmChannel) -> Result<(), Error> {
    /// let order = Message::new("{}").persistent().mandatory();
    /// channel.publish("orders", "order.created", order).await?.await.into_result()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`ErrorKind::NotAcked`] for every outcome except `Acked`.
    pub fn into_result(self) -> Result<(), Error> {
        match self {
            Outcome::Acked => Ok(()),
            outcome => Err(Repr::Outcome(outcome).into()),
        }
    }
}

/// Converts the error that a consumer returns when its channel ends.
impl From<Arc<Closed>> for Error {
    fn from(closed: Arc<Closed>) -> Self {
        Repr::ChannelClosed(closed).into()
    }
}

impl From<TooLong> for Error {
    fn from(error: TooLong) -> Self {
        UsageError::from(error).into()
    }
}

impl From<UsageError> for Error {
    fn from(error: UsageError) -> Self {
        match error {
            UsageError::ConnectionClosed(closed) => Repr::ConnectionClosed(closed),
            UsageError::ChannelClosed(closed) => Repr::ChannelClosed(closed),
            error => Repr::Usage(error),
        }
        .into()
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::ConnectionClosed { closed, .. } => Repr::ConnectionClosed(closed).into(),
            RequestError::ChannelClosed { closed, .. } => Repr::ChannelClosed(closed).into(),
            RequestError::Usage(error) => error.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use amqp_codec::{ReplyCode, ShortStr};

    use super::*;
    use crate::error::{CloseCause, Step};
    use crate::message::Message;
    use crate::outcome::UnknownReason;

    fn closed() -> Arc<Closed> {
        let text = ShortStr::from_static("NOT_FOUND - no exchange 'x'");
        let method = MethodId::BASIC_PUBLISH;
        Arc::new(Closed::by_server(ReplyCode::NOT_FOUND, &text, method))
    }

    fn closed_by_reset() -> Arc<Closed> {
        let reset = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
        let cause = CloseCause::Io(reset.into());
        Arc::new(Closed::by_transport(cause))
    }

    fn publication() -> Box<Publication> {
        Box::new(Publication {
            exchange: ShortStr::default(),
            routing_key: ShortStr::default(),
            message: Message::new(""),
        })
    }

    #[test]
    fn an_error_does_not_repeat_its_source() {
        let unsent = PublishError {
            reason: UsageError::ChannelClosed(closed()).into(),
            publication: publication(),
        };
        let unknown = Outcome::Unknown {
            publication: publication(),
            reason: UnknownReason::ChannelClosed(closed_by_reset()),
        };
        let step = Step::Open;
        let no_reply = Error::timeout(
            Operation::Reply(MethodId::TX_COMMIT),
            Duration::from_secs(30),
        );
        let errors: [(Error, &str); 9] = [
            (Error::other("no token"), "no token"),
            (
                CommitError::unknown(no_reply).into(),
                "the commit failed: it is unknown whether the transaction was committed: the reply to tx.commit took \
                 longer than 30s",
            ),
            (
                unsent.into(),
                "the message was not sent: the channel is closed by the server: 404 NOT_FOUND - no exchange 'x' (at \
                 basic.publish)",
            ),
            (
                unknown.into_result().unwrap_err(),
                "the message was not acked: it is unknown whether the broker has the message: the channel ended before the \
                 confirm came: closed by the transport: the transport failed: connection reset",
            ),
            (
                CommitError::Refused(closed_by_reset()).into(),
                "the commit failed: the broker refused the commit: closed by the transport: the transport failed: connection \
                 reset",
            ),
            (
                HandshakeError::Closed {
                    step,
                    closed: closed(),
                }
                .into(),
                "the connection was not opened: the connection ended after connection.open: closed by the server: 404 \
                 NOT_FOUND - no exchange 'x' (at basic.publish)",
            ),
            (
                UsageError::ChannelClosed(closed()).into(),
                "the channel is not open: closed by the server: 404 NOT_FOUND - no exchange 'x' (at basic.publish)",
            ),
            (
                TooLong { len: 300 }.into(),
                "the call cannot be made: the string has 300 bytes, and at most 255 can be sent",
            ),
            (
                Error::timeout(Operation::Confirms, Duration::from_secs(1)),
                "the confirms took longer than 1s",
            ),
        ];
        for (error, expected) in errors {
            assert_eq!(format!("{error:#}"), expected);
            let mut next: Option<&dyn std::error::Error> = Some(&error);
            while let Some(error) = next {
                next = error.source();
                if let Some(source) = next {
                    let (text, source) = (error.to_string(), source.to_string());
                    assert!(!text.contains(&source), "{text:?} repeats {source:?}");
                }
            }
        }
    }

    #[test]
    fn a_failed_commit_tells_how_its_channel_ended() {
        for usage in [
            UsageError::ChannelClosed(closed()),
            UsageError::ConnectionClosed(closed()),
        ] {
            let errors: [Error; 3] = [
                usage.clone().into(),
                CommitError::unknown(usage.clone()).into(),
                CommitError::NotCommitted(usage).into(),
            ];
            for error in errors {
                assert_eq!(error.closed(), Some(&*closed()), "{error:#}");
            }
        }
    }

    #[test]
    fn a_failed_commit_tells_what_took_too_long() {
        let operation = Operation::Reply(MethodId::TX_COMMIT);
        let late = CommitError::unknown(Error::timeout(operation, Duration::from_secs(1)));
        assert_eq!(Error::from(late).operation(), Some(operation));
    }
}
