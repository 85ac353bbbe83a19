//! What subscriptions and deliveries need of their client.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use amqp_codec::{MethodId, ShortStr};
use tokio::sync::watch;
use tokio::time::timeout;

use super::alarm::AlarmPause;
use super::shared_state::{Registry, SharedState};
use super::state::replacement_plan;
use crate::boxed::SyncBoxed;
use crate::client::broker_errors::{ErrorClass, may_have_caused};
use crate::client::event::ClientEvent;
use crate::client::ids::Ids;
use crate::client::metrics::labels::{Label, SERVER_NAMED};
use crate::client::metrics::recorder::Recorder;
use crate::client::options::ClientOptions;
use crate::client::session::connections::{Connections, FailedCall, Route};
use crate::client::session::pool::Pool;
use crate::client::session::quarantine::Reading;
use crate::client::topology::key::Key;
use crate::client::topology::writer::Writer;
use crate::declare::{QueueDeclare, QueueInfo};
use crate::error::Error;

/// Does not keep the client open, because deliveries and background tasks hold it.
pub(in crate::client) struct ClientContext {
    pub(in crate::client) options: ClientOptions,
    pub(in crate::client) connections: Arc<Connections>,
    pub(in crate::client) topology: Arc<Writer>,
    pub(in crate::client) ids: Arc<Ids>,
    pub(in crate::client) recorder: Arc<Recorder>,
    pub(in crate::client) subscriptions: Registry,
    /// Each task that owns a consumer holds a receiver, until the consumer has ended and its deliveries are settled or
    /// dropped, or until a stop has waited for that in vain.
    pub(in crate::client) open_consumers: watch::Sender<()>,
    pub(in crate::client) gets_pause: Arc<AlarmPause>,
    /// The number of deliveries that were settled after the broker had taken them back.
    pub(in crate::client) late_settlements: AtomicU64,
}

impl ClientContext {
    /// Like [`Connections::on_connection`]. If the queue is gone but in the topology, brings it back first.
    pub(in crate::client) async fn read_queue<T, F>(
        &self,
        reading: &Reading,
        act: impl Fn(Arc<Pool>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (route, queue) = (Route::Reading(reading), Key::Queue(reading.1.clone()));
        let failed = |error: Error| FailedCall {
            may_be_cause: self.may_be_cause(reading, &error),
            error,
        };
        let attempt = |pool: Arc<Pool>| async {
            self.topology.readable(&queue).await;
            act(pool).await.map_err(failed)
        };
        match self.connections.on_connection(route, attempt).await {
            Err(error)
                if ErrorClass::of(&error) == ErrorClass::Gone && self.topology.check(&queue) => {}
            done => return done,
        }
        let _ = timeout(self.options.call_deadline(), self.topology.healed(&queue)).await;
        self.connections.on_connection(route, attempt).await
    }

    /// Declares a queue passively.
    pub(in crate::client) fn inspect<'a>(
        &'a self,
        queue: &'a str,
    ) -> SyncBoxed<'a, Result<QueueInfo, Error>> {
        Box::pin(async move {
            let local = QueueDeclare::new(queue).method()?.queue.clone();
            let reading = &(MethodId::QUEUE_DECLARE, local);
            let ask = |pool: Arc<Pool>| async move {
                pool.inspect(&self.topology.name(&reading.1)?).await
            };
            self.read_queue(reading, ask).await
        })
    }

    /// Returns where the metrics of a queue count.
    pub(in crate::client) fn label(&self, queue: &ShortStr<'static>) -> Label {
        self.recorder.queue(|| {
            // Only the server may give a name with this prefix.
            let is_server_named = queue.as_bytes().starts_with(b"amq.")
                || self.topology.server_named(queue).is_some();
            match is_server_named {
                true => SERVER_NAMED,
                false => queue.clone(),
            }
        })
    }

    /// Whether the consumer of a subscription can be replaced at all.
    pub(super) fn can_replace(&self, shared: &SharedState) -> bool {
        replacement_plan::is_possible(
            &shared.consume,
            shared.facts(self.topology.facts(shared.queue())),
        )
    }

    /// Whether this call may be the reason why the broker has closed the connection.
    pub(super) fn may_be_cause(&self, (method, queue): &Reading, error: &Error) -> bool {
        let name = || self.topology.name(queue).ok();
        (error.closed()).is_some_and(|closed| may_have_caused(closed, *method, name().as_ref()))
    }

    pub(in crate::client) fn report_loss(&self, queue: &ShortStr<'static>, count: Option<u64>) {
        self.recorder.loss();
        let queue = queue.clone();
        self.options
            .report(ClientEvent::MessagesLost { queue, count });
    }
}
