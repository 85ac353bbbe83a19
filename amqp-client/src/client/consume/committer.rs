//! Runs the transactions of a consumer's channel, one at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use amqp_codec::{MethodId, ShortStr};
use tokio::time::timeout;

use crate::api::{Acker, Channel, Committed, OpeningChannel, TxChannel};
use crate::client::publish::decision::Policy;
use crate::client::publish::publisher::{IsRevoked, Publisher};
use crate::client::publish::state::PublishState;
use crate::client::session::pool::{Pool, PublishChannel};
use crate::client::transaction::confirmed::{self, WithConfirms};
use crate::client::transaction::full_queues::Gates;
use crate::client::transaction::held::Held;
use crate::client::transaction::precheck::{AfterRefusal, Failed, Precheck};
use crate::client::transaction::returned_results::send_after_repair;
use crate::client::transaction::uncommitted::Uncommitted;
use crate::client::transaction::with_acks::pauses::Pauses;
use crate::error::{CommitError, Error, Operation, UsageError};
use crate::mutex::Mutex;

pub(in crate::client) struct Committer {
    turn: tokio::sync::Mutex<Turn>,
    /// The deliveries that wait for their requeue. Sent at once, it could be rolled back with another transaction.
    dropped: Mutex<Vec<Acker>>,
    /// The consumers that need the channel.
    consumers: AtomicUsize,
    pub(in crate::client) pauses: Mutex<Pauses>,
    pool: Arc<Pool>,
}

/// The messages of one commit, for each of its deliveries.
pub(in crate::client) struct Results<'r> {
    pub(in crate::client) publisher: &'r Publisher,
    pub(in crate::client) precheck: &'r Precheck,
    pub(in crate::client) messages: &'r [Held],
    /// The channel of the deliveries.
    pub(in crate::client) channel: &'r Channel,
    pub(in crate::client) is_revoked: IsRevoked,
    /// Is set at the moment from which a drop of the commit would leave a part undone.
    pub(in crate::client) is_sent: &'r AtomicBool,
}

/// The right to send on the channel.
struct Turn {
    channel: PublishChannel<TxChannel>,
    /// Whether a commit has failed or was dropped, and may have sent a part of its transaction.
    needs_rollback: bool,
    gates: Mutex<Gates>,
}

impl Committer {
    /// Opens a channel in transaction mode. Returns the handle for its consumer too.
    pub(super) async fn open(
        pool: &Arc<Pool>,
        queue: &ShortStr<'static>,
    ) -> Result<(Channel, Arc<Self>), Error> {
        let publishing = pool
            .publishing_channel(OpeningChannel::opened_for_tx)
            .await?;
        let channel: Channel = publishing.share_with_consumer();
        let turn = Turn {
            channel: publishing,
            needs_rollback: false,
            gates: Mutex::new(Gates::of_consumer(queue.clone())),
        };
        let committer = Committer {
            turn: tokio::sync::Mutex::new(turn),
            dropped: Mutex::default(),
            consumers: AtomicUsize::new(0),
            pauses: Mutex::default(),
            pool: pool.clone(),
        };
        Ok((channel, Arc::new(committer)))
    }

