//! The loads with bunny-rs. A publish needs the channel exclusively, so tasks share it behind a lock.

use bunny_rs::{
    BasicProperties, Channel, Connection, ConnectionError, ConsumeOptions, Consumer, Delivery,
    FieldValue, PublishOptions,
};
use bytes::Bytes;
use tokio::sync::{Mutex, SetOnce};

use amqp_benches::load::publishing::{self, Publish};
use amqp_benches::load::{self, Failure, Meter, Options, Work};
use amqp_benches::workload::{ATTEMPT_HEADER, CONTENT_TYPE, Contents, Ids, Kind};

fn main() -> Result<(), Failure> {
    load::program(run)
}

async fn run(options: &'static Options, meter: &'static Meter) -> Result<(), Failure> {
    if options.message != Kind::Standard || options.ack_every != 1 || options.ca.is_some() {
        return options.not_done();
    }
    let connection = Connection::from_uri(&options.uri()).await?;
    let channel: Channel = connection.open_channel().await?;
    match options.work {
        Work::Confirmed | Work::Tasks => confirmed(channel, options, meter).await?,
        Work::Consume => consume(Box::leak(Box::new(channel)), options, meter).await?,
        Work::Worker => work(channel, options, meter).await?,
        Work::Fill => return options.not_done(),
    }
    Ok(connection.close().await?)
}

async fn confirmed(
    mut channel: Channel,
    options: &Options,
    meter: &'static Meter,
) -> Result<(), Failure> {
    channel.confirm_select().await?;
    let orders: &Orders = Box::leak(Box::new(Orders {
        channel: Mutex::new(channel),
        messages: options.contents(),
        keeps_bodies: options.keep_bodies || options.futures,
    }));
    if options.work == Work::Confirmed && !options.futures {
        // One task takes the lock once.
        let mut channel = orders.channel.lock().await;
        let mut pipeline = publishing::Pipeline::new(options, meter);
        while let Some(number) = pipeline.next().await? {
            pipeline.push(number, orders.send(&mut channel, number).await?);
        }
    } else {
        publishing::run(orders, options, meter).await?;
    }
    let returned = publishing::now(orders.channel.lock().await.recv_return());
    returned.map_or(Ok(()), |it| Err(format!("returned: {it:?}").into()))
}

struct Orders {
    channel: Mutex<Channel>,
    messages: Contents,
    keeps_bodies: bool,
}

impl Orders {
    /// Returns the future of the confirm.
    async fn send(
        &self,
        channel: &mut Channel,
        number: u64,
    ) -> Result<impl Future<Output = Result<(), Failure>> + use<>, Failure> {
        let (key, body) = self.messages.get(number);
        let options = PublishOptions {
            mandatory: true,
            properties: BasicProperties::default()
                .persistent()
                .content_type(CONTENT_TYPE)
                .message_id(str::from_utf8(&Ids::of(number))?),
        };
        let confirm = channel.basic_publish("", key, &options, &body).await?;
        let confirm = confirm.ok_or("the channel has no confirms")?;
        let kept: Option<Bytes> = self.keeps_bodies.then_some(body);
        Ok(async {
            confirm.wait().await?;
            drop(kept);
            Ok(())
        })
    }
}

impl Publish for Orders {
    async fn publish(&self, number: u64) -> Result<(), Failure> {
        let confirm = self.send(&mut *self.channel.lock().await, number).await?;
        confirm.await
    }
}

const TAG: &str = "load";

async fn consume(channel: &mut Channel, options: &Options, meter: &Meter) -> Result<(), Failure> {
    channel.basic_qos(options.prefetch()?).await?;
    channel
        .consume_with_manual_acks(&options.source(), TAG)
        .await?;
    for _ in 0..options.total() {
        let delivery = channel.recv_delivery().await?;
        let delivery: Delivery = delivery.ok_or("the consumer has ended")?;
        handle(delivery, channel, options, meter).await?;
    }
    // A quorum queue may lose the last acks of a consumer that closes without a cancel.
    Ok(channel.basic_cancel(TAG).await?)
}

async fn work(
    mut channel: Channel,
    options: &'static Options,
    meter: &'static Meter,
) -> Result<(), Failure> {
    channel.basic_qos(options.prefetch()?).await?;
    let shared: &SetOnce<Channel> = Box::leak(Box::default());
    let (queue, spawner) = (options.source(), Spawner(shared, options, meter));
    let consumer = channel.basic_consume_with(&queue, TAG, ConsumeOptions::default(), spawner);
    let _consumer = consumer.await?;
    shared.set(channel).map_err(|_| "a second channel")?;
    meter.ended().await;
    Ok(())
}

/// Spawns a task for each delivery.
struct Spawner(&'static SetOnce<Channel>, &'static Options, &'static Meter);

impl Consumer for Spawner {
    async fn handle_delivery(&mut self, delivery: Delivery) -> Result<(), ConnectionError> {
        let (channel, options, meter) = (self.0.wait().await, self.1, self.2);
        let handled = handle(delivery, channel, options, meter);
        tokio::spawn(async { handled.await.unwrap_or_else(|error| meter.fail(error)) });
        Ok(())
    }
}

async fn handle(
    delivery: Delivery,
    channel: &Channel,
    options: &Options,
    meter: &Meter,
) -> Result<(), Failure> {
    let headers = delivery.properties().get_headers();
    let attempt: Option<i64> = match headers.and_then(|it| it.get(ATTEMPT_HEADER)) {
        Some(FieldValue::I64(attempt)) => Some(*attempt),
        _ => None,
    };
    let id: Option<&[u8]> = delivery.message_id().map(str::as_bytes);
    options.check_delivery(&delivery.body, id, attempt)?;
    channel.ack(delivery.delivery_tag).await?;
    meter.handled();
    Ok(())
}
