//! The loads with amqprs. It reports confirms to a callback, so this file matches them to the publishes.

use std::collections::VecDeque;

use amqprs::callbacks::ChannelCallback;
use amqprs::channel::{
    BasicAckArguments, BasicCancelArguments, BasicConsumeArguments, BasicPublishArguments,
    BasicQosArguments, Channel, ConsumerMessage,
};
use amqprs::connection::{Connection, OpenConnectionArguments};
use amqprs::error::Error;
use amqprs::tls::TlsAdaptor;
use amqprs::{Ack, BasicProperties, Cancel, CloseChannel, FieldValue, Nack, Return};
use tokio::sync::{Mutex, mpsc, oneshot};

use super::publishing::{self, Publish};
use super::{Failure, Meter, Options, Work};
use crate::workload::{ATTEMPT_HEADER, CONTENT_TYPE, Contents, Ids, Kind};

/// Does the work of the options.
///
/// # Errors
/// When anything fails.
pub async fn run(options: &'static Options, meter: &'static Meter) -> Result<(), Failure> {
    if options.message != Kind::Standard {
        return options.not_done();
    }
    let (host, port) = (options.address.ip().to_string(), options.address.port());
    let mut arguments = OpenConnectionArguments::new(&host, port, "guest", "guest");
    if let Some(ca) = &options.ca {
        arguments.tls_adaptor(TlsAdaptor::without_client_auth(
            Some(ca),
            "localhost".into(),
        )?);
    }
    let connection = Connection::open(&arguments).await?;
    // The channel closes when its last handle is dropped.
    let channel = &*Box::leak(Box::new(connection.open_channel(None).await?));
    match options.work {
        Work::Confirmed | Work::Tasks => confirmed(channel, options, meter).await?,
        Work::Consume | Work::Worker => consume(channel, options, meter).await?,
        Work::Fill => return options.not_done(),
    }
    Ok(connection.close().await?)
}

async fn send(channel: &Channel, messages: &Contents, number: u64) -> Result<(), Failure> {
    let (key, body) = messages.get(number);
    let mut arguments = BasicPublishArguments::new("", key);
    arguments.mandatory(true);
    let mut properties = BasicProperties::default();
    properties
        .with_persistence(true)
        .with_content_type(CONTENT_TYPE)
        .with_message_id(str::from_utf8(&Ids::of(number))?);
    Ok(channel
        .basic_publish(properties, body.into(), arguments)
        .await?)
}

async fn confirmed(
    channel: &'static Channel,
    options: &Options,
    meter: &'static Meter,
) -> Result<(), Failure> {
    let (waiters, arrivals) = mpsc::unbounded_channel();
    let confirms = Confirms {
        arrivals,
        first: 1,
        waiting: VecDeque::new(),
        meter,
    };
    channel.register_callback(confirms).await?;
    channel.confirm_select(Default::default()).await?;
    let orders = Orders {
        channel,
        messages: options.contents(),
        waiters: Mutex::new(waiters),
    };
    if options.work != Work::Confirmed {
        return publishing::run(Box::leak(Box::new(orders)), options, meter).await;
    }
    // One task needs neither the lock nor a future for each publish.
    let waiters = orders.waiters.into_inner();
    let mut pipeline = publishing::Pipeline::new(options, meter);
    while let Some(number) = pipeline.next().await? {
        let (waiter, confirm) = oneshot::channel();
        waiters.send(waiter).map_err(|_| NOT_ACKED)?;
        send(channel, &orders.messages, number).await?;
        pipeline.push(number, async { Ok(confirm.await.map_err(|_| NOT_ACKED)?) });
    }
    Ok(())
}

const NOT_ACKED: &str = "not acked";

/// Is told of an ack, and dropped otherwise.
type Waiter = oneshot::Sender<()>;

struct Orders {
    channel: &'static Channel,
    messages: Contents,
    /// The lock keeps the waiters in the order of the publishes.
    waiters: Mutex<mpsc::UnboundedSender<Waiter>>,
}

