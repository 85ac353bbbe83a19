//! The jobs of the part `rates` with lapin. Its delegate spawns a task for each delivery.

use std::future::pending;

use lapin::message::DeliveryResult;
use lapin::options::BasicPublishOptions;
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties};

use amqp_benches::load::Failure;
use amqp_benches::load::rates::{self, QUEUE, RESULTS_QUEUE, Role, Run};
use amqp_benches::workload::Ids;

const PERSISTENT: u8 = 2;

fn main() -> Result<(), Failure> {
    rates::program(run)
}

async fn run(run: &'static Run) -> Result<(), Failure> {
    let connection = Connection::connect(&run.uri(), ConnectionProperties::default()).await?;
    let mut publishers = Vec::new();
    for _ in 0..run.options.channels {
        publishers.push(Publisher::open(&connection).await?);
    }
    let publishers: &[Publisher] = publishers.leak();
    if run.options.role == Role::Publisher {
        let publish = |number| publishers[number as usize % publishers.len()].store(QUEUE, number);
        return run.keep_publishing(publish).await;
    }

    let channel = connection.create_channel().await?;
    channel
        .basic_qos(run.prefetch()?, Default::default())
        .await?;
    let consumer = channel
        .basic_consume(
            QUEUE.into(),
            "".into(),
            Default::default(),
            Default::default(),
        )
        .await?;
    consumer.set_delegate(move |delivery| async move {
        run.check(handle(run, &publishers[0], delivery).await);
    });
    pending().await
}

async fn handle(run: &Run, publisher: &Publisher, delivery: DeliveryResult) -> Result<(), Failure> {
    let delivery = delivery?.ok_or("the consumer has ended")?;
    run.handle_in_turn(&delivery.data).await;
    match run.options.role {
        Role::WorkerWithResults => {
            publisher
                .store(RESULTS_QUEUE, delivery.delivery_tag)
                .await?
        }
        Role::Server => publisher.reply(&delivery.properties).await?,
        Role::Worker | Role::Publisher => {}
    }
    delivery.ack(Default::default()).await?;
    Ok(())
}

/// A channel with confirms.
struct Publisher(Channel);

impl Publisher {
    async fn open(connection: &Connection) -> Result<Publisher, Failure> {
        let channel = connection.create_channel().await?;
        channel.confirm_select(Default::default()).await?;
        Ok(Publisher(channel))
    }

    /// Publishes a persistent, mandatory message with an id.
    async fn store(&self, queue: &str, number: u64) -> Result<(), Failure> {
        let options = BasicPublishOptions {
            mandatory: true,
            ..BasicPublishOptions::default()
        };
        let properties = BasicProperties::default()
            .with_delivery_mode(PERSISTENT)
            .with_message_id(str::from_utf8(&Ids::of(number))?.into());
        self.publish(queue, options, properties).await
    }

    async fn reply(&self, request: &BasicProperties) -> Result<(), Failure> {
        let id = request
            .correlation_id()
            .clone()
            .ok_or("no correlation id")?;
        let properties = BasicProperties::default().with_correlation_id(id);
        let queue = request.reply_to().as_ref().ok_or("no reply-to")?;
        self.publish(queue.as_str(), Default::default(), properties)
            .await
    }

    async fn publish(
        &self,
        queue: &str,
        options: BasicPublishOptions,
        properties: BasicProperties,
    ) -> Result<(), Failure> {
        let body = rates::body();
        let publish = self
            .0
            .basic_publish("".into(), queue.into(), options, &body, properties);
        match publish.await?.await? {
            Confirmation::Ack(None) => Ok(()),
            other => Err(format!("not acked: {other:?}").into()),
        }
    }
}
