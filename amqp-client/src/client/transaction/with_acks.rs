//! The kind of transaction whose acks and publishes commit together.
//!
//! Its [`subscription`] has the same task as any other, but the channels of its consumers are in
//! transaction mode. All deliveries of a consumer share that channel, so one task could commit the
//! half-finished work of another. Each [`delivery`] therefore holds its own publishes, and its
//! commit sends the whole transaction in one [`Turn`] on the channel. A commit with confirms waits
//! for those first, and then commits only the settlements.

mod delivery;
mod memory;
mod pauses;
mod returned_results;
mod subscription;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use amqp_codec::MethodId;
use tokio::time::timeout;

pub use self::delivery::TxDelivery;
use self::returned_results::send_after_repair;
pub use self::subscription::TxSubscription;
use super::commit::{Commit, Deliveries, Way};
use super::failed::Failed;
use super::full_queues::Part;
use super::held::Held;
use super::kind::Kind;
use super::procedure;
use super::questions::Questions;
use super::uncommitted::Uncommitted;
use crate::api::Committed;
use crate::client::consume::committer::Turn;
use crate::client::consume::control::TxControl;
use crate::client::consume::delivery::Verdict;
use crate::client::publish::decision::Policy;
use crate::client::session::pool::Pool;
use crate::client::topology::commit_route::{CommitRoute, Scope};
use crate::error::{CommitError, Error, Operation, UsageError};

/// Deliveries of one channel, during their turn on it.
struct WithAcks<'c> {
    all: &'c [(TxDelivery, Verdict)],
    /// Has what all of them share.
    first: &'c TxDelivery,
    turn: &'c mut Turn,
}

impl WithAcks<'_> {
    /// Commits the settlements of `all`, and the `results` of each.
    async fn run(
        all: &[(TxDelivery, Verdict)],
        first: &TxDelivery,
        results: &[Held],
        is_sent: &AtomicBool,
    ) -> Result<Committed, Failed> {
        let within = first.publisher.client.rpc_deadline();
        let late = |_| Error::timeout(Operation::Reply(MethodId::TX_COMMIT), within);
        let turn = timeout(within, first.control.committer.turn())
            .await
            .map_err(late);
        let mut turn = turn.map_err(CommitError::not_sent)?;
        let cleared = turn.clear().await;
        check_deliveries(all).map_err(CommitError::NotCommitted)?;
        cleared.map_err(CommitError::not_sent)?;

        let commit = Commit {
            publisher: &first.publisher,
            precheck: &first.memory.subscription.precheck,
            parts: results,
            has_earlier: false,
            deliveries: Some(Deliveries {
                channel: first.control.channel(),
                is_revoked: TxControl::revocation_of(
                    all.iter().map(|(delivery, _)| &delivery.control),
                ),
            }),
            is_sent,
        };
        let turn = &mut turn;
        procedure::run(&commit, &mut WithAcks { all, first, turn }).await
    }

    /// Sends `results` and the settlements in one transaction.
    async fn settle(
        &mut self,
        commit: &Commit<'_>,
        results: &[Held],
    ) -> Result<Committed, CommitError> {
        check_deliveries(self.all).map_err(CommitError::NotCommitted)?;
        let channel = self.turn.begin();
        // The publishes go first. If the broker applies each method at once, a cut then repeats a
        // message but loses none.
        for held in results {
            if let Err(failure) = held.send(commit.client(), channel).await {
                return Err(channel.doubt(match check_deliveries(self.all) {
                    Ok(()) => CommitError::not_sent(Error::other(failure)),
                    Err(revoked) => CommitError::NotCommitted(revoked),
                }));
            }
        }

        // No await lies between the last look at the consumer and the commit.
        commit.is_sent.store(true, Ordering::Relaxed);
        for (delivery, verdict) in self.all {
            if let Err(taken_back) = delivery.control.send(*verdict) {
                return Err(channel.doubt(CommitError::NotCommitted(taken_back)));
            }
        }
        self.turn.commit().await
    }
}

/// Fails if a settlement can no longer be sent.
fn check_deliveries(all: &[(TxDelivery, Verdict)]) -> Result<(), UsageError> {
    all.iter()
        .try_for_each(|(delivery, _)| delivery.control.check())
}

impl Kind for WithAcks<'_> {
    /// The deliveries come again after a failure, so confirms cost at most duplicates.
    async fn needs_confirms(&mut self, commit: &Commit<'_>) -> bool {
        let client = commit.client();
        let mut questions = Questions::default();
        let mut route = CommitRoute::NoQuorum;
        for result in commit.publications() {
            route = route.max(questions.route(client, result, Scope::Topology).await);
            if route == CommitRoute::StatedQuorum {
                return true;
            }
        }
        let pool = client.connections.pool_now(commit.publisher.options.route);
        route != CommitRoute::NoQuorum && pool.is_none_or(|pool| pool.has_free_channel())
    }

    fn pool(&self) -> &Arc<Pool> {
        &self.first.control.committer.pool
    }

    async fn take_room(&mut self, pool: &Arc<Pool>, parts: &[Part]) -> Result<(), Failed> {
        let client = &self.first.publisher.client;
        let memory = &self.first.memory;
        let subscription = &memory.subscription;
        let mut queues = std::mem::take(&mut *subscription.full_queues.lock());
        let checked = queues.check(client, pool, &memory.gates, parts).await;
        if checked.is_ok() {
            subscription.precheck.note_success();
        }
        // What another commit has left there may have a channel, which closes outside of the lock.
        std::mem::swap(&mut *subscription.full_queues.lock(), &mut queues);
        checked
    }

    async fn commit_channel(&mut self, commit: &Commit<'_>) -> Result<Committed, CommitError> {
        let client = commit.client();
        let channel = self.first.control.channel();
        let mut uncommitted = Uncommitted::default();
        commit
            .publications()
            .for_each(|result| uncommitted.add(result));

        match self.settle(commit, commit.parts).await {
            Ok(mut committed) => {
                uncommitted.committed(client, &committed);
                if !committed.returned.is_empty() {
                    let returned = &mut committed.returned;
                    Box::pin(send_after_repair(commit.publisher, channel, returned)).await;
                }
                Ok(committed)
            }
            Err(mut error) => {
                if let CommitError::Refused(refused) = &mut error {
                    refused.publications = commit.publications().cloned().collect();
                }
                if let Some(closed) = channel.close_reason() {
                    let after_refusal = commit.after_refusal(Way::InTransaction);
                    commit.precheck.learn(&closed, commit.parts, after_refusal);
                    uncommitted.failed(client, &closed);
                }
                Err(error)
            }
        }
    }

    async fn before_confirms(&mut self) -> Result<Committed, CommitError> {
        check_deliveries(self.all).map_err(CommitError::NotCommitted)?;
        Ok(Committed::default())
    }

    fn policy(&self, _: &Commit<'_>) -> Policy {
        Policy::RESULT
    }

    async fn after_confirms(
        &mut self,
        commit: &Commit<'_>,
        outcome: Result<Committed, Failed>,
    ) -> Result<Committed, Failed> {
        let committed =
            outcome.map_err(|failed| match (&failed.error, check_deliveries(self.all)) {
                (CommitError::NotSent(_), Err(revoked)) => {
                    CommitError::NotCommitted(revoked).into()
                }
                _ => failed,
            })?;
        let settled = self.settle(commit, &[]).await;
        drop(settled.map_err(CommitError::after_partial_effect)?);
        Ok(committed)
    }
}
