//! The outcome of a publish.

use std::fmt;
use std::sync::Arc;

use amqp_codec::{ReplyCode, ShortStr};

use crate::counts::Counts;
use crate::error::{Closed, OneLine};
use crate::message::Publication;

/// The outcome of one publish on a channel in confirm mode. Every publish has exactly one.
///
/// The message comes back with every outcome other than [`Acked`](Outcome::Acked), so that it can be
/// retried, parked or reported without keeping a copy.
#[derive(Debug, Clone, PartialEq)]
#[must_use = "only the outcome says whether the broker has the message"]
pub enum Outcome {
    /// The broker took responsibility for the message. The broker also acks a message that is not mandatory and that no
    /// queue took; that message is lost.
    Acked,
    /// The message was mandatory and no queue took it. Retrying helps only after the topology was changed.
    Returned(Box<Returned>),
    /// The broker refused responsibility: a failure on its side, or a full queue that rejects publishes.
    /// Retry after a delay. If the message was routed to several queues, some of those queues may have it.
    Nacked(Box<Publication>),
    /// It is unknown whether the broker has the message. Retry with the same message id; the message may then arrive
    /// twice. After [`UnknownReason::Refused`], correct the publish first. If the channel or connection ended, retry on
    /// a new one.
    Unknown {
        /// The message and its address.
        publication: Box<Publication>,
        /// Why nothing is known.
        reason: UnknownReason,
    },
}

/// The outcome, without the message.
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Acked => f.write_str("the broker has the message"),
            Outcome::Returned(returned) => returned.fmt(f),
            Outcome::Nacked(_) => f.write_str("the broker did not take the message"),
            Outcome::Unknown { reason, .. } => {
                write!(
                    f,
                    "it is unknown whether the broker has the message: {reason}"
                )
            }
        }
    }
}

/// An outcome can be the source of an [`Error`](crate::error::Error).
impl std::error::Error for Outcome {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.closed().map(|closed| closed as _)
    }
}

impl Outcome {
    /// How the channel or connection ended, if that is why the outcome is unknown.
    pub fn closed(&self) -> Option<&Closed> {
        match self {
            Outcome::Unknown { reason, .. } => reason.closed(),
            Outcome::Acked | Outcome::Returned(_) | Outcome::Nacked(_) => None,
        }
    }

    /// Whether the broker took responsibility for the message.
    pub fn is_acked(&self) -> bool {
        matches!(self, Outcome::Acked)
    }

    /// The message and its address, for every outcome but [`Acked`](Outcome::Acked).
    pub fn into_publication(self) -> Option<Publication> {
        match self {
            Outcome::Acked => None,
            Outcome::Returned(returned) => Some(returned.publication),
            Outcome::Nacked(publication) | Outcome::Unknown { publication, .. } => {
                Some(*publication)
            }
        }
    }
}

/// Why the outcome of a publish is unknown.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum UnknownReason {
    /// No confirm came within the channel's confirm timeout. A later confirm only counts as [`late`](Counts::late).
    TimedOut,
    /// The broker closed the channel or connection because of this publish. The client infers this if the text of a 403
    /// or 404 names the exchange of the publish, or if no other publish was in flight. The broker would refuse the same
    /// publish again. The message may still be in a queue: if an exchange is deleted while publishes to it are in
    /// flight, the broker may already have routed some of them.
    Refused(Arc<Closed>),
    /// The channel ended before the confirm came. If the broker closed it because of an error, another request on the
    /// channel probably caused that error.
    ChannelClosed(Arc<Closed>),
    /// The connection ended before the confirm came.
    ConnectionClosed {
        /// How the connection ended.
        closed: Arc<Closed>,
        /// Whether any byte of the publish was written to the socket. If not, the broker does not have the message.
        written: bool,
    },
    /// The broker returned a message without the header [`RETURN_NUMBER`](crate::RETURN_NUMBER). It may be this
    /// message, or another mandatory message that was in flight.
    UnknownReturn,
    /// This library has no record of the publish. That is a bug; please report it.
    Untracked,
}

/// Shows only the reason. [`closed`](UnknownReason::closed) returns how the channel or connection ended.
impl fmt::Display for UnknownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UnknownReason::TimedOut => "no confirm came in time",
            UnknownReason::Refused(_) => "the broker refused the publish",
            UnknownReason::ChannelClosed(_) => "the channel ended before the confirm came",
            UnknownReason::ConnectionClosed { written: true, .. } => {
                "the connection ended before the confirm came"
            }
            UnknownReason::ConnectionClosed { written: false, .. } => {
                "the connection ended before the message was sent"
            }
            UnknownReason::UnknownReturn => "the broker returned a message that may be this one",
            UnknownReason::Untracked => "the client has no record of the publish (a bug)",
        })
    }
}

impl UnknownReason {
    /// How the channel or connection ended, if that is the reason.
    pub fn closed(&self) -> Option<&Closed> {
        match self {
            UnknownReason::TimedOut | UnknownReason::UnknownReturn | UnknownReason::Untracked => {
                None
            }
            UnknownReason::Refused(closed)
            | UnknownReason::ChannelClosed(closed)
            | UnknownReason::ConnectionClosed { closed, .. } => Some(closed),
        }
    }

    /// Whether the broker refused this publish, and would refuse it again.
    pub fn is_refusal(&self) -> bool {
        matches!(self, UnknownReason::Refused(_))
    }
}

/// A message the broker returned because no queue took it.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Returned {
    /// Why: [`ReplyCode::NO_ROUTE`] from RabbitMQ.
    pub code: ReplyCode,
    /// The reason in the broker's words; bytes that are usually UTF-8.
    pub text: ShortStr<'static>,
    /// The message, its exchange and its routing key. In an [`Outcome`], these are the values passed to `publish`. A
    /// return that matches no publish in flight has the values that the broker sent back.
    pub publication: Publication,
    /// The number of the publish on its channel ([`Confirm::sequence_number`](crate::Confirm)). `None` outside confirm
    /// mode, or if the returned message does not contain it.
    pub number: Option<u64>,
    /// Whether the broker also acked or nacked the publish.
    pub followed_by: FollowedBy,
}

/// The reason of the return, without the message.
impl fmt::Display for Returned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (code, text) = (self.code.0, OneLine(&self.text));
        write!(f, "no queue took the message: {code} {text}")
    }
}

/// Whether the broker also acked or nacked a publish that it returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowedBy {
    /// An ack. RabbitMQ always sends one.
    Ack,
    /// A nack. Other brokers may send one.
    Nack,
    /// Neither. The confirm timed out, the channel or connection ended first, or the channel is not in confirm mode.
    Nothing,
}

impl Counts {
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "a u64 does not overflow by counting publishes"
    )]
    pub(crate) fn add(&mut self, outcome: &Outcome) {
        let count = match outcome {
            Outcome::Acked => &mut self.acked,
            Outcome::Returned(_) => &mut self.returned,
            Outcome::Nacked(_) => &mut self.nacked,
            Outcome::Unknown { .. } => &mut self.unknown,
        };
        *count += 1;
    }
}
