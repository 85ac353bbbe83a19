//! The error of a commit.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

use amqp_codec::MethodId;

use super::Error;
use crate::error::{BrokerText, Chain, Closed, Initiator, RequestError, UsageError};
use crate::message::Publication;

/// Why a commit did not succeed. `{:#}` also shows the causes.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum CommitError {
    /// The channel ended before the broker processed the commit, or a delivery of the transaction can no longer be
    /// settled on it. No part of the transaction took effect.
    NotCommitted(UsageError),
    /// The broker refused the commit. RabbitMQ may still have applied a part of the transaction: if one queue rejects a
    /// message (`x-overflow=reject-publish`), other queues may have received their messages, and the acks are in effect.
    Refused(RefusedCommit),
    /// It is unknown whether the transaction, or a part of it, took effect. The commit was sent,
    /// but no reply arrived before the deadline passed or the channel or connection ended. In a
    /// commit with confirms, a queue may also have rejected a message.
    Unknown(Arc<Error>),
    /// The commit was not sent: a queue with `reject-publish` has no room for its messages, or a
    /// message that the client had kept for it could not be sent in time, for example on a blocked
    /// connection. No part of the transaction took effect. `TxChannel` does not return this.
    NotSent(Arc<Error>),
}

/// A commit that the broker has refused.
#[derive(Clone)]
#[non_exhaustive]
pub struct RefusedCommit {
    /// How the broker has closed the channel.
    pub closed: Arc<Closed>,
    /// All messages of a commit of `Client::consume_tx`. Their deliveries do not come again, and the
    /// broker does not say which messages it has stored. So publish them again, with their ids.
    ///
    /// The list is empty for other transactions, which keep no copies.
    pub publications: Vec<Publication>,
}

impl fmt::Debug for RefusedCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RefusedCommit")
            .field("closed", &self.closed)
            .field("publications_len", &self.publications.len())
            .finish()
    }
}

impl CommitError {
    pub(super) fn refused(closed: Arc<Closed>) -> Self {
        CommitError::Refused(RefusedCommit {
            closed,
            publications: Vec::new(),
        })
    }

    /// Classifies a commit that got no commit-ok, based on how the channel or connection ended.
    pub(crate) fn from_request(error: RequestError) -> Self {
        match error {
            RequestError::ChannelClosed { closed, .. } if closed.initiator == Initiator::Server => {
                match closed.method {
                    Some(MethodId::TX_COMMIT) => CommitError::refused(closed),
                    // An earlier method failed, and the broker ignored the commit.
                    Some(_) if closed.is_answer => {
                        CommitError::NotCommitted(UsageError::ChannelClosed(closed))
                    }
                    // The broker has closed on its own, perhaps while it was committing.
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

    /// Corrects an error that claims no effect, if a part of the commit may have had one.
    pub(crate) fn after_partial_effect(self) -> Self {
        match self {
            CommitError::NotCommitted(cause) => CommitError::unknown(cause),
            CommitError::NotSent(cause) => CommitError::Unknown(cause),
            CommitError::Refused(_) | CommitError::Unknown(_) => self,
        }
    }
}

impl StdError for CommitError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            CommitError::NotCommitted(error) => Some(error),
            CommitError::Refused(refused) => Some(&refused.closed),
            CommitError::Unknown(error) | CommitError::NotSent(error) => Some(error),
        }
    }
}

impl fmt::Display for CommitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            _ if f.alternate() => Chain(self).fmt(f),
            CommitError::NotCommitted(error) => {
                write!(f, "the transaction was not committed ({})", error.label())?;
                BrokerText(error.closed()).fmt(f)
            }
            CommitError::NotSent(_) => f.write_str("the commit was not sent"),
            CommitError::Refused(refused) => write!(
                f,
                "the broker refused the commit{}",
                BrokerText(Some(&refused.closed))
            ),
            CommitError::Unknown(_) => {
                f.write_str("it is unknown whether the transaction was committed")
            }
        }
    }
}