    pub(super) fn add_consumer(&self) {
        self.consumers.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether that was the last one.
    pub(super) fn remove_consumer(&self) -> bool {
        self.consumers.fetch_sub(1, Ordering::Relaxed) == 1
    }

    /// Commits `results` and the settlements that `settle` sends. `check` fails if they can no longer be sent.
    pub(in crate::client) async fn commit(
        &self,
        results: Results<'_>,
        check: impl Fn() -> Result<(), UsageError>,
        settle: impl FnOnce() -> Result<(), UsageError>,
    ) -> Result<Committed, Failed> {
        let client = &results.publisher.client;
        let within: Duration = client.connections.options.call_deadline();
        let late = |_| Error::timeout(Operation::Reply(MethodId::TX_COMMIT), within);
        let turn = timeout(within, self.turn.lock()).await.map_err(late);
        let mut turn = turn.map_err(CommitError::not_sent)?;
        let cleared: Result<(), Error> = turn.clear().await;
        check().map_err(CommitError::NotCommitted)?;
        cleared.map_err(CommitError::not_sent)?;

        match confirmed::is_needed_for_results(client, results.precheck, results.messages).await {
            true => turn.with_confirms(results, check, settle).await,
            false => {
                turn.in_transaction(&self.pool, results, check, settle)
                    .await
            }
        }
    }

    /// Requeues a delivery in the background. Those that are dropped together share a commit.
    pub(in crate::client) fn requeue(self: &Arc<Self>, delivery: Acker) {
        let is_first: bool = {
            let mut dropped = self.dropped.lock();
            dropped.push(delivery);
            dropped.len() == 1
        };
        if is_first {
            let this: Arc<Self> = self.clone();
            self.pool.runtime.spawn(async move { this.flush().await });
        }
    }

    /// Commits the requeues of the dropped deliveries, and those that the connection has sent for unread ones. Each
    /// failure ends the channel, which requeues them too.
    pub(super) async fn flush(&self) {
        let mut turn = self.turn.lock().await;
        let _ = turn.clear().await;
        let dropped: Vec<Acker> = std::mem::take(&mut self.dropped.lock());
        for delivery in dropped {
            let _ = delivery.requeue();
        }
        drop(turn.channel.commit().await);
    }
}

impl Turn {
    /// Has the results confirmed, and then commits the settlements.
    async fn with_confirms(
        &mut self,
        results: Results<'_>,
        check: impl Fn() -> Result<(), UsageError>,
        settle: impl FnOnce() -> Result<(), UsageError>,
    ) -> Result<Committed, Failed> {
        let Results {
            publisher,
            precheck,
            messages,
            ..
        } = results;
        let client = &publisher.client;
        let commit = WithConfirms {
            publisher,
            precheck,
            parts: messages,
            has_earlier: false,
        };
        let checks = async {
            let pool = commit.check().await?;
            precheck
                .look_for_room(client, &pool, &self.gates, messages)
                .await
        };
        // The checks would wait for the next connection, on which no delivery can be settled.
        tokio::select! {
            biased;
            checked = checks => checked?,
            _ = results.channel.closed() => {}
        }
        check().map_err(CommitError::NotCommitted)?;

        results.is_sent.store(true, Ordering::Relaxed);
        let sent = commit.send(Policy::RESULT, Some(results.is_revoked)).await;
        let committed = sent.map_err(|failed| match (&failed.error, check()) {
            (CommitError::NotSent(_), Err(revoked)) => CommitError::NotCommitted(revoked).into(),
            _ => failed,
        })?;
        let settled = self.commit(client, &[], check, settle).await;
        drop(settled.map_err(CommitError::after_partial_effect)?);
        Ok(committed)
    }

    /// Commits the results together with the settlements.
    async fn in_transaction(
        &mut self,
        pool: &Arc<Pool>,
        results: Results<'_>,
        check: impl Fn() -> Result<(), UsageError>,
        settle: impl FnOnce() -> Result<(), UsageError>,
    ) -> Result<Committed, Failed> {
        let Results {
            publisher,
            precheck,
            messages,
            ..
        } = results;
        let client = &publisher.client;
        let after_refusal = AfterRefusal::DeliveriesRequeued;
        precheck
            .run(pool, &client.topology, messages, after_refusal)
            .await?;
        precheck
            .look_for_room(client, pool, &self.gates, messages)
            .await?;

        let publications = || messages.iter().flat_map(Held::publications);
        let mut uncommitted = Uncommitted::default();
        publications().for_each(|result| uncommitted.add(result));
        let settle = || {
            results.is_sent.store(true, Ordering::Relaxed);
            settle()
        };
        match self.commit(client, messages, check, settle).await {
            Ok(mut committed) => {
                uncommitted.committed(client, &committed);
                if !committed.returned.is_empty() {
                    let returned = &mut committed.returned;
                    Box::pin(send_after_repair(publisher, results.channel, returned)).await;
                }
                Ok(committed)
            }
            Err(mut error) => {
                if let CommitError::Refused(refused) = &mut error {
                    refused.publications = publications().cloned().collect();
                }
                if let Some(closed) = self.channel.close_reason() {
                    precheck.learn(&closed, messages, after_refusal);
                    uncommitted.failed(client, &closed);
                }
                Err(error.into())
            }
        }
    }

    /// Sends `messages` and the settlements in one transaction.
    async fn commit(
        &mut self,
        client: &PublishState,
        messages: &[Held],
        check: impl Fn() -> Result<(), UsageError>,
        settle: impl FnOnce() -> Result<(), UsageError>,
    ) -> Result<Committed, CommitError> {
        check().map_err(CommitError::NotCommitted)?;
        self.needs_rollback = true;
        let channel: &mut PublishChannel<TxChannel> = &mut self.channel;
        // The publishes go first. If the broker applies each method at once, a cut then repeats a message but loses none.
        for held in messages {
            if let Err(failure) = held.send(client, channel).await {
                let unsent = || CommitError::not_sent(Error::other(failure));
                let error = (check().err()).map_or_else(unsent, CommitError::NotCommitted);
                return Err(channel.doubt(error));
            }
        }
        // No await lies between the last look at the consumer and the commit.
        settle().map_err(|error| channel.doubt(CommitError::NotCommitted(error)))?;
        let committed: Committed = channel.commit().await?;
        channel.note_success();
        self.needs_rollback = false;
        Ok(committed)
    }

    /// Discards what a failed commit has left. After an error, the channel has ended.
    async fn clear(&mut self) -> Result<(), Error> {
        let channel: &mut TxChannel = &mut self.channel;
        if self.needs_rollback && channel.close_reason().is_none() {
            channel.rollback().await?;
        }
        self.needs_rollback = false;
        Ok(())
    }
}
