//! Transactions.

use amqp_codec::MethodId;

use super::{Channel, TxChannel};
use crate::driver::View;
use crate::error::{CommitError, Error, NotSent, UsageError};
use crate::message::Publication;
use crate::outcome::Returned;
use crate::proto::{Reply, RoomNeeded};

/// A committed transaction.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
#[must_use = "the broker may have returned some of the messages"]
pub struct Committed {
    /// The mandatory messages of the transaction that the broker returned as unroutable.
    pub returned: Vec<Returned>,
}

/// Commit and rollback take `&mut self`, because nothing can be sent on the channel while one of them waits for its
/// reply. Acks from an [`Acker`](super::Acker) are held back during that wait. If the channel closes, all publishes and
/// acks since the last commit are rolled back.
///
/// A commit is [not atomic](crate::guide::guarantees#limits-of-transactions): a lost connection, a
/// deleted queue or a failed node can leave it partly applied. **With quorum queues, only confirms
/// are safe.** If such a queue is full or has no running member, a commit can succeed and drop its
/// messages.
///
/// LavinMQ mixes up the bodies of a transaction that contains a direct reply, so such a publish
/// fails there with [`UsageError::WrongFunction`]. The transaction goes on without it.
///
/// **RobustMQ answers these methods, but applies each publish and ack at once.** The client allows for that on every
/// broker that it does not [know](crate::ConnectOptions::broker): a failed commit is always `Unknown`, and a
/// rollback logs a warning.
impl TxChannel {
    /// Commits all publishes and acks since the last commit or rollback (tx.commit).
    ///
    /// For what `Ok` guarantees, see the
    /// [limits of transactions](crate::guide::guarantees#limits-of-transactions).
    ///
    /// # Errors
    /// The [`CommitError`] says whether the transaction was not committed, was refused, or has an unknown outcome. The
    /// channel is closed after any error.
    ///
    /// # Cancel safety
    /// Dropping the future closes the channel. It is then unknown whether the transaction was committed.
    pub async fn commit(&mut self) -> Result<Committed, CommitError> {
        self.send_commit().await.map_err(|error| self.doubt(error))
    }

    /// Makes the outcome unknown if the broker may have applied what it has got of the transaction.
    pub(crate) fn doubt(&self, error: CommitError) -> CommitError {
        match error {
            error if self.core.broker().rolls_back => error,
            CommitError::Refused(refused) => {
                CommitError::unknown(UsageError::ChannelClosed(refused.closed))
            }
            error => error.after_partial_effect(),
        }
    }

    async fn send_commit(&mut self) -> Result<Committed, CommitError> {
        let send = |view: &mut View<'_>, request| view.commit(request);
        let call = self.core.send(send).map_err(CommitError::NotCommitted)?;
        match call.answer(MethodId::TX_COMMIT).await {
            Ok(Reply::Committed(returned)) => Ok(Committed { returned }),
            // Cannot happen: `proto` checks that a reply matches its request.
            Ok(_) => Err(CommitError::unknown(UsageError::WrongMode)),
            Err(error) => Err(CommitError::from_request(error)),
        }
    }

    /// Rolls back all publishes and acks since the last commit or rollback (tx.rollback). Deliveries that were acked in
    /// the transaction are unsettled again. Returns the mandatory messages of the transaction that the broker had
    /// returned.
    ///
    /// # Errors
    /// Fails if the channel or connection has ended, or if no reply arrives within the RPC deadline. The transaction is
    /// still rolled back.
    ///
    /// # Cancel safety
    /// Dropping the future closes the channel, which also rolls back the transaction.
    pub async fn rollback(&mut self) -> Result<Vec<Returned>, Error> {
        if !self.core.broker().rolls_back {
            tracing::warn!(
                "this broker is not known to roll back: the transaction may have taken effect"
            );
        }
        let send = |view: &mut View<'_>, request| view.rollback(request);
        let call = self.core.send(send)?;
        match call.answer(MethodId::TX_ROLLBACK).await? {
            Reply::RolledBack(returned) => Ok(returned),
            _ => Ok(Vec::new()),
        }
    }
}

impl<M> Channel<M> {
    /// Fails if the channel has ended, or if the message can never be sent. Sends nothing.
    pub(crate) fn check(&self, publication: &Publication) -> Result<(), UsageError> {
        self.core.with(|view| {
            view.check_publication(publication)?;
            match view.room_for(RoomNeeded::from(&publication.message)) {
                Err(NotSent::Usage(error)) => Err(error),
                Ok(()) | Err(_) => Ok(()),
            }
        })
    }
}
