//! How channels and connections end.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::content::ContentError;
use amqp_codec::{DecodeError, MethodId, ReplyCode, ShortStr};

use super::text::{OneLine, short_text};
use crate::message::Publication;

/// A protocol violation by the peer. The client closes the channel with [`Violation::code`]. If the violation is not
/// confined to a channel, the client closes the connection instead.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Violation {
    /// Malformed bytes, or a frame beyond a limit.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// Content frames out of order or of the wrong size.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// A method that is not allowed in the state of its channel.
    #[error("unexpected {method} on channel {channel}")]
    UnexpectedMethod {
        /// The method.
        method: MethodId,
        /// The channel it came on.
        channel: u16,
    },
    /// A frame on a channel that is not open.
    #[error("frame on channel {0}, which is not open")]
    ChannelNotOpen(u16),
    /// An ack or nack for a publish that was never made.
    #[error("confirm for tag {tag}, the last publish was {last}")]
    UnknownConfirm {
        /// The tag.
        tag: u64,
        /// The last tag that was published.
        last: u64,
    },
    /// A delivery tag that is not above the previous one.
    #[error("delivery tag {0} is not above the previous one")]
    DeliveryTag(u64),
    /// More than [`Limits::handshake_bytes`](crate::Limits::handshake_bytes) before the connection was open.
    #[error("the handshake is longer than {max} bytes")]
    HandshakeTooLong {
        /// The limit.
        max: u32,
    },
    /// The incomplete messages of all channels together exceed
    /// [`Limits::assembly_bytes`](crate::Limits::assembly_bytes).
    #[error("more than {max} bytes of incomplete messages")]
    TooMuchInAssembly {
        /// The limit.
        max: usize,
    },
    /// The server sent too many methods that need a reply while a commit or rollback was pending. The client buffers
    /// its replies during that time, and the buffer exceeded
    /// [`Limits::held_reply_bytes`](crate::Limits::held_reply_bytes).
    #[error("more than {max} bytes of replies wait for the end of a commit or rollback")]
    TooManyHeldReplies {
        /// The limit.
        max: usize,
    },
}

impl Violation {
    /// The code to close the channel or connection with.
    pub fn code(&self) -> ReplyCode {
        match self {
            Violation::Decode(error) => error.reply_code(),
            Violation::Content(error) => error.reply_code(),
            Violation::UnexpectedMethod { .. } => ReplyCode::COMMAND_INVALID,
            Violation::ChannelNotOpen(_) => ReplyCode::CHANNEL_ERROR,
            Violation::UnknownConfirm { .. } | Violation::DeliveryTag(_) => {
                ReplyCode::PRECONDITION_FAILED
            }
            Violation::TooMuchInAssembly { .. } => ReplyCode::CONTENT_TOO_LARGE,
            Violation::HandshakeTooLong { .. } | Violation::TooManyHeldReplies { .. } => {
                ReplyCode::RESOURCE_ERROR
            }
        }
    }
}

/// Who ended a channel or connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Initiator {
    /// This program: it called close, or dropped the last handle.
    Client,
    /// This library, for example because the peer broke the protocol or a consumer exceeded its budget.
    Library,
    /// The server, by a close method.
    Server,
    /// The transport: end of stream, an I/O error, or a peer that was silent for too long.
    Transport,
}

impl fmt::Display for Initiator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Initiator::Client => "client",
            Initiator::Library => "client library",
            Initiator::Server => "server",
            Initiator::Transport => "transport",
        })
    }
}

/// How a channel or a connection ended.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Closed {
    /// Who ended it.
    pub initiator: Initiator,
    /// The reply code of the close method; 0 where there was none.
    pub code: ReplyCode,
    /// The reply text: bytes that are usually UTF-8.
    pub text: ShortStr<'static>,
    /// The method that the server objected to, if it named one.
    pub method: Option<MethodId>,
    /// The cause that this library detected, such as a protocol violation, an I/O error or a timeout.
    pub cause: Option<CloseCause>,
}

/// Why a channel or connection ended, if not by a close method of the server.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum CloseCause {
    /// The peer broke the protocol.
    #[error(transparent)]
    Violation(#[from] Violation),
    /// The peer ended the stream without closing the connection.
    #[error("the peer ended the stream")]
    EndOfStream,
    /// The transport failed.
    #[error("the transport failed: {0}")]
    Io(IoError),
    /// Nothing was received for two heartbeat intervals.
    #[error("nothing was received for {0:?}")]
    HeartbeatTimeout(Duration),
    /// The handshake took longer than its deadline.
    #[error("the handshake was not complete after {0:?}")]
    HandshakeTimeout(Duration),
    /// The peer did not answer a close in time.
    #[error("the peer did not answer the close in time")]
    CloseTimeout,
    /// The unread deliveries of a consumer exceed its budget.
    #[error("a consumer has more than {budget} bytes of unread deliveries")]
    ConsumerOverflow {
        /// The budget of the consumer in bytes.
        budget: usize,
    },
    /// The task of the connection was dropped, as happens when its runtime shuts down.
    #[error("the connection's task was dropped")]
    Abandoned,
    /// The connection ended, and the channel with it.
    #[error("the connection ended: {0}")]
    Connection(Arc<Closed>),
}

/// An I/O error that can be cloned.
#[derive(Debug, Clone)]
pub struct IoError(Arc<std::io::Error>);

impl IoError {
    /// The kind of the error.
    pub fn kind(&self) -> std::io::ErrorKind {
        self.0.kind()
    }

