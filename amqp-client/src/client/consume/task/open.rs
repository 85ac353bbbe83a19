//! Starts a consumer, on a new channel or beside another consumer.

use std::sync::Arc;

use amqp_codec::MethodId;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::api::{Channel, Connection, Consume};
use crate::client::broker_errors::ErrorClass;
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::committer::Committer;
use crate::client::consume::shared_state::{Inlet, Lane, SharedState};
use crate::client::consume::state::{Role, WhoAcks};
use crate::client::session::pool::Pool;
use crate::client::topology::facts::Fact;
use crate::client::topology::key::Key;
use crate::declare::QueueType;
use crate::driver::{Event, Gate};
use crate::error::{Error, ErrorKind};
use crate::proto::{ChannelId, KnownType};

/// Starts a consumer that the application reads, on a channel of its own.
pub(super) async fn open_for_reader(
    client: &ClientContext,
    pool: &Arc<Pool>,
    consume: &Consume,
    shared: &Arc<SharedState>,
) -> Result<Inlet, Error> {
    if shared.handlers.is_none() {
        return open(client, pool, consume, shared.acks).await;
    }
    let channel = pool.channel().await?;
    let lane = Some(shared.add_lane(Role::First));
    consume_on(client, pool, consume, channel, None, lane).await
}

/// Starts a consumer on a channel of its own.
pub(super) async fn open(
    client: &ClientContext,
    pool: &Arc<Pool>,
    consume: &Consume,
    acks: WhoAcks,
) -> Result<Inlet, Error> {
    if acks == WhoAcks::InTransactions {
        let (channel, committer) = Committer::open(pool, &consume.method.queue).await?;
        return consume_on(client, pool, consume, channel, Some(committer), None).await;
    }
    let channel = match consume.method.no_ack {
        // The messages of a consumer that starts after its timeout would be lost.
        true => pool.new_channel().await?,
        false => pool.channel().await?,
    };
    consume_on(client, pool, consume, channel, None, None).await
}

/// Starts a consumer on the channel of another one, as a successor in transaction mode needs.
pub(super) async fn open_beside(
    client: &ClientContext,
    pool: &Pool,
    consume: Consume,
    other: &Inlet,
) -> Result<Inlet, Error> {
    // The consumers of a channel need different tags.
    let consume: Consume = consume.tag(client.ids.next());
    let channel: Channel = other.channel.share();
    consume_on(
        client,
        pool,
        &consume,
        channel,
        other.committer.clone(),
        None,
    )
    .await
}

pub(super) async fn consume_on(
    client: &ClientContext,
    pool: &Pool,
    consume: &Consume,
    channel: Channel,
    committer: Option<Arc<Committer>>,
    lane: Option<Arc<Lane>>,
) -> Result<Inlet, Error> {
    let mut sent = consume.clone();
    let name = client.topology.name(&consume.method.queue)?;
    sent.method.queue = name.clone();
    let known = match client.topology.facts(&consume.method.queue).queue_type {
        Some(QueueType::Quorum) => Some(KnownType::Quorum),
        // The consumer may be on the spare connection, which has not declared the queue.
        Some(_) | None => {
            let session = client.connections.session.borrow().clone();
            let other = session.filter(|session| !std::ptr::eq(&*session.main, pool));
            other.and_then(|session| session.main.connection.queue_type(&name))
        }
    };
    if let Some(known) = known {
        channel.note_queue_type(&name, known);
    }
    let reading = (MethodId::BASIC_CONSUME, consume.method.queue.clone());
    let mut attempt = Attempt {
        client,
        consume,
        connection: &pool.connection,
        channel: channel.id(),
        committer: committer.clone(),
        is_answered: false,
    };
    let gate = lane.clone().map(|lane| lane as Arc<dyn Gate>);
    let consumer = client
        .connections
        .quarantine
        .watch(
            reading,
            name,
            &pool.connection,
            channel.consume_through(sent, gate),
        )
        .await;
    attempt.is_answered = !matches!(&consumer, Err(error) if error.kind() == ErrorKind::Timeout);
    Ok(Inlet {
        consume: consume.clone(),
        broker: pool.connection.broker(),
        channel,
        consumer: consumer?,
        committer: committer.inspect(|committer| committer.add_consumer()),
        lane,
    })
}

/// Cleans up if the client gives up on a basic.consume. The broker may have begun to deliver.
struct Attempt<'a> {
    client: &'a ClientContext,
    consume: &'a Consume,
    connection: &'a Connection,
    channel: ChannelId,
    committer: Option<Arc<Committer>>,
    is_answered: bool,
}

impl Attempt<'_> {
    /// The late answer may be the only news that the queue is gone.
    fn repair_if_missing(&self) {
        // Such a queue would come back without a reader, and fill.
        if self
            .client
            .topology
            .facts(&self.consume.method.queue)
            .auto_delete
            == Fact::Yes
        {
            return;
        }
        let mut events = self.connection.events();
        let own = self.channel;
        let topology = self.client.topology.clone();
        let queue = Key::Queue(self.consume.method.queue.clone());
        let repair = async move {
            while let Some(event) = events.next().await {
                if let Event::ChannelClosed { channel, closed } = event
                    && channel == own
                {
                    if ErrorClass::of_close(&closed) == ErrorClass::Gone {
                        topology.check(&queue);
                    }
                    return;
                }
            }
        };
        let deadline = self.client.options.call_deadline();
        let runtime = &self.client.connections.runtime;
        runtime.spawn(async move { timeout(deadline, repair).await });
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        if self.consume.method.no_ack {
            self.client.report_loss(&self.consume.method.queue, None);
        }
        self.repair_if_missing();
        if let Some(committer) = self.committer.take() {
            let open: watch::Receiver<()> = self.client.open_consumers.subscribe();
            self.client.connections.runtime.spawn(async move {
                // The first commit waits behind the consume and its cancel. The requeues of what
                // arrives meanwhile belong to the second.
                committer.flush().await;
                committer.flush().await;
                drop(open);
            });
        }
    }
}
