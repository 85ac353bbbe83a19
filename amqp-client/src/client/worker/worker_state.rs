//! What workers and servers need of their client.

use std::sync::Arc;

use super::health_problems::Problems;
use crate::client::consume::client_context::ClientContext;
use crate::client::publish::publisher::Publisher;
use crate::client::session::connections::Handle;

/// Keeps the client open.
#[derive(Clone)]
pub(in crate::client) struct WorkerState {
    pub(in crate::client) handle: Arc<Handle>,
    pub(in crate::client) consume: Arc<ClientContext>,
    pub(in crate::client) publisher: Publisher,
    pub(in crate::client) problems: Arc<Problems>,
}

impl std::fmt::Debug for WorkerState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.consume.connections.fmt(f)
    }
}
