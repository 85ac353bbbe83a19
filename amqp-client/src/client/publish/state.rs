//! What all ways to publish need of their client.

use std::sync::Arc;

use super::failure::NotSentReason;
use crate::client::ids::Ids;
use crate::client::metrics::recorder::Recorder;
use crate::client::session::connections::{Connections, Handle};
use crate::client::topology::writer::Writer;
use crate::error::Error;

/// Keeps the client open. A background task must therefore hold only the `connections`.
pub(in crate::client) struct PublishState {
    pub(in crate::client) _handle: Arc<Handle>,
    pub(in crate::client) connections: Arc<Connections>,
    pub(in crate::client) topology: Arc<Writer>,
    pub(in crate::client) ids: Arc<Ids>,
    pub(in crate::client) recorder: Arc<Recorder>,
}

impl PublishState {
    /// Returns why a publish was not sent, after it got no channel.
    pub(in crate::client) fn why_no_channel(&self, error: Error) -> NotSentReason {
        match self.connections.pool_now() {
            Some(pool) => NotSentReason::no_channel(&pool.connection, error),
            None => self.why_no_connection(),
        }
    }

    pub(super) fn why_no_connection(&self) -> NotSentReason {
        if self.connections.state.borrow().is_closed() {
            return NotSentReason::ClientClosed;
        }
        match self.connections.last_mistake() {
            Some(error) => NotSentReason::CannotConnect(error),
            // Programs recognise an outage by this variant, which has no room for a cause.
            None => NotSentReason::Disconnected,
        }
    }
}
