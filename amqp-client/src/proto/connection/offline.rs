//! A connection without a peer, for the deliveries that users build in their tests.

use std::time::Instant;

use super::{Connection, State};
use crate::config::ConnectOptions;
use crate::proto::channel::Channel;
use crate::proto::channel::life::{Life, Past};
use crate::proto::delivery::DeliveryTag;
use crate::proto::held_back::QueueIndex;
use crate::proto::publishes::PublishData;

impl<P: PublishData> Connection<P> {
    /// Creates an open connection on which [`DeliveryTag::OFFLINE`] is unsettled.
    pub(crate) fn offline(now: Instant) -> Self {
        let DeliveryTag {
            channel: id, tag, ..
        } = DeliveryTag::OFFLINE;
        let mut connection = Self::with_valid_options(id.connection, ConnectOptions::new(), now);
        connection.state = State::Open;
        let mut channel: Channel<P> = Channel::open(
            id,
            Past::Unused,
            connection.next_request(),
            &mut connection.shared,
        );
        channel.life = Life::Open;
        // Only a tag that does not ascend is refused, and this is the first.
        let _ = channel.unsettled.insert(tag, QueueIndex::NONE);
        connection.channels.push(Some(Box::new(channel)));
        connection.shared.outgoing.discard();
        connection
    }
}
