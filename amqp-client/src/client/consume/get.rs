//! Takes one message from a queue.
//!
//! Later gets from the queue share the channel while any of its messages is unsettled, and for a
//! moment after that.

use std::collections::VecDeque;
use std::sync::Arc;

use amqp_codec::{MethodId, ShortStr};
use tokio::sync::watch;

use super::client_context::ClientContext;
use super::delivery::{Delivery, Received, ReceivedBy};
use super::got::{Got, Stage};
use super::shared_state::Unsaved;
use super::state::{DeliveryLimit, Occasion};
use super::task::{end, give_back};
use crate::api::{Acker, Channel, Consume};
use crate::client::session::connections::Handle;
use crate::client::session::pool::{GetCall, GetChannel, Pool};
use crate::client::topology::facts::Fact;
use crate::error::{Error, ErrorKind, Operation, UsageError};

/// One use of the shared channel.
type Share = Arc<GetChannel>;

pub(in crate::client) async fn get(
    handle: &Arc<Handle>,
    client: &Arc<ClientContext>,
    queue: &str,
) -> Result<Option<Delivery>, Error> {
    let consume = Consume::new(queue);
    let queue = &consume.method()?.queue;
    let _use = client.topology.use_queue(queue);
    if client.topology.states_stream(&consume) == Fact::Yes {
        return Err(UsageError::NotForStreams(MethodId::BASIC_GET).into());
    }
    if client.gets_pause.is_on() {
        let deadline = client.options.call_deadline();
        let ended = Box::pin(tokio::time::timeout(deadline, client.gets_pause.end())).await;
        ended.map_err(|_| Error::timeout(Operation::Reply(MethodId::BASIC_GET), deadline))?;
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
    let Some(message) = got.map(|got| got.delivery) else {
        return Ok(None);
    };

    // The application may take the body before it drops the delivery, so the copy is made now.
    let limit = DeliveryLimit {
        facts: client.topology.facts(queue),
        broker,
    };
    let needs_copy = limit.needs_copy(Occasion::Failed, &message);
    let unsaved = needs_copy.then(|| (Unsaved::new(&message, queue), handle.clone()));
    let got = Arc::new(Got {
        queue: queue.clone(),
        label: client.label(queue),
        broker,
        channel,
        needs_copy,
        stage: watch::Sender::new(Stage::Held),
    });
    hold_until_settled(client.clone(), share, got.clone(), unsaved, limit);
    let received = Received::new(client.clone(), ReceivedBy::Get(got), message, Fact::No);
    Ok(Some(Delivery::new(received)))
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

/// Saves the message if the application drops it at its last delivery. That needs an open client,
/// so such a message has a handle of its own.
fn hold_until_settled(
    client: Arc<ClientContext>,
    share: Share,
    got: Arc<Got>,
    unsaved: Option<(Unsaved, Arc<Handle>)>,
    limit: DeliveryLimit,
) {
    let open = client.open_consumers.subscribe();
    client.connections.runtime.clone().spawn(async move {
        let (unsaved, _handle) = unsaved.unzip();
        if got.wait_for(|stage| *stage != Stage::Held).await == Stage::Saving {
            // The delivery has to count as failed, or a bad message would stay at the head of its
            // queue for ever.
            let messages = VecDeque::from_iter(unsaved);
            let otherwise = Acker::requeue_as_failed;
            give_back::save_or_else(&client, &got.queue, messages, &limit, otherwise).await;
            got.enter(Stage::Over);
        }
        drop(share);
        drop(open);
    });
}
