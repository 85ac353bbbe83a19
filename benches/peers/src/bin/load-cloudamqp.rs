//! The loads with CloudAMQP's client, which is the `amqp-client` of the public registry.

use std::time::Duration;

use cloudamqp::{
    BasicProperties, Channel, Config, Confirmation, Connection, ConsumeOpts, DeliverMessage,
    FieldValue, ShortStr,
};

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
    let mut config = Config::from_uri(&options.uri())?;
    // It can miss a reply that comes very fast, and would wait for 30 seconds.
    config.rpc_timeout = Duration::from_secs(3);
    let connection = Connection::connect_with_config(config).await?;
    let channel: &Channel = Box::leak(Box::new(connection.open_channel().await?));
    match options.work {
        Work::Confirmed | Work::Tasks => confirmed(channel, options, meter).await?,
        Work::Consume | Work::Worker => consume(channel, options, meter).await?,
        Work::Fill => return options.not_done(),
    }
    Ok(connection.close().await?)
}

async fn confirmed(
    channel: &'static Channel,
    options: &Options,
    meter: &'static Meter,
) -> Result<(), Failure> {
    channel.confirm_select().await?;
    let mut returns = channel.returns()?;
    let orders: &Orders = Box::leak(Box::new(Orders {
        channel,
        messages: options.contents(),
    }));
    if options.work == Work::Confirmed {
        let mut pipeline = publishing::Pipeline::new(options, meter);
        while let Some(number) = pipeline.next().await? {
            pipeline.push(number, orders.send(number).await?);
        }
    } else {
        publishing::run(orders, options, meter).await?;
    }
    let returned = publishing::now(returns.next());
    returned.map_or(Ok(()), |it| Err(format!("returned: {it:?}").into()))
}

struct Orders {
    channel: &'static Channel,
    messages: Contents,
}

impl Orders {
    /// Returns the future of the confirm.
    async fn send(
        &self,
        number: u64,
    ) -> Result<impl Future<Output = Result<(), Failure>> + use<>, Failure> {
        let (key, body) = self.messages.get(number);
        let properties: BasicProperties = BasicProperties::builder()
            .persistent()
            .content_type(CONTENT_TYPE)
            .message_id(str::from_utf8(&Ids::of(number))?)
            .build()?;
        let sent = (self.channel).basic_publish_confirmed("", key, body, properties, true);
        let confirm = sent.await?;
        Ok(async {
            match confirm.await? {
                Confirmation::Acked => Ok(()),
                other => Err(format!("not acked: {other:?}").into()),
            }
        })
    }
}

impl Publish for Orders {
    async fn publish(&self, number: u64) -> Result<(), Failure> {
        self.send(number).await?.await
    }
}

async fn consume(
    channel: &'static Channel,
    options: &'static Options,
    meter: &'static Meter,
) -> Result<(), Failure> {
    channel.basic_qos(options.prefetch()?, false).await?;
    let (queue, tag): (String, &str) = (options.source(), "load");
    let header: &ShortStr = Box::leak(Box::new(ATTEMPT_HEADER.try_into()?));
    // From another thread than that of its reader, it often misses the first delivery.
    let start = async move { (channel.basic_consume(&queue, tag, ConsumeOpts::default())).await };
    let mut consumer = tokio::spawn(start).await??;
    for _ in 0..options.total() {
        let message: DeliverMessage = consumer.next().await.ok_or("the consumer has ended")?;
        let handle = move || handle(&message, header, options, meter);
        match options.work {
            Work::Worker => {
                tokio::spawn(async move { handle().unwrap_or_else(|error| meter.fail(error)) });
            }
            _ => handle()?,
        }
    }
    meter.ended().await;
    // A quorum queue may lose the last acks of a consumer that closes without a cancel.
    Ok(channel.basic_cancel(tag).await?)
}

fn handle(
    message: &DeliverMessage,
    header: &ShortStr,
    options: &Options,
    meter: &Meter,
) -> Result<(), Failure> {
    let headers = message.properties.headers.as_ref();
    let attempt: Option<i64> = match headers.and_then(|it| it.get(header)) {
        Some(FieldValue::LongLongInt(attempt)) => Some(*attempt),
        _ => None,
    };
    let id: Option<&ShortStr> = message.properties.message_id.as_ref();
    options.check_delivery(&message.body, id.map(ShortStr::as_bytes), attempt)?;
    message.ack()?;
    meter.handled();
    Ok(())
}
