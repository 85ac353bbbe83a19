//! What a `Transaction` has published since its last commit.
//!
//! A message normally goes to a channel in transaction mode at once. From the first one that
//! [needs a confirm](crate::client::transaction::confirmed), the client keeps the messages instead.
//! At the commit they follow the others, so each queue gets its messages in order.
//!
//! Two kinds of message need a confirm only for the time being: one on an unknown route until a
//! second follows, and those for a quorum queue that is not stated until there are too many to keep.
//! They then go to the channel after all. Before a message on an unknown route loses its confirm in
//! that way, the client asks for the type of the queue that it names, if it names one.

use std::future::{poll_fn, ready};
use std::sync::Arc;

use crate::api::{Committed, TxChannel};
use crate::client::publish::failure::{FailureReason, NotSentReason};
use crate::client::publish::state::PublishState;
use crate::client::session::connections::Route;
use crate::client::session::pool::{Pool, PublishChannel};
use crate::client::topology::commit_route::{CommitRoute, Scope};
use crate::client::topology::hold_for::HoldFor;
use crate::client::transaction::earlier::Earlier;
use crate::client::transaction::held::Held;
use crate::client::transaction::no_rollback::warn_if_no_rollback;
use crate::client::transaction::questions::Questions;
use crate::driver::{Patience, Yielding};
use crate::error::{Closed, CommitError, Error, NotSent};
use crate::message::{IdOrigin, Publication};
use crate::proto::Behaviour;

pub(super) struct Open {
    /// Is not opened while all messages get confirms. Their commit needs a channel of its own, and would wait
    /// for ever if other transactions held all channels.
    pub(super) channel: Option<PublishChannel<TxChannel>>,
    pub(super) route: Route<'static>,
    broker: Behaviour,
    pub(super) pool: Arc<Pool>,
    pub(super) earlier: Earlier,
    /// The messages that wait for the commit, for a confirm or because the broker may not roll back.
    pub(super) held: Held,
    /// The route of all messages together.
    pub(super) commit_route: CommitRoute,
    questions: Questions,
    /// Whether there have been too many messages to keep.
    is_too_large: bool,
}

impl Open {
    pub(super) async fn new(
        client: &PublishState,
        route: Route<'static>,
    ) -> Result<Self, FailureReason> {
        let connected = client
            .connections
            .on_connection(route, |pool| ready(Ok::<_, Error>(pool)));
        let pool = connected
            .await
            .map_err(|error| client.why_no_channel(route, error))?;
        let broker = pool.connection.broker();
        Ok(Open {
            channel: None,
            route,
            broker,
            pool,
            earlier: Earlier::new(broker),
            held: Held::default(),
            commit_route: CommitRoute::default(),
            questions: Questions::default(),
            is_too_large: false,
        })
    }

