//! What a `Transaction` has published since its last commit.
//!
//! A message normally goes to a channel in transaction mode at once. From the first one that
//! [needs a confirm](confirmed), the client keeps the messages instead. At the commit they follow
//! the others, so each queue gets its messages in order.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Transactions, warn_if_no_rollback};
use crate::api::{Committed, TxChannel};
use crate::client::publish::commit::Uncommitted;
use crate::client::publish::confirmed;
use crate::client::publish::failure::{FailureReason, NotSentReason};
use crate::client::publish::full_queues::{FullQueues, Part};
use crate::client::publish::held::Held;
use crate::client::publish::publisher::Publisher;
use crate::client::publish::state::PublishState;
use crate::client::session::connections::Route;
use crate::client::session::pool::{Pool, PublishChannel};
use crate::client::topology::hold_for::HoldFor;
use crate::driver::{Patience, Yielding};
use crate::error::{Closed, CommitError, Error, NotSent};
use crate::message::{IdOrigin, Publication};
use crate::proto::Behaviour;

pub(super) struct Open {
    /// `None` if all messages get confirms. Their commit needs a channel of its own, and would wait
    /// for ever if other transactions held all channels.
    pub(super) channel: Option<PublishChannel<TxChannel>>,
    pub(super) route: Route<'static>,
    broker: Behaviour,
    pool: Arc<Pool>,
    /// The messages that the channel has sent.
    sent: Uncommitted,
    /// Those of them that are for queues which may be full.
    limited: Part,
    /// The messages that wait for the commit, for a confirm or because the broker may not roll back.
    held: Held,
}

/// A commit owns its state, because it can go on without its caller.
pub(super) struct Commit {
    pub(super) publisher: Publisher,
    pub(super) shared: Arc<Transactions>,
    pub(super) open: Open,
    pub(super) full_queues: FullQueues,
}

impl Open {
    pub(super) async fn new(
        client: &PublishState,
        route: Route<'static>,
        first: &Publication,
    ) -> Result<Self, FailureReason> {
        let open = |pool: Arc<Pool>| async move {
            let channel = match client.topology.may_reach_quorum(first) {
                true => None,
                false => Some(pool.tx_channel().await?),
            };
            let broker = pool.connection.broker();
            Ok::<_, Error>(Open {
                channel,
                route,
                broker,
                pool,
                sent: Uncommitted::default(),
                limited: Part::without_acks(broker),
                held: Held::default(),
            })
        };
        let opened = client.connections.on_connection(route, open).await;
        opened.map_err(|error| client.why_no_channel(error))
    }

