//! The loads with `Client`, and the loop on a `ConfirmChannel`.

use std::sync::Arc;

use amqp_client::client::{Batch, Delivery};
use amqp_client::codec::ShortStr;
use amqp_client::{Client, Confirm, Connection, Consume, Message, Publisher};

use super::amqp_client::{self as bare, connect_options};
use super::messages::standard;
use super::publisher::in_batches;
use super::publishing::{self, Pipeline, Publish};
use super::{Failure, Meter, Options, Work};
use crate::workload::{ATTEMPT_HEADER, CONTENT_TYPE, Contents, Ids, Kind};

/// Does the work of the options.
///
/// # Errors
/// When anything fails.
pub async fn run(options: &'static Options, meter: &'static Meter) -> Result<(), Failure> {
    if options.message != Kind::Standard || options.ack_every != 1 {
        return options.not_done();
    }
    if options.without_message {
        let check = |confirm: Confirm| {
            let confirm = confirm.without_message();
            async { Ok(confirm.await.into_result()?) }
        };
        return publish_on_channel(options, meter, check).await;
    }
    if options.channel {
        let check = |confirm: Confirm| async { bare::check(confirm.await) };
        return publish_on_channel(options, meter, check).await;
    }
    let client = Client::connect(connect_options(options)?).await?;
    match options.work {
        Work::Confirmed | Work::Tasks => {
            let orders = Box::leak(Box::new(Orders {
                publisher: client.publisher(),
                messages: options.contents(),
                own_ids: options.own_ids,
            }));
            match options.batch {
                true => orders.publish_in_batches(options.window, meter).await?,
                false => publishing::run(orders, options, meter).await?,
            }
        }
        Work::Consume => {
            let consume = Consume::new(options.source()).prefetch(options.prefetch()?);
            let mut orders = client.consume(consume).await?;
            for _ in 0..options.total() {
                let order = orders.next().await.ok_or("the subscription has ended")?;
                check(options, &order)?;
                order.ack();
                meter.handled();
            }
        }
        Work::Worker => {
            let handle = move |order: Arc<Delivery>| async move {
                match check(options, &order) {
                    Ok(()) => _ = meter.handled(),
                    Err(failure) => meter.fail(failure),
                }
                Ok::<_, Failure>(())
            };
            let worker = client.worker(options.source());
            let worker = worker.concurrency(options.prefetch()?);
            worker.run(handle, meter.ended()).await?;
        }
        Work::Fill => return options.not_done(),
    }
    Ok(client.close().await?)
}

/// The same loop as that of the peers. The future from `check` fails unless the publish is acked.
async fn publish_on_channel<F: Future<Output = Result<(), Failure>>>(
    options: &Options,
    meter: &'static Meter,
    check: impl Fn(Confirm) -> F,
) -> Result<(), Failure> {
    if options.work != Work::Confirmed {
        return options.not_done();
    }
    let connection = Connection::open(connect_options(options)?).await?;
    let channel = connection.open_channel().await?.confirm_select().await?;
    let messages: Contents = options.contents();
    let mut pipeline = Pipeline::new(options, meter);
    while let Some(number) = pipeline.next().await? {
        let (key, body) = messages.get(number);
        let message: Message = standard(Message::new(body), &Ids::of(number));
        let confirm: Confirm = channel.publish("", key, message).await?;
        pipeline.push(number, check(confirm));
    }
    Ok(connection.close().await?)
}

struct Orders {
    publisher: Publisher,
    messages: Contents,
    own_ids: bool,
}

impl Orders {
    /// Returns the routing key and the message of a number.
    fn message(&self, number: u64) -> (&str, Message) {
        let (key, body) = self.messages.get(number);
        // The publisher adds an id if there is none, and makes the message persistent and mandatory.
        let mut message = Message::new(body).content_type(CONTENT_TYPE);
        if self.own_ids {
            message = message.message_id(Ids::of(number));
        }
        (key, message)
    }

    async fn publish_in_batches(&self, size: usize, meter: &Meter) -> Result<(), Failure> {
        let add = |batch: &mut Batch, number| {
            let (key, message) = self.message(number);
            batch.add("", key, message);
        };
        for numbers in meter.phases() {
            in_batches(&self.publisher, size, numbers, add).await?;
        }
        Ok(())
    }
}

impl Publish for Orders {
    async fn publish(&self, number: u64) -> Result<(), Failure> {
        let (key, message) = self.message(number);
        self.publisher.publish("", key, message).await?;
        Ok(())
    }
}

fn check(options: &Options, delivery: &Delivery) -> Result<(), Failure> {
    let id = delivery.message_id();
    let attempt = delivery.header(ATTEMPT_HEADER).and_then(|it| it.as_i64());
    let id = id.as_ref().map(ShortStr::as_bytes);
    options.check_delivery(delivery.body(), id, attempt)
}
