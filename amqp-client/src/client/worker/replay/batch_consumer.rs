//! Takes many messages of a quorum queue with one consumer, which ends before any is settled.
//!
//! A quorum queue makes a consumer for each basic.get, keeps it until that message is settled, and
//! walks through all of them for each command. So gets slow down with each message that is held.
//!
//! One consumer for the whole queue would be as quick, but only its prefetch limit bounds the memory,
//! and each held message keeps its place in that limit.

use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::time::timeout;

use crate::api::{Channel, Consume, Consumer, Delivery};
use crate::client::consume::client_context::ClientContext;
use crate::client::session::pool::Pool;
use crate::declare::QueueType;
use crate::error::Error;

/// The broker does not say that it has no more to send, as when others have taken the messages.
const SILENCE: Duration = Duration::from_millis(500);

/// Whether a queue that has answered a get is a quorum queue of RabbitMQ. Such a queue is not
/// auto-delete, and has no single active consumer, so a further consumer disturbs nobody.
pub(super) async fn suits(client: &ClientContext, pool: &Pool, queue: &ShortStr<'static>) -> bool {
    let facts = client.topology.facts(queue);
    // A passive topology can be wrong.
    let queue_type = match facts.queue_type.filter(|_| facts.is_declared) {
        None if pool.has_free_channel() => {
            let answer = client.topology.ask_queue_type(pool, queue).await;
            answer.unwrap_or_default().queue_type
        }
        declared => declared,
    };
    queue_type == Some(QueueType::Quorum) && pool.connection.broker().keeps_dead_letters
}

pub(super) struct BatchConsumer {
    consumer: Consumer,
    size: usize,
}

impl BatchConsumer {
    pub(super) async fn start(
        channel: &Channel,
        queue: &ShortStr<'static>,
        size: u16,
    ) -> Result<Self, Error> {
        Ok(BatchConsumer {
            consumer: channel.consume(Consume::new(queue).prefetch(size)).await?,
            size: size.into(),
        })
    }

    /// Waits for messages while they keep coming. Returns whether the prefetch limit is full.
    pub(super) async fn fill(&self, channel: &Channel) -> bool {
        loop {
            let before = self.consumer.unread().count;
            match timeout(SILENCE, self.consumer.wait_for_unread(self.size)).await {
                Ok(filled) => return filled.is_ok(),
                // On a slow link, one message can take longer.
                Err(_) if channel.is_receiving() || self.consumer.unread().count > before => {}
                Err(_) => return false,
            }
        }
    }

    /// No message may be under way, because one that crosses the cancel can count as failed.
    pub(super) async fn finish(mut self) -> Result<Vec<Delivery>, Error> {
        self.consumer.cancel().await?;
        Ok(self.consumer.take_unread(|_| true))
    }
}
