//! Starts the consumers of a subscription: the first one with its task, and each later one.

use std::sync::Arc;

use amqp_codec::MethodId;
use tokio::task::JoinSet;

use super::reserve::Advice;
use super::stream_seeker::StreamSeeker;
use super::{Task, end, open};
use crate::client::backoff::Backoff;
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::shared_state::{SharedState, Source};
use crate::client::consume::state::{
    DeliveryLimit, Event, PrefetchEvent, SubscriptionState, WhoAcks,
};
use crate::client::consume::stream::{Bookmark, Start};
use crate::client::session::connections::Handle;
use crate::client::session::pool::Pool;
use crate::client::topology::facts::Fact;
use crate::error::Error;
use crate::proto::STREAM_OFFSET;

/// Starts the first consumer, and the task.
pub(in crate::client::consume) async fn start(
    handle: Arc<Handle>,
    client: &Arc<ClientContext>,
    shared: &Arc<SharedState>,
) -> Result<(), Error> {
    end::wait_for_dropped(client, shared.queue()).await;
    if client.can_replace(shared) {
        // The answer to a commit would wait behind the whole backlog.
        if shared.acks == WhoAcks::InTransactions {
            shared.handle(PrefetchEvent::MustNotStall);
        }
        if client.subscriptions.take_near_limit(shared.queue()) {
            shared.handle(Event::DangerInherited);
        }
    }
    let attempt = |pool: Arc<Pool>| async move {
        // A close waits for this consumer, so that its messages do not count as failed.
        let open = client.open_consumers.subscribe();
        if client.can_replace(shared) {
            let limit = DeliveryLimit {
                facts: client.topology.facts(shared.queue()),
                broker: pool.connection.broker(),
            };
            shared.handle(Event::Starting(&limit));
        }
        let (bookmark, source) = open_first(client, shared, &pool).await?;
        Ok((pool, bookmark, source, open))
    };
    let queue_use = client.topology.use_queue(shared.queue());
    let reading = (MethodId::BASIC_CONSUME, shared.queue().clone());
    let (pool, bookmark, source, open) = client.read_queue(&reading, attempt).await?;
    client.subscriptions.note_consumer(shared.queue());
    shared.handle(Event::Tried(0));
    shared.accept(&source);
    let task = Task {
        client: client.clone(),
        shared: shared.clone(),
        facts: client.topology.facts(shared.queue()),
        pool,
        bookmark,
        successor: None,
        probe: None,
        advice: Advice::default(),
        next_change: None,
        change_backoff: Backoff::slow(),
        reading,
        retired: JoinSet::new(),
        backoff: Backoff::steady(),
        _use: queue_use,
    };
    task.spare_channels();
    task.warn_unless_exclusive();
    let run = end::delay_close(open, shared.clone(), Box::pin(task.run(source, handle)));
    client.connections.runtime.spawn(run);
    Ok(())
}

async fn open_first(
    client: &ClientContext,
    shared: &Arc<SharedState>,
    pool: &Arc<Pool>,
) -> Result<(Bookmark, Arc<Source>), Error> {
    let consume = &shared.consume;
    let offset = consume.method.arguments.get(STREAM_OFFSET);
    let is_stream = match offset {
        // A stream refuses such a consumer.
        None if consume.method.no_ack || consume.prefetch == 0 => Fact::No,
        Some(_) | None => client.topology.states_stream(consume),
    };
    let mut bookmark = Bookmark::new(Start::of(offset));
    let mut first = consume.clone().prefetch(shared.prefetch());
    if is_stream == Fact::Yes {
        let mut seeker = StreamSeeker {
            client,
            shared,
            pool,
            bookmark: &mut bookmark,
        };
        first = seeker.pin(first).await?;
    }

    let inlet = open::open_for_reader(client, pool, &first, shared).await?;
    shared.handle(PrefetchEvent::Applied(first.prefetch));
    let source = Source::new(shared, inlet, bookmark.track.clone());
    shared.handle(Event::StreamAnswered(is_stream));
    Ok((bookmark, source))
}

impl Task {
    /// Starts a later consumer, with the prefetch limit that the state asks for now.
    pub(super) async fn open_next(
        &mut self,
        predecessor: Option<&Source>,
    ) -> Result<Arc<Source>, Error> {
        let prefetch = self.shared.prefetch();
        let consume = self.shared.consume.clone().prefetch(prefetch);
        let may_be_stream = self.shared.read(SubscriptionState::is_stream) != Fact::No;
        let inlet = match predecessor {
            _ if may_be_stream => self.stream_seeker().open_at_position(&consume).await?,
            Some(old) if old.committer.is_some() => {
                open::open_beside(&self.client, &self.pool, consume, old).await?
            }
            Some(_) | None => {
                open::open_for_reader(&self.client, &self.pool, &consume, &self.shared).await?
            }
        };
        self.shared.handle(PrefetchEvent::Applied(prefetch));
        Ok(Source::new(
            &self.shared,
            inlet,
            self.bookmark.track.clone(),
        ))
    }
}