    /// Leaves the channel to the next transaction, unless closing it has to discard messages.
    pub(super) fn give_back(mut self) {
        if let Some(channel) = self.channel.take()
            && self.is_empty()
        {
            self.pool.give_back_tx(channel);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.held.is_empty()
    }

    /// Whether the channel of the last transaction can take the next one.
    pub(super) fn is_reusable(&self, route: Route<'static>) -> bool {
        self.route == route && self.channel.is_some() && self.close_reason().is_none()
    }

    fn close_reason(&self) -> Option<Arc<Closed>> {
        self.channel.as_ref()?.close_reason()
    }

    /// Sends a message, or keeps it for the commit.
    pub(super) async fn add(
        &mut self,
        client: &PublishState,
        publication: &Publication,
        origin: IdOrigin,
    ) -> Result<(), FailureReason> {
        let Some(channel) = &self.channel else {
            return self.hold(publication, origin).await;
        };
        warn_if_no_rollback(self.broker);
        let is_held = !self.broker.rolls_back
            || !self.held.is_empty()
            || client.topology.may_reach_quorum(publication);
        // A channel that has ended need not wait for the disk.
        if is_held || channel.low_disk.is_low() {
            channel.check(publication).map_err(NotSent::Usage)?;
        }
        if is_held {
            return self.hold(publication, origin).await;
        }

        (client.send_unconfirmed(channel, publication, HoldFor::Missing)).await?;
        self.sent.add(publication);
        self.limited.add(client, publication);
        Ok(())
    }

    async fn hold(
        &mut self,
        publication: &Publication,
        origin: IdOrigin,
    ) -> Result<(), FailureReason> {
        // A loop of publishes that send nothing would keep its thread for itself.
        let yielding = Yielding::default();
        let connection = &self.pool.connection;
        poll_fn(|cx| yielding.poll(cx, Patience::Publishing, || Some(connection.shared()))).await;
        tokio::task::consume_budget().await;

        let checked = publication
            .message
            .check_for_confirms(connection.negotiated());
        checked.map_err(FailureReason::Invalid)?;
        self.held.push(publication, origin)
    }

    /// Returns why a later message of the transaction was not sent. A channel does not outlive its
    /// connection, so the client may be connected again by now.
    pub(super) fn explain(&self, client: &PublishState, reason: FailureReason) -> FailureReason {
        let (FailureReason::NotSent(NotSentReason::Disconnected), Some(closed)) =
            (&reason, self.close_reason())
        else {
            return reason;
        };
        // The caller may roll back, and never commit.
        self.sent.failed(client, &closed);
        let text = "the transaction was lost with its connection".to_owned();
        FailureReason::NotSent(match client.connections.pool_now() {
            Some(_) => NotSentReason::NoChannel(Arc::new(Error::closed_because(text, &closed))),
            None => client.why_no_connection(),
        })
    }

    /// Sends `held` on the channel too, and commits it.
    async fn commit(
        &mut self,
        client: &PublishState,
        held: &Held,
    ) -> Result<Committed, CommitError> {
        let Some(channel) = &mut self.channel else {
            return Ok(Committed::default());
        };
        for publication in held.publications() {
            channel
                .check(publication)
                .map_err(CommitError::NotCommitted)?;
            self.sent.add(publication);
        }
        let sent = held.send(client, channel).await;
        sent.map_err(|failure| CommitError::unknown(Error::other(failure)))?;

        let committed = channel.commit().await?;
        channel.note_success();
        std::mem::take(&mut self.sent).committed(client, &committed);
        Ok(committed)
    }
}

impl Commit {
    /// Sets `is_sent` at the moment from which a drop of the future would leave a part undone.
    pub(super) async fn run(&mut self, is_sent: &AtomicBool) -> Result<Committed, CommitError> {
        let held = [std::mem::take(&mut self.open.held)];
        let needs_confirms = self.open.channel.is_none()
            || confirmed::is_needed(&self.publisher.client, &self.shared.precheck, &held);
        let result = match needs_confirms {
            true => Box::pin(self.with_confirms(&held, is_sent)).await,
            false => self.in_transaction(&held[0]).await,
        };
        if let (Err(_), Some(closed)) = (&result, self.open.close_reason()) {
            self.open.sent.failed(&self.publisher.client, &closed);
        }
        result
    }

    async fn in_transaction(&mut self, held: &Held) -> Result<Committed, CommitError> {
        self.look_for_room(held).await?;
        self.open.commit(&self.publisher.client, held).await
    }

    async fn with_confirms(
        &mut self,
        held: &[Held; 1],
        is_sent: &AtomicBool,
    ) -> Result<Committed, CommitError> {
        let _delays_close = self.shared.running.subscribe();
        let has_earlier = !self.open.sent.is_empty();
        if !has_earlier {
            self.open.channel = None;
        }
        let precheck = &self.shared.precheck;
        self.open.pool =
            confirmed::check(&self.publisher.client, precheck, held, has_earlier).await?;
        self.look_for_room(&held[0]).await?;

        is_sent.store(true, Ordering::Relaxed);
        let mut committed = (self.open.commit(&self.publisher.client, &Held::default())).await?;
        self.open.channel = None;
        let rest = confirmed::send(&self.publisher, &self.shared.precheck, held).await;
        let rest = rest.map_err(|failed| match has_earlier {
            true => failed.error.after_partial_effect(),
            false => failed.error,
        })?;
        self.shared.precheck.trust_messages();
        committed.returned.extend(rest.returned);
        Ok(committed)
    }

    async fn look_for_room(&mut self, held: &Held) -> Result<(), CommitError> {
        let client = &self.publisher.client;
        let open = &mut self.open;
        let sent = std::mem::replace(&mut open.limited, Part::without_acks(open.broker));
        let parts = [sent, Part::of(client, held)];
        let gates = &self.shared.gates;
        match (self.full_queues.check(client, &open.pool, gates, &parts)).await {
            // The commit itself reports a channel that has ended.
            Err(refusal) if open.close_reason().is_none() => {
                Err(CommitError::not_sent(refusal.error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}
