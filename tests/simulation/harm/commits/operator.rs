//! What others do with the queues: before the program runs, meanwhile, and afterwards.

use std::pin::pin;
use std::sync::Mutex;

use amqp_client::{Connection, Consume, ExchangeDelete, Message, QueueDelete, StreamOffset};
use futures_util::{StreamExt, TryStreamExt};
use tokio::time::sleep;

use super::queues::{Destination, Label, Queues};
use super::words::{Kind, Target};
use super::world::{COMMITS, World};
use crate::Result;
use crate::operator::DRAIN_TIME;

const PREFETCH: u16 = 1000;

pub(super) struct Operator {
    pub(super) connection: Connection,
    pub(super) world: World,
    pub(super) queues: Queues,
    /// All that has been read from the target and the other queue.
    pub(super) stored: Mutex<Vec<(Label, Destination)>>,
}

impl Operator {
    /// Declares everything. The body of an input is the number of its commit.
    pub(super) async fn prepare(&self) -> Result {
        let channel = self.connection.open_channel().await?;
        let channel = channel.confirm_select().await?;
        self.queues.declare(&channel).await?;

        let inputs = self.queues.input_declaration();
        channel.queue_declare(inputs).await?;
        for commit in 0..COMMITS {
            let input = Message::new(commit.to_string());
            let confirm = channel.publish("", &self.queues.inputs, input).await?;
            confirm.await.into_result()?;
        }
        Ok(())
    }

    /// Reads the target first, so that the deletion itself loses nothing.
    pub(super) async fn delete_target(&self) -> Result {
        self.read(Destination::Target, sleep(DRAIN_TIME)).await?;
        let channel = self.connection.open_channel().await?;
        let target = QueueDelete::new(&self.queues.target);
        channel.queue_delete(target).await?;
        Ok(())
    }

    /// At the end of an outage, declares a missing target, or begins to read a full one.
    pub(super) async fn help_target(&self, end: impl Future<Output = ()>) -> Result {
        if self.world.target == Target::Healthy || !self.world.outage_ends() {
            return Ok(());
        }
        sleep(self.world.outage()).await;
        if self.world.gets_full() {
            return self.read(Destination::Target, end).await;
        }
        let channel = self.connection.open_channel().await?;
        self.queues.declare(&channel).await
    }

    /// Adds the messages of a queue, which need not exist, to those that are `stored`.
    pub(super) async fn read(&self, queue: Destination, end: impl Future<Output = ()>) -> Result {
        let mut consume = Consume::new(self.queues.name(queue)).prefetch(PREFETCH);
        if (queue, self.world.kind) == (Destination::Target, Kind::Stream) {
            consume = consume.stream_offset(StreamOffset::First);
        }
        let channel = self.connection.open_channel().await?;
        let Ok(consumer) = channel.consume(consume).await else {
            return Ok(());
        };

        let mut messages = pin!(consumer.take_until(end));
        while let Some(message) = messages.try_next().await? {
            let label = Label::of(message.body());
            self.stored.lock().unwrap().push((label, queue));
            message.ack()?;
        }
        Ok(())
    }

    pub(super) async fn clean_up(&self) -> Result {
        let channel = self.connection.open_channel().await?;
        let queues = &self.queues;
        for name in [&queues.target, &queues.other, &queues.inputs] {
            channel.queue_delete(QueueDelete::new(name)).await?;
        }
        let exchange = ExchangeDelete::new(&queues.target);
        Ok(channel.exchange_delete(exchange).await?)
    }
}