    /// Leaves the channel to the next transaction, unless closing it has to discard messages.
    pub(super) fn release_channel(&mut self) {
        if let Some(channel) = self.channel.take()
            && self.earlier.is_empty()
        {
            self.pool.keep_idle_tx(channel);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.earlier.is_empty() && self.held.is_empty()
    }

    /// Whether the channel of the last transaction can take the next one.
    pub(super) fn is_reusable(&self, client: &PublishState, route: Route<'static>) -> bool {
        self.route == route
            && self.channel.is_some()
            && self.close_reason().is_none()
            && !client.connections.has_left(route, &self.pool)
    }

    pub(super) fn close_reason(&self) -> Option<Arc<Closed>> {
        self.channel.as_ref()?.close_reason()
    }

    /// Sends a message, or keeps it for the commit.
    pub(super) async fn add(
        &mut self,
        client: &PublishState,
        publication: &Publication,
        origin: IdOrigin,
    ) -> Result<(), FailureReason> {
        let route = self.route_with(client, publication).await;
        self.is_too_large = !self.is_empty() && (self.is_too_large || self.held.is_full());

        if self.needs_confirms(route, 1) {
            self.check(publication)?;
            self.hold(publication, origin).await?;
        } else {
            self.add_to_transaction(client, publication, origin).await?;
        }
        self.commit_route = route;
        Ok(())
    }

    /// Returns the route of all messages together, if `new` joins them.
    async fn route_with(&mut self, client: &PublishState, new: &Publication) -> CommitRoute {
        let is_second = self.earlier.is_empty() && self.held.messages().len() == 1;
        let (earlier, scope) = match (self.commit_route, self.held.messages().front()) {
            _ if self.is_empty() => {
                self.questions = Questions::default();
                (CommitRoute::default(), Scope::Topology)
            }
            (CommitRoute::StatedQuorum, _) => return CommitRoute::StatedQuorum,
            (CommitRoute::Unknown, Some(first)) if is_second => {
                let scope = Scope::NamedQueues;
                let route = self.questions.route(client, &first.publication, scope);
                (route.await, scope)
            }
            (route, _) => (route, Scope::NamedQueues),
        };
        earlier.max(self.questions.route(client, new, scope).await)
    }

    /// Whether the kept messages and `further` ones get confirms, if all together have this route.
    pub(super) fn needs_confirms(&self, route: CommitRoute, further: usize) -> bool {
        match route {
            CommitRoute::NoQuorum => false,
            CommitRoute::Unknown => {
                self.earlier.is_empty() && self.held.messages().len() + further == 1
            }
            CommitRoute::AnsweredQuorum => !self.is_too_large,
            CommitRoute::StatedQuorum => true,
        }
    }

    async fn add_to_transaction(
        &mut self,
        client: &PublishState,
        publication: &Publication,
        origin: IdOrigin,
    ) -> Result<(), FailureReason> {
        if self.channel.is_none() {
            Box::pin(self.open_channel(client)).await?;
        }
        warn_if_no_rollback(self.broker);
        // A channel that has ended need not wait for the disk.
        if !self.broker.rolls_back || !self.held.is_empty() || self.pool.low_disk.is_low() {
            self.check(publication)?;
        }
        let Some(channel) = self.channel.as_ref().filter(|_| self.broker.rolls_back) else {
            return self.hold(publication, origin).await;
        };

        while let Some(first) = self.held.messages().front() {
            first.send(client, channel).await?;
            self.earlier.add(client, &first.publication);
            self.held.remove_first();
        }
        (client.send_unconfirmed(channel, publication, HoldFor::Missing)).await?;
        self.earlier.add(client, publication);
        Ok(())
    }

    /// Nothing has been sent yet, so the channel can be on a later connection.
    async fn open_channel(&mut self, client: &PublishState) -> Result<(), FailureReason> {
        let open =
            |pool: Arc<Pool>| async move { Ok::<_, Error>((pool.tx_channel().await?, pool)) };
        let opened = client.connections.on_connection(self.route, open).await;
        let (channel, pool) = opened.map_err(|error| client.why_no_channel(self.route, error))?;
        self.broker = pool.connection.broker();
        self.pool = pool;
        self.channel = Some(channel);
        Ok(())
    }

    /// Fails if the channel has ended, or can never send this message.
    fn check(&self, publication: &Publication) -> Result<(), NotSent> {
        let checked = self
            .channel
            .as_ref()
            .map(|channel| channel.check(publication));
        checked.unwrap_or(Ok(())).map_err(NotSent::Usage)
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
        self.held.check_room()?;
        self.held.push(publication.clone(), origin);
        Ok(())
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
        self.earlier.destinations.failed(client, &closed);
        let text = "the transaction was lost with its connection".to_owned();
        FailureReason::NotSent(match client.connections.pool_now(self.route) {
            Some(_) => NotSentReason::NoChannel(Arc::new(Error::closed_because(text, &closed))),
            None => client.why_no_connection(),
        })
    }

    /// Sends `parts` on the channel too, and commits it.
    pub(super) async fn commit(
        &mut self,
        client: &PublishState,
        parts: &[Held],
    ) -> Result<Committed, CommitError> {
        let Some(channel) = &mut self.channel else {
            return Ok(Committed::default());
        };
        for publication in parts.iter().flat_map(Held::publications) {
            channel
                .check(publication)
                .map_err(CommitError::NotCommitted)?;
            self.earlier.destinations.add(publication);
        }
        for held in parts {
            let sent = held.send(client, channel).await;
            sent.map_err(|failure| CommitError::unknown(Error::other(failure)))?;
        }

        let committed = channel.commit().await?;
        channel.note_success();
        let earlier = std::mem::replace(&mut self.earlier, Earlier::new(self.broker));
        earlier.destinations.committed(client, &committed);
        Ok(committed)
    }
}
