//! A channel that must never notice the trouble of the others.

use amqp_client::{ConfirmChannel, Connection, Consume, Consumer, Error, Message};

use crate::queues::{Kind, Queue};
use crate::seed::Seed;
use crate::verdict::ensure;

pub(super) struct Bystander {
    queue: Queue,
    channel: ConfirmChannel,
    consumer: Consumer,
}

impl Bystander {
    pub(super) async fn start(seed: &Seed, connection: &Connection) -> Result<Self, Error> {
        let queue = Queue::private(Kind::Classic);
        seed.operator.declare(&queue).await?;
        let channel = connection.open_channel().await?.confirm_select().await?;
        let consumer = channel
            .consume(Consume::new(&queue.name).prefetch(1))
            .await?;
        Ok(Bystander {
            queue,
            channel,
            consumer,
        })
    }

    pub(super) fn number(&self) -> u16 {
        self.channel.id().number
    }

    /// Publishes a message, and must get that message once.
    pub(super) async fn round_trip(&mut self) -> Result<(), Error> {
        let body = self.channel.status().last.to_string();
        let message = Message::new(body.clone());
        let outcome = self
            .channel
            .publish("", &self.queue.name, message)
            .await?
            .await;
        ensure(outcome.is_acked(), || outcome.to_string())?;
        let delivery = self.consumer.next().await;
        let delivery = delivery.ok_or_else(|| Error::other("its consumer has ended"))??;
        ensure(delivery.body() == body.as_bytes(), || {
            format!("it got {delivery:?}")
        })?;
        Ok(delivery.ack()?)
    }
}
