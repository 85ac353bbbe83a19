//! Takes one message from a queue.
//!
//! Later gets from the queue share the channel while any of its messages is unsettled, and for a
//! moment after that.

use std::sync::Arc;

use amqp_codec::{MethodId, ShortStr};

use super::client_context::ConsumeState;
use super::delivery::{Delivery, Received};
use super::delivery_limit::{DeliveryLimit, GiveBack, Occasion};
use super::stream::IsStream;
use super::stream::position::Track;
use super::subscription_state::lifecycle::{Cause, Trigger};
use super::subscription_state::{Feed, Inlet, Source};
use super::who_acks::Acks;
use super::{end_consumer, safe_requeue};
use crate::api::{Channel, Consume};
use crate::client::session::pool::{GetCall, GetChannel, Pool};
use crate::error::{Error, ErrorKind, UsageError};

/// One use of the shared channel.
type Share = Arc<GetChannel>;

pub(in crate::client) async fn get(
    shared: &Arc<ConsumeState>,
    queue: &str,
) -> Result<Option<Delivery>, Error> {
    let consume = Consume::new(queue);
    let queue = &consume.method()?.queue;
    let _use = shared.topology.use_queue(queue);
    if IsStream::declared(&consume, &shared.topology) == IsStream::Yes {
        return Err(UsageError::NotForStreams(MethodId::BASIC_GET).into());
    }
    end_consumer::wait_for_dropped(shared, queue).await;
    let reading = &(MethodId::BASIC_GET, queue.clone());
    let attempt = |pool: Arc<Pool>| async move {
        if !*shared.connections.consuming.borrow() {
            return Err(shared.connections.why_closed());
        }
        let name: ShortStr<'static> = shared.topology.name(queue)?;
        let call: GetCall = pool.channel_for_get(&name).await?;
        let get = call.channel.get(name.clone());
        let quarantine = &shared.connections.quarantine;
        match quarantine
            .watch(reading.clone(), name, &pool.connection, get)
            .await
        {
            Err(error) if error.kind() == ErrorKind::MessageTooLarge => {
                keep_open(shared, call.share, call.channel);
                Err(error)
            }
            got => Ok((call.share, call.channel, pool.connection.broker(), got?)),
        }
    };
    let (share, channel, broker, got) = shared.read_queue(reading, attempt).await?;
    Ok(got.map(|got| {
        let feed: Arc<Feed> = Feed::new(consume.clone(), Acks::Plain);
        let inlet = Inlet {
            consume,
            broker,
            channel,
            consumer: None,
            committer: None,
        };
        let source: Arc<Source> = Source::new(&feed, inlet, Track::default());
        feed.change(|life| life.window.hold(source.key));
        // The application may take the body before it drops the delivery, so the copy is made now.
        let limit = DeliveryLimit {
            facts: shared.topology.facts(source.queue()),
            broker,
        };
        if limit.how_to_give_back(Occasion::Failed, (&*got.delivery).into()) == GiveBack::Copy {
            source.save_later(&got.delivery);
        }
        hold_until_settled(shared.clone(), share, source.clone(), limit);
        let received = Received::new(shared.clone(), source, got.delivery, IsStream::No);
        Delivery::new(received)
    }))
}

/// Keeps a message that is too large out of the way of later gets.
fn keep_open(shared: &ConsumeState, share: Share, channel: Channel) {
    let connections = shared.connections.clone();
    shared.connections.runtime.spawn(async move {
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
    shared: Arc<ConsumeState>,
    share: Share,
    source: Arc<Source>,
    limit: DeliveryLimit,
) {
    let open = shared.open_consumers.subscribe();
    shared.connections.runtime.clone().spawn(async move {
        source.drained().await;
        if source.feed.change(|life| life.window.close(source.key)) > 0 {
            safe_requeue::save_waiting(&shared, &source, &limit).await;
            source.feed.advance(Trigger::Stop(Cause::Dropped));
        }
        drop(share);
        drop(open);
    });
}
