//! The loads with lapin. A call returns when its own thread has written it, so it is fastest with many calls at once.

use std::fs;

use futures_util::stream::{StreamExt, TryStreamExt};
use lapin::message::{Delivery, DeliveryResult};
use lapin::options::{BasicAckOptions, BasicConsumeOptions, BasicPublishOptions};
use lapin::tcp::OwnedTLSConfig;
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties};

use amqp_benches::load::publishing::{self, Publish};
use amqp_benches::load::{self, Failure, Meter, Options, Work};
use amqp_benches::workload::{ATTEMPT_HEADER, CONTENT_TYPE, Contents, Ids, Kind};

fn main() -> Result<(), Failure> {
    // CloudAMQP's client adds a second provider to this build.
    amqp_benches::crypto_provider()
        .install_default()
        .map_err(|_| "another crypto provider is installed")?;
    load::program(run)
}

async fn run(options: &'static Options, meter: &'static Meter) -> Result<(), Failure> {
    if options.message != Kind::Standard {
        return options.not_done();
    }
    let tls = OwnedTLSConfig {
        identity: None,
        cert_chain: options.ca.as_ref().map(fs::read_to_string).transpose()?,
    };
    let (properties, runtime) = (
        ConnectionProperties::default(),
        lapin::runtime::default_runtime()?,
    );
    let connection =
        Connection::connect_with_config(&options.uri(), properties, tls, runtime).await?;
    let channel = connection.create_channel().await?;
    let orders = || Orders {
        channel: channel.clone(),
        messages: options.contents(),
    };
    match options.work {
        Work::Confirmed | Work::Tasks => {
            channel.confirm_select(Default::default()).await?;
            publishing::run(Box::leak(Box::new(orders())), options, meter).await?;
        }
        Work::Consume | Work::Worker => consume(&channel, options, meter).await?,
        Work::Fill => return options.not_done(),
    }
    Ok(connection.close(200, "".into()).await?)
}

struct Orders {
    channel: Channel,
    messages: Contents,
}

impl Orders {
    async fn send(&self, number: u64) -> Result<Confirmation, Failure> {
        let (key, body) = self.messages.get(number);
        let options = BasicPublishOptions {
            mandatory: true,
            ..BasicPublishOptions::default()
        };
        let properties = BasicProperties::default()
            .with_delivery_mode(2)
            .with_content_type(CONTENT_TYPE.into())
            .with_message_id(str::from_utf8(&Ids::of(number))?.into());
        let key = key.into();
        let publish = self
            .channel
            .basic_publish("".into(), key, options, &body, properties);
        Ok(publish.await?.await?)
    }
}

impl Publish for Orders {
    async fn publish(&self, number: u64) -> Result<(), Failure> {
        match self.send(number).await? {
            Confirmation::Ack(None) => Ok(()),
            other => Err(format!("not acked: {other:?}").into()),
        }
    }
}

async fn consume(
    channel: &Channel,
    options: &'static Options,
    meter: &'static Meter,
) -> Result<(), Failure> {
    channel
        .basic_qos(options.prefetch()?, Default::default())
        .await?;
    let consume = BasicConsumeOptions {
        ..BasicConsumeOptions::default()
    };
    let (queue, arguments) = (options.source().into(), FieldTable::default());
    let mut consumer = channel
        .basic_consume(queue, "".into(), consume, arguments)
        .await?;
    if options.work == Work::Worker {
        // lapin spawns a task for each delivery.
        consumer.set_delegate(move |delivery: DeliveryResult| async move {
            match delivery {
                Ok(Some(delivery)) => handle(delivery, options, meter)
                    .await
                    .unwrap_or_else(|error| meter.fail(error)),
                Ok(None) => {}
                Err(error) => meter.fail(error),
            }
        });
        meter.ended().await;
    } else {
        let deliveries = consumer.by_ref().take(options.total() as usize).err_into();
        let handle = |delivery| handle(delivery, options, meter);
        deliveries
            .try_for_each_concurrent(options.window, handle)
            .await?;
    }
    // A quorum queue may lose the last acks of a consumer that closes without a cancel.
    Ok(channel
        .basic_cancel(consumer.tag(), Default::default())
        .await?)
}

async fn handle(delivery: Delivery, options: &Options, meter: &Meter) -> Result<(), Failure> {
    let properties = &delivery.properties;
    let id = properties.message_id().as_ref();
    let headers = properties.headers().as_ref().map(FieldTable::inner);
    let attempt = match headers.and_then(|headers| headers.get(ATTEMPT_HEADER)) {
        Some(AMQPValue::LongLongInt(attempt)) => Some(*attempt),
        _ => None,
    };
    options.check_delivery(&delivery.data, id.map(|id| id.as_str().as_bytes()), attempt)?;
    if options.acks(delivery.delivery_tag, options.total()) {
        let multiple = options.ack_every > 1;
        delivery.ack(BasicAckOptions { multiple }).await?;
    }
    meter.handled();
    Ok(())
}