    /// The error itself.
    pub fn inner(&self) -> &std::io::Error {
        &self.0
    }
}

impl From<std::io::Error> for IoError {
    fn from(error: std::io::Error) -> Self {
        IoError(Arc::new(error))
    }
}

impl fmt::Display for IoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for IoError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source()
    }
}

/// Equal if both are the same error object.
impl PartialEq for IoError {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Closed {
    /// Closed by this program without a fault.
    pub(crate) fn by_client(code: ReplyCode, text: ShortStr<'static>) -> Self {
        Closed {
            initiator: Initiator::Client,
            code,
            text,
            method: None,
            cause: None,
        }
    }

    /// Closed by this library, not by a call of the program.
    pub(crate) fn by_library(code: ReplyCode, cause: CloseCause) -> Self {
        let text = short_text(&cause.to_string());
        Closed {
            initiator: Initiator::Library,
            code,
            text,
            method: None,
            cause: Some(cause),
        }
    }

    pub(crate) fn by_violation(violation: Violation) -> Self {
        Closed::by_library(violation.code(), CloseCause::Violation(violation))
    }

    pub(crate) fn by_server(code: ReplyCode, text: &ShortStr<'_>, method: MethodId) -> Self {
        let method = (method.class != 0 || method.method != 0).then_some(method);
        let text = text.clone().into_owned();
        Closed {
            initiator: Initiator::Server,
            code,
            text,
            method,
            cause: None,
        }
    }

    pub(crate) fn by_transport(cause: CloseCause) -> Self {
        Closed {
            initiator: Initiator::Transport,
            code: ReplyCode(0),
            text: ShortStr::default(),
            method: None,
            cause: Some(cause),
        }
    }

    /// The end of a channel whose connection ended.
    pub(crate) fn with_connection(connection: &Arc<Closed>) -> Self {
        Closed {
            cause: Some(CloseCause::Connection(connection.clone())),
            ..Closed::clone(connection)
        }
    }
}

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(CloseCause::Connection(closed)) = &self.cause {
            return write!(f, "ended with its connection, {closed}");
        }
        write!(f, "closed by the {}", self.initiator)?;
        match self.code.name() {
            _ if self.text.is_empty() && self.code == ReplyCode::REPLY_SUCCESS => {}
            // RabbitMQ begins its texts with the code's name.
            Some(name) if self.text.as_bytes().starts_with(name.as_bytes()) => {
                write!(f, ": {} {}", self.code.0, OneLine(&self.text))?;
            }
            _ if self.code == ReplyCode(0) && self.text.is_empty() => {}
            _ => write!(f, ": {} {}", self.code, OneLine(&self.text))?,
        }
        match (&self.method, &self.cause) {
            (Some(method), _) => write!(f, " (at {method})"),
            // If the library closed it, `text` already tells the cause.
            (None, Some(cause)) if self.initiator != Initiator::Library => write!(f, ": {cause}"),
            (None, _) => Ok(()),
        }
    }
}

impl Closed {
    /// Whether the server closed the channel or connection because of a publish with the exchange and routing key of
    /// `publication`. `alone` is true if no other publish was in flight.
    pub(crate) fn refuses(&self, publication: &Publication, alone: bool) -> bool {
        let of_publish = self.method == Some(MethodId::BASIC_PUBLISH);
        let about_address = matches!(self.code, ReplyCode::NOT_FOUND | ReplyCode::ACCESS_REFUSED);
        self.initiator == Initiator::Server
            && of_publish
            && (alone || about_address && self.names(publication))
    }

    /// Whether the reply text mentions the destination of `publication`. RabbitMQ names the exchange, as in "no
    /// exchange 'orders' in vhost '/'". If the user may not use a routing key, the text names that too: "access to
    /// topic 'order.new' in exchange 'orders' in vhost '/' refused".
    fn names(&self, publication: &Publication) -> bool {
        let exchange = match publication.exchange.is_empty() {
            true => "amq.default".into(),
            false => publication.exchange.to_string_lossy(),
        };
        let exchange = format!("exchange '{exchange}'");
        let text = self.text.to_string_lossy();
        match text.contains("access to topic '") {
            true => {
                let key = publication.routing_key.to_string_lossy();
                text.contains(&format!("access to topic '{key}' in {exchange}"))
            }
            false => text.contains(&exchange),
        }
    }
}

/// `Display` already shows `cause`, so `source` skips it and returns `cause.source()`.
impl std::error::Error for Closed {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.cause.as_ref()?.source()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Texts of the peer go to terminals and logs.
    #[test]
    fn texts_of_the_peer_are_escaped() {
        let shown = |text: &'static [u8]| {
            let text = ShortStr::try_from(text).expect("short");
            Closed::by_server(ReplyCode::NOT_FOUND, &text, MethodId::BASIC_PUBLISH).to_string()
        };
        assert_eq!(
            shown("NOT_FOUND - no exchange 'd\u{f6}ner'".as_bytes()),
            "closed by the server: 404 NOT_FOUND - no exchange 'd\u{f6}ner' (at basic.publish)"
        );
        assert_eq!(
            shown(b"NOT_FOUND\r\n2026 ERROR all is lost\x1b[2J\0\xff"),
            "closed by the server: 404 NOT_FOUND\\r\\n2026 ERROR all is lost\\u{1b}[2J\\0\u{fffd} (at basic.publish)"
        );
    }
}
