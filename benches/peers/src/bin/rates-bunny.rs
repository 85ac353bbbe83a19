//! The jobs of the part `rates` with bunny-rs. A publish needs the channel exclusively, so tasks
//! share it behind a lock, which they do not hold while they await a confirm.

use std::future::pending;

use bunny_rs::{
    BasicProperties, Channel, Connection, ConnectionError, ConsumeOptions, Consumer, Delivery,
    PublishOptions,
};
use tokio::sync::{Mutex, SetOnce};

use amqp_benches::load::Failure;
use amqp_benches::load::rates::{self, QUEUE, RESULTS_QUEUE, Role, Run};
use amqp_benches::workload::Ids;

fn main() -> Result<(), Failure> {
    rates::program(run)
}

async fn run(run: &'static Run) -> Result<(), Failure> {
    let connection = Connection::from_uri(&run.uri()).await?;
    let mut publishers = Vec::new();
    for _ in 0..run.options.channels {
        publishers.push(Publisher::open(&connection).await?);
    }
    let publishers: &[Publisher] = publishers.leak();
    if run.options.role == Role::Publisher {
        let publish = |number| publishers[number as usize % publishers.len()].store(QUEUE, number);
        return run.keep_publishing(publish).await;
    }

    let mut channel = connection.open_channel().await?;
    channel.basic_qos(run.prefetch()?).await?;
    let worker = Worker {
        run,
        channel: Box::leak(Box::default()),
        publisher: &publishers[0],
    };
    let consumer = channel.basic_consume_with(QUEUE, "rates", ConsumeOptions::default(), worker);
    let _consumer = consumer.await?;
    worker
        .channel
        .set(channel)
        .map_err(|_| "a second channel")?;
    pending().await
}

/// Spawns a task for each delivery.
#[derive(Clone, Copy)]
struct Worker {
    run: &'static Run,
    /// The consumer's channel, once the call that starts the consumer has given it back.
    channel: &'static SetOnce<Channel>,
    publisher: &'static Publisher,
}

impl Consumer for Worker {
    async fn handle_delivery(&mut self, delivery: Delivery) -> Result<(), ConnectionError> {
        let worker = *self;
        tokio::spawn(async move { worker.run.check(worker.handle(delivery).await) });
        Ok(())
    }
}

impl Worker {
    async fn handle(self, delivery: Delivery) -> Result<(), Failure> {
        let tag = delivery.delivery_tag;
        self.run.handle_in_turn(&delivery.body).await;
        match self.run.options.role {
            Role::WorkerWithResults => self.publisher.store(RESULTS_QUEUE, tag).await?,
            Role::Server => self.publisher.reply(&delivery).await?,
            Role::Worker | Role::Publisher => {}
        }
        Ok(self.channel.wait().await.ack(tag).await?)
    }
}

/// A channel with confirms.
struct Publisher(Mutex<Channel>);

impl Publisher {
    async fn open(connection: &Connection) -> Result<Publisher, Failure> {
        let mut channel = connection.open_channel().await?;
        channel.confirm_select().await?;
        Ok(Publisher(Mutex::new(channel)))
    }

    /// Publishes a persistent, mandatory message with an id.
    async fn store(&self, queue: &str, number: u64) -> Result<(), Failure> {
        let options = PublishOptions {
            mandatory: true,
            properties: BasicProperties::default()
                .persistent()
                .message_id(str::from_utf8(&Ids::of(number))?),
        };
        self.publish(queue, &options).await
    }

    async fn reply(&self, request: &Delivery) -> Result<(), Failure> {
        let id = request.correlation_id().ok_or("no correlation id")?;
        let options = PublishOptions {
            mandatory: false,
            properties: BasicProperties::default().correlation_id(id),
        };
        let queue = request.reply_to().ok_or("no reply-to")?;
        self.publish(queue, &options).await
    }

    async fn publish(&self, queue: &str, options: &PublishOptions) -> Result<(), Failure> {
        let mut channel = self.0.lock().await;
        let confirm = channel
            .basic_publish("", queue, options, rates::body())
            .await?;
        drop(channel);
        Ok(confirm.ok_or("the channel has no confirms")?.wait().await?)
    }
}
