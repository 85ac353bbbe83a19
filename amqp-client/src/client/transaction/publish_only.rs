//! The kind of transaction that only publishes.
//!
//! A [`Transaction`] has a channel of its own, and rolls back by closing it. What it has published
//! since its last commit is [`Open`].

mod open;
mod transaction;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::sync::watch;

use self::open::Open;
pub use self::transaction::Transaction;
pub(in crate::client) use self::transaction::Transactions;
use super::commit::Commit;
use super::earlier::Earlier;
use super::failed::Failed;
use super::full_queues::{FullQueues, Part};
use super::kind::Kind;
use super::procedure;
use crate::api::Committed;
use crate::client::publish::decision::Policy;
use crate::client::publish::publisher::Publisher;
use crate::client::session::pool::Pool;
use crate::client::topology::commit_route::CommitRoute;
use crate::error::{CommitError, UsageError};

/// Owns the state of a transaction during its commit, which can go on without its caller.
struct PublishOnly {
    publisher: Publisher,
    shared: Arc<Transactions>,
    open: Open,
    full_queues: FullQueues,
}

impl PublishOnly {
    async fn run(&mut self, is_sent: &AtomicBool) -> Result<Committed, CommitError> {
        let open = &mut self.open;
        // A later message may have failed because the connection has ended, and the first must not
        // go on without it.
        if open.commit_route == CommitRoute::Unknown
            && open.earlier.is_empty()
            && !open.pool.connection.is_open()
        {
            let closed = open.pool.connection.closed().await;
            return Err(CommitError::NotCommitted(UsageError::ConnectionClosed(
                closed,
            )));
        }

        let publisher = self.publisher.clone();
        let shared = self.shared.clone();
        let commit = Commit {
            publisher: &publisher,
            precheck: &shared.precheck,
            parts: &[std::mem::take(&mut open.held)],
            has_earlier: !open.earlier.is_empty(),
            deliveries: None,
            is_sent,
        };
        let result = procedure::run(&commit, self).await;
        if let (Err(_), Some(closed)) = (&result, self.open.close_reason()) {
            let destinations = &self.open.earlier.destinations;
            destinations.failed(&publisher.client, &closed);
        }
        result.map_err(|failed| failed.error)
    }
}

impl Kind for PublishOnly {
    /// Each publish has added its route to that of the transaction, so nothing is left to ask.
    async fn needs_confirms(&mut self, commit: &Commit<'_>) -> bool {
        let open = &self.open;
        let held = commit.held_count();
        held > 0 && open.needs_confirms(open.commit_route, held) || open.channel.is_none()
    }

    fn switch_to_confirms(&mut self) -> Option<watch::Receiver<()>> {
        let delays_close = self.shared.running.subscribe();
        if self.open.earlier.is_empty() {
            self.open.release_channel();
        }
        Some(delays_close)
    }

    fn pool(&self) -> &Arc<Pool> {
        &self.open.pool
    }

    fn set_pool(&mut self, pool: &Arc<Pool>) {
        self.open.pool = pool.clone();
    }

    fn earlier(&mut self) -> Option<&mut Earlier> {
        Some(&mut self.open.earlier)
    }

    async fn take_room(&mut self, pool: &Arc<Pool>, parts: &[Part]) -> Result<(), Failed> {
        let client = &self.publisher.client;
        let gates = &self.shared.gates;
        match self.full_queues.check(client, pool, gates, parts).await {
            // The commit itself reports a channel that has ended.
            Err(_) if self.open.close_reason().is_some() => Ok(()),
            checked => checked,
        }
    }

    async fn commit_channel(&mut self, commit: &Commit<'_>) -> Result<Committed, CommitError> {
        self.open.commit(commit.client(), commit.parts).await
    }

    async fn before_confirms(&mut self) -> Result<Committed, CommitError> {
        let committed = self.open.commit(&self.publisher.client, &[]).await?;
        self.open.channel = None;
        Ok(committed)
    }

    /// The publisher judges a route by the topology alone, so it would not repeat a message that a
    /// named queue has rejected.
    fn policy(&self, commit: &Commit<'_>) -> Policy {
        let topology = &commit.client().topology;
        let is_known = |message| topology.knows_named_route(message);
        match self.open.commit_route {
            CommitRoute::AnsweredQuorum if commit.publications().all(is_known) => {
                Policy::COMMIT_ON_KNOWN_ROUTES
            }
            _ => Policy::COMMIT,
        }
    }

    async fn after_confirms(
        &mut self,
        commit: &Commit<'_>,
        outcome: Result<Committed, Failed>,
    ) -> Result<Committed, Failed> {
        outcome.map_err(|failed| match commit.has_earlier {
            true => failed.error.after_partial_effect().into(),
            false => failed,
        })
    }
}
