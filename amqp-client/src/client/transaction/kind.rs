//! What the two kinds of transaction do differently in the [procedure](super::procedure) of a
//! commit.

use std::sync::Arc;

use tokio::sync::watch;

use super::commit::Commit;
use super::earlier::Earlier;
use super::failed::Failed;
use super::full_queues::Part;
use crate::api::Committed;
use crate::client::publish::decision::Policy;
use crate::client::session::pool::Pool;
use crate::error::CommitError;

/// The methods are in the order of their use. Only `Transaction` overrides the defaults.
pub(super) trait Kind {
    /// Whether the queues of the held messages call for confirms.
    async fn needs_confirms(&mut self, commit: &Commit<'_>) -> bool;

    /// Frees what a commit with confirms does not need. Returns a value that delays the close of
    /// the client, unless the deliveries of the commit do that.
    fn switch_to_confirms(&mut self) -> Option<watch::Receiver<()>> {
        None
    }

    /// Returns the pool of the transaction's channel.
    fn pool(&self) -> &Arc<Pool>;

    /// Notes the pool on which the checks have passed. With confirms, it may be another one.
    fn set_pool(&mut self, _pool: &Arc<Pool>) {}

    fn earlier(&mut self) -> Option<&mut Earlier> {
        None
    }

    /// Takes room for `parts`, by what this kind remembers of their queues.
    async fn take_room(&mut self, pool: &Arc<Pool>, parts: &[Part]) -> Result<(), Failed>;

    /// Sends the held messages on the channel, and commits it.
    async fn commit_channel(&mut self, commit: &Commit<'_>) -> Result<Committed, CommitError>;

    /// Runs just before the held messages go out with confirms. Returns what it has committed.
    async fn before_confirms(&mut self) -> Result<Committed, CommitError>;

    /// Says which of the messages with confirms are sent again.
    fn policy(&self, commit: &Commit<'_>) -> Policy;

    /// Completes a commit whose held messages have had this outcome.
    async fn after_confirms(
        &mut self,
        commit: &Commit<'_>,
        outcome: Result<Committed, Failed>,
    ) -> Result<Committed, Failed>;
}
