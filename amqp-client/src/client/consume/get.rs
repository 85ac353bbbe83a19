//! Takes one message from a queue.
//!
//! Later gets from the queue share the channel while any of its messages is unsettled, and for a
//! moment after that.

use std::sync::Arc;

use amqp_codec::{MethodId, ShortStr};

use super::acks::Acks;
use super::delivery::{Delivery, Received};
use super::ending;
use super::feed::{Feed, Inlet, Source};
use super::state::ConsumeState;
use super::stream::IsStream;
use super::stream::position::Track;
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
    ending::wait_for_dropped(shared, queue).await;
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
        hold_until_settled(shared, share, source.clone());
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

fn hold_until_settled(shared: &ConsumeState, share: Share, source: Arc<Source>) {
    let open = shared.open_consumers.subscribe();
    shared.connections.runtime.spawn(async move {
        source.drained().await;
        drop(share);
        drop(open);
    });
}