impl Publish for Orders {
    async fn publish(&self, number: u64) -> Result<(), Failure> {
        let (waiter, confirm) = oneshot::channel();
        let waiters = self.waiters.lock().await;
        waiters.send(waiter).map_err(|_| NOT_ACKED)?;
        send(self.channel, &self.messages, number).await?;
        drop(waiters);
        Ok(confirm.await.map_err(|_| NOT_ACKED)?)
    }
}

struct Confirms {
    arrivals: mpsc::UnboundedReceiver<Waiter>,
    /// The tag of the first that waits.
    first: u64,
    waiting: VecDeque<Option<Waiter>>,
    meter: &'static Meter,
}

impl Confirms {
    fn settle(&mut self, tag: u64, multiple: bool, mut tell: impl FnMut(Waiter)) {
        while let Ok(waiter) = self.arrivals.try_recv() {
            self.waiting.push_back(Some(waiter));
        }
        let Some(at) = tag.checked_sub(self.first).map(|at| at as usize) else {
            return self.meter.fail(format!("a second confirm for {tag}"));
        };
        let settled = self.waiting.iter_mut().take(at + 1);
        let settled = settled.skip(if multiple { 0 } else { at });
        settled.filter_map(Option::take).for_each(&mut tell);
        while self.waiting.front().is_some_and(Option::is_none) {
            self.waiting.pop_front();
            self.first += 1;
        }
    }
}

#[async_trait::async_trait]
impl ChannelCallback for Confirms {
    async fn close(&mut self, _: &Channel, _: CloseChannel) -> Result<(), Error> {
        Ok(())
    }
    async fn cancel(&mut self, _: &Channel, _: Cancel) -> Result<(), Error> {
        Ok(())
    }
    async fn flow(&mut self, _: &Channel, _: bool) -> Result<bool, Error> {
        Ok(true)
    }
    async fn publish_ack(&mut self, _: &Channel, ack: Ack) {
        self.settle(ack.delivery_tag(), ack.mutiple(), |waiter| {
            _ = waiter.send(())
        });
    }
    async fn publish_nack(&mut self, _: &Channel, nack: Nack) {
        self.settle(nack.delivery_tag(), nack.multiple(), drop);
    }
    async fn publish_return(&mut self, _: &Channel, why: Return, _: BasicProperties, _: Vec<u8>) {
        self.meter.fail(why);
    }
}

async fn consume(
    channel: &'static Channel,
    options: &'static Options,
    meter: &'static Meter,
) -> Result<(), Failure> {
    channel
        .basic_qos(BasicQosArguments::new(0, options.prefetch()?, false))
        .await?;
    let consume = BasicConsumeArguments::new(&options.source(), "")
        .manual_ack(true)
        .finish();
    let (tag, mut messages) = channel.basic_consume_rx(consume).await?;
    for _ in 0..options.total() {
        let message = messages.recv().await.ok_or("the consumer has ended")?;
        let handle = handle(message, channel, options, meter);
        match options.work {
            Work::Worker => {
                _ = tokio::spawn(async { handle.await.unwrap_or_else(|error| meter.fail(error)) })
            }
            _ => handle.await?,
        }
    }
    meter.ended().await;
    // A quorum queue may lose the last acks of a consumer that closes without a cancel.
    channel
        .basic_cancel(BasicCancelArguments::new(&tag))
        .await?;
    Ok(())
}

async fn handle(
    message: ConsumerMessage,
    channel: &Channel,
    options: &Options,
    meter: &Meter,
) -> Result<(), Failure> {
    let (Some(deliver), Some(properties), Some(body)) =
        (message.deliver, message.basic_properties, message.content)
    else {
        return Err("a part of a delivery is missing".into());
    };
    let id = properties.message_id().map(String::as_bytes);
    let attempt = properties.headers().and_then(|headers| {
        match headers.get(&ATTEMPT_HEADER.try_into().ok()?) {
            Some(FieldValue::l(attempt)) => Some(*attempt),
            _ => None,
        }
    });
    options.check_delivery(&body, id, attempt)?;
    let tag = deliver.delivery_tag();
    if options.acks(tag, options.total()) {
        channel
            .basic_ack(BasicAckArguments::new(tag, options.ack_every > 1))
            .await?;
    }
    meter.handled();
    Ok(())
}
