//! Takes one message from a queue.
//!
//! Later gets from the queue share the channel while any of its messages is unsettled, and for a
//! moment after that.

use std::sync::Arc;

use amqp_codec::{MethodId, ShortStr};

use super::client_context::ClientContext;
use super::delivery::{Delivery, Received};
use super::shared_state::{Inlet, SharedState, Source};
use super::state::{Cause, DeliveryLimit, Occasion, RequeueOrCopy, Trigger, WhoAcks};
use super::stream::Track;
use super::task::{end, save};
use crate::api::{Channel, Consume};
use crate::client::session::pool::{GetCall, GetChannel, Pool};
use crate::client::topology::facts::Fact;
use crate::error::{Error, ErrorKind, UsageError};

/// One use of the shared channel.
type Share = Arc<GetChannel>;

pub(in crate::client) async fn get(
    client: &Arc<ClientContext>,
    queue: &str,
) -> Result<Option<Delivery>, Error> {
    let consume = Consume::new(queue);
    let queue = &consume.method()?.queue;
    let _use = client.topology.use_queue(queue);
    if client.topology.states_stream(&consume) == Fact::Yes {
        return Err(UsageError::NotForStreams(MethodId::BASIC_GET).into());
    }
    end::wait_for_dropped(client, queue).await;
    let reading = &(MethodId::BASIC_GET, queue.clone());
    let attempt = |pool: Arc<Pool>| async move {
        if !*client.connections.consuming.borrow() {
            return Err(client.connections.why_closed());
        }
        let name: ShortStr<'static> = client.topology.name(queue)?;
        let call: GetCall = pool.channel_for_get(&name).await?;
        let get = call.channel.get(name.clone());
        let quarantine = &client.connections.quarantine;
        match quarantine
            .watch(reading.clone(), name, &pool.connection, get)
            .await
        {
            Err(error) if error.kind() == ErrorKind::MessageTooLarge => {
                keep_open(client, call.share, call.channel);
                Err(error)
            }
            got => Ok((call.share, call.channel, pool.connection.broker(), got?)),
        }
    };
    let (share, channel, broker, got) = client.read_queue(reading, attempt).await?;
    Ok(got.map(|got| {
        let shared: Arc<SharedState> = SharedState::new(consume.clone(), WhoAcks::Plain);
        let inlet = Inlet {
            consume,
            broker,
            channel,
            consumer: None,
            committer: None,
        };
        let source: Arc<Source> = Source::new(&shared, inlet, Track::default());
        shared.change(|state| state.unacked.hold(source.key));
        // The application may take the body before it drops the delivery, so the copy is made now.
        let limit = DeliveryLimit {
            facts: client.topology.facts(source.queue()),
            broker,
        };
        if limit.requeue_or_copy(Occasion::Failed, (&*got.delivery).into()) == RequeueOrCopy::Copy {
            source.save_later(&got.delivery);
        }
        hold_until_settled(client.clone(), share, source.clone(), limit);
        let received = Received::new(client.clone(), source, got.delivery, Fact::No);
        Delivery::new(received)
    }))
}

/// Keeps a message that is too large out of the way of later gets.
fn keep_open(client: &ClientContext, share: Share, channel: Channel) {
    let connections = client.connections.clone();
    client.connections.runtime.spawn(async move {
        tokio::select! {
            biased;
            _ = channel.closed() => {}
            () = connections.closed() => {}
        }
        drop(share);
    });
}

/// Saves the message if the application drops it at its last delivery.
fn hold_until_settled(
    client: Arc<ClientContext>,
    share: Share,
    source: Arc<Source>,
    limit: DeliveryLimit,
) {
    let open = client.open_consumers.subscribe();
    client.connections.runtime.clone().spawn(async move {
        source.drained().await;
        if source
            .shared
            .change(|state| state.unacked.close(source.key))
            > 0
        {
            save::save_waiting(&client, &source, &limit).await;
            source.shared.advance(Trigger::Stop(Cause::Dropped));
        }
        drop(share);
        drop(open);
    });
}
