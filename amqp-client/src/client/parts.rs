//! Makes the parts of a client, and gives each folder those that it needs. Only the files at the top see them all.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::sync::watch;

use super::consume::client_context::ClientContext;
use super::consume::shared_state::Registry;
use super::ids::Ids;
use super::metrics::recorder::Recorder;
use super::options::ClientOptions;
use super::publish::state::PublishState;
use super::publish::warnings::Warnings;
use super::session::connections::{Connections, Handle};
use super::topology::writer::Writer;
use super::transaction::Transactions;
use super::worker::health_problems::Problems;

/// Does not keep the client open, because the recovery task holds it.
pub(super) struct Parts {
    pub(super) connections: Arc<Connections>,
    pub(super) topology: Arc<Writer>,
    pub(super) consume: Arc<ClientContext>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) problems: Arc<Problems>,
    pub(super) transactions: Arc<Transactions>,
}

impl Parts {
    pub(super) fn new(options: ClientOptions) -> Self {
        let options = options.for_new_client();
        let connections = Arc::new(Connections::new(options.clone()));
        let recorder = Arc::new(Recorder::new());
        let topology = Arc::new(Writer::new(connections.clone(), recorder.clone()));
        let consume = Arc::new(ClientContext {
            options,
            connections: connections.clone(),
            topology: topology.clone(),
            ids: Arc::new(Ids::new()),
            recorder: recorder.clone(),
            subscriptions: Registry::default(),
            open_consumers: watch::Sender::new(()),
            gets_pause: Arc::default(),
            late_settlements: AtomicU64::new(0),
        });
        Parts {
            connections,
            topology,
            consume,
            recorder,
            problems: Arc::default(),
            transactions: Arc::new(Transactions::new()),
        }
    }

    pub(super) fn for_publishing(&self, handle: Arc<Handle>) -> PublishState {
        PublishState {
            _handle: handle,
            connections: self.connections.clone(),
            topology: self.topology.clone(),
            ids: self.consume.ids.clone(),
            recorder: self.recorder.clone(),
            warnings: Warnings::default(),
            held_up: Arc::default(),
        }
    }
}
