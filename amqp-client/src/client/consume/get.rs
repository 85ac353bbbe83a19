//! Takes one message from a queue.

use std::sync::Arc;

use amqp_codec::MethodId;

use super::delivery::Delivery;
use super::ending;
use super::life::{Life, Phase};
use super::source::Source;
use crate::api::Consume;
use crate::client::Client;
use crate::client::session::pool::Pool;
use crate::client::session::shared::client_closed;
use crate::error::{Error, UsageError};

impl Client {
    /// Takes one message from a queue (basic.get), or returns `None` if no message is ready.
    ///
    /// Use this method in a program that handles a few messages and exits. A subscription prefetches more, and before
    /// RabbitMQ 4.3 a quorum queue counts each unread message against its delivery limit. For a steady flow,
    /// [`consume`](Self::consume) is much faster.
    ///
    /// The delivery has a channel of its own until it is settled. If it is dropped instead, the message goes back to
    /// the queue as a failed delivery.
    ///
    /// # Errors
    /// Fails if the client is closed or does not connect in time, if the queue does not exist, or if it is a quorum
    /// queue with a single active consumer.
    ///
    /// A stream cannot be read in this way. If it is in the client's topology, the error is
    /// [`UsageError::NotForStreams`]. Otherwise RabbitMQ closes the connection (540), and the client reconnects.
    ///
    /// # Cancel safety
    /// If the future is dropped, the message goes back to the queue. That can count as a failed delivery.
    pub async fn get(&self, queue: &str) -> Result<Option<Delivery>, Error> {
        let shared = &self.handle.0;
        let consume = Consume::new(queue);
        let queue = &consume.method()?.queue;
        let facts = shared.topology.facts(queue);
        if facts.is_stream == Some(true) {
            return Err(UsageError::NotForStreams(MethodId::BASIC_GET).into());
        }
        ending::wait_for_dropped(shared, queue).await;
        let reading = &(MethodId::BASIC_GET, queue.clone());
        let attempt = |pool: Arc<Pool>| async move {
            if !*shared.consuming.borrow() {
                return Err(client_closed());
            }
            let (name, channel) = (shared.topology.name(queue)?, pool.channel().await?);
            let get = channel.get(name.clone());
            let got = shared
                .suspects
                .watch(reading.clone(), name, &pool.connection, get)
                .await?;
            Ok((channel, got))
        };
        let (channel, got) = shared.read_queue(reading, attempt).await?;
        Ok(got.map(|got| {
            let source = Source::new(consume, channel, None);
            source.advance(Phase::Active);
            source.life(Life::hold);
            ending::end_in_background(shared, source.clone(), facts);
            Delivery::new(shared.clone(), source, (got.delivery, None))
        }))
    }
}
