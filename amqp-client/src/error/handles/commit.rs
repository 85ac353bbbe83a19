//! The error of a commit.

use std::fmt;
use std::sync::Arc;

use amqp_codec::MethodId;

use super::Error;
use crate::error::{BrokerText, Chain, Closed, Initiator, RequestError, UsageError};

/// Why a commit did not succeed. `{:#}` also shows the causes.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError {
    /// The channel ended before the broker processed the commit, or a delivery of the transaction can no longer be
    /// settled on it. No part of the transaction took effect.
    NotCommitted(#[source] UsageError),
    /// The broker refused the commit. RabbitMQ may still have applied a part of the transaction: if one queue rejects a
    /// message (`x-overflow=reject-publish`), other queues may have received their messages, and the acks are in effect.
    Refused(#[source] Arc<Closed>),
    /// It is unknown whether the transaction, or a part of it, took effect. The commit was sent,
    /// but no reply arrived before the deadline passed or the channel or connection ended.
    Unknown(#[source] Arc<Error>),
    /// The commit was not sent: a queue with `reject-publish` has no room for its messages, or a
    /// message that the client had kept for it could not be sent in time, for example on a blocked
    /// connection. No part of the transaction took effect. `TxChannel` does not return this.
    NotSent(#[source] Arc<Error>),
}

impl CommitError {
    /// Classifies a commit that got no commit-ok, based on how the channel or connection ended.
    pub(crate) fn from_request(error: RequestError) -> Self {
        match error {
            RequestError::ChannelClosed { closed, .. } if closed.initiator == Initiator::Server => {
                match closed.method {
                    Some(MethodId::TX_COMMIT) => CommitError::Refused(closed),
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
            CommitError::Refused(closed) => write!(
                f,
                "the broker refused the commit{}",
                BrokerText(Some(closed))
            ),
            CommitError::Unknown(_) => {
                f.write_str("it is unknown whether the transaction was committed")
            }
        }
    }
}
