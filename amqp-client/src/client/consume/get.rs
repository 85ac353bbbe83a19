//! Takes one message from a queue.

use amqp_codec::{MethodId, ReplyCode};

use super::delivery::Delivery;
use super::ending;
use super::life::{Life, Phase};
use super::source::Source;
use crate::api::{Connection, Consume};
use crate::client::Client;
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
        let facts = shared.declared.facts(queue);
        if facts.is_stream == Some(true) {
            return Err(UsageError::NotForStreams(MethodId::BASIC_GET).into());
        }
        ending::wait_for_dropped(shared, queue).await;
        let attempt = |connection: Connection| async move {
            if !*shared.consuming.borrow() {
                return Err(client_closed());
            }
            let channel = connection.open_channel().await?;
            match channel.get(shared.declared.name(queue)?).await {
                Err(error) if !is_unsupported(&error) => Err(error),
                // Another attempt of an unsupported call would only cost another connection.
                got => Ok((channel, got)),
            }
        };
        let (channel, got) = shared.on_connection(attempt).await?;
        Ok(got?.map(|got| {
            let source = Source::new(consume, channel, None);
            source.advance(Phase::Active);
            source.life(Life::hold);
            ending::end_in_background(shared, source.clone(), facts);
            Delivery::new(shared.clone(), source, (got.delivery, None))
        }))
    }
}

fn is_unsupported(error: &Error) -> bool {
    (error.closed()).is_some_and(|it| {
        it.code == ReplyCode::NOT_IMPLEMENTED && it.method == Some(MethodId::BASIC_GET)
    })
}
