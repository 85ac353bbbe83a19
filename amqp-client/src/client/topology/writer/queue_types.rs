//! Asks the broker for the type of a queue.
//!
//! No method tells it. But RabbitMQ refuses the consumer argument `x-stream-offset` on a queue that
//! is no stream, and names the type in that channel error.

use std::sync::Arc;

use amqp_codec::{MethodId, ShortStr};
use tokio::time::timeout;

use super::Writer;
use crate::api::Consume;
use crate::client::session::connections::Route;
use crate::client::session::pool::Pool;
use crate::client::topology::commit_route::{CommitRoute, Lookup};
use crate::client::topology::key::Key;
use crate::client::topology::record::TypeAnswer;
use crate::declare::{QueueType, StreamOffset};
use crate::error::reason::{OtherQueue, Reason};
use crate::error::{Error, ErrorKind};
use crate::message::Publication;

impl Writer {
    /// Returns `None` if the broker does not say.
    pub(in crate::client) async fn ask_queue_type(
        &self,
        pool: &Pool,
        local: &ShortStr<'static>,
    ) -> Result<Option<QueueType>, Error> {
        // On other brokers the consumer would take a message.
        if !pool.connection.broker().refuses_offset_without_stream {
            return Ok(None);
        }
        let channel = pool.channel().await?;
        let name = self.name(local)?;
        let consume = Consume::new(&name).prefetch(1);
        let ask = channel.consume(consume.stream_offset(StreamOffset::Next));
        let reading = (MethodId::BASIC_CONSUME, local.clone());
        let quarantine = &self.connections.quarantine;
        let Err(error) = quarantine.watch(reading, name, &pool.connection, ask).await else {
            return Ok(Some(QueueType::Stream));
        };

        match error.closed().map(|closed| &closed.reason) {
            Some(Reason::NoStream(OtherQueue::Classic)) => Ok(Some(QueueType::Classic)),
            Some(Reason::NoStream(OtherQueue::Quorum)) => Ok(Some(QueueType::Quorum)),
            Some(Reason::NoStream(OtherQueue::Unknown)) => Ok(None),
            _ => Err(error),
        }
    }

    /// Returns the route of a message. First asks, once for each connection, about each of its queues that the topology
    /// has without a type. Is cancel safe.
    pub(in crate::client) async fn commit_route(
        self: &Arc<Self>,
        publication: &Publication,
    ) -> CommitRoute {
        let lookup = self.look_up(publication);
        if lookup.unasked.is_none() {
            return lookup.route;
        }
        let within = self.connections.options.call_deadline();
        // Other commits wait for their turn to ask, and the caller may not be polled meanwhile.
        let writer = self.clone();
        let message = publication.clone();
        let ask = async move { timeout(within, writer.ask_about_route(&message)).await };
        _ = self.connections.runtime.spawn(ask).await;
        self.known_commit_route(publication)
    }

    /// Like [`commit_route`](Self::commit_route), but asks nothing.
    pub(in crate::client) fn known_commit_route(&self, publication: &Publication) -> CommitRoute {
        self.look_up(publication).route
    }

    fn look_up(&self, publication: &Publication) -> Lookup {
        let record = &self.plan.lock().record;
        self.commit_routes
            .lock()
            .get(publication, record, Lookup::of)
    }

    async fn ask_about_route(&self, publication: &Publication) {
        let _turn = self.asking.lock().await;
        while let Some(queue) = self.look_up(publication).unasked
            && let Some(answer) = self.ask_about_queue(&queue).await
        {
            self.update(|plan, _| plan.record.note_answer(&Key::Queue(queue), answer));
        }
    }

    /// Returns `None` if there is no answer. The question waits for no connection and no channel.
    async fn ask_about_queue(&self, local: &ShortStr<'static>) -> Option<TypeAnswer> {
        let session = self.connections.open_session()?;
        let reading = (MethodId::BASIC_CONSUME, local.clone());
        let pool = self.connections.pool_of(&session, Route::Reading(&reading));
        let pool = pool.await.filter(|pool| pool.has_free_channel())?;
        match self.ask_queue_type(&pool, local).await {
            Ok(named) => Some(named.map_or(TypeAnswer::Withheld, TypeAnswer::Named)),
            Err(error) if error.kind() == ErrorKind::ChannelClosed => Some(TypeAnswer::Withheld),
            Err(_) => None,
        }
    }
}
