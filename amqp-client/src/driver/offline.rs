//! A channel without a task or a transport, for the deliveries that users build in their tests.
//! They are settled by the same code as all others, which therefore needs no case for them.

use std::sync::Arc;
use std::time::Instant;

use tracing::Span;

use super::handle::{ChannelCore, ConnectionCore};
use super::state::Shared;
use crate::config::Deadlines;
use crate::proto::unwritten::first_settlement;
use crate::proto::{ChannelId, Connection, DeliveryTag, Settle};

impl ChannelCore {
    /// Creates a channel on which [`DeliveryTag::OFFLINE`] is unsettled.
    pub(crate) fn offline() -> Arc<Self> {
        let shared = Arc::new(Shared::new(Connection::offline(Instant::now())));
        let id: ChannelId = DeliveryTag::OFFLINE.channel();
        let slot: usize = shared.with(|state| state.add_channel(id));
        let connection = ConnectionCore::new(shared, Deadlines::default(), Span::none());
        ChannelCore::new(Arc::new(connection), id, slot)
    }

    /// Takes the settlement out of the buffer of such a channel.
    pub(crate) fn take_settlement(&self) -> Option<Settle> {
        first_settlement(&self.shared().with(|state| state.conn.take_unwritten()))
    }
}
