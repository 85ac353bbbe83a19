//! The interfaces of `Client` that services use besides a `Publisher` and a `Subscription`.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::{Delivery, TxDelivery, Verdict};
use amqp_client::{
    Binding, Client, ClientOptions, Consume, ExchangeDeclare, ExchangeKind, Message, QueueDeclare,
    QueueType, Topology,
};
use futures_util::StreamExt;

use super::options::Interface;
use super::window::in_flight;
use super::{Failure, Meter, Options};
use crate::null_broker::RELAYED_QUEUE;
use crate::workload::CONTENT_TYPE;

/// The name of a topic exchange, and of the queue behind it.
const ORDERS: &str = "orders";
/// How long a batch waits for its last messages.
const BATCH_WAIT: Duration = Duration::from_millis(200);
/// How long the first request waits, before it is sent again.
const FIRST_REQUEST: Duration = Duration::from_millis(200);
const KEYS: u64 = 1_000;

/// The window is the size of a transaction or a batch, or the concurrency and the prefetch. A
/// reserve would make the counts depend on time.
///
/// # Errors
/// When anything fails.
pub async fn run(
    interface: Interface,
    options: &'static Options,
    meter: &'static Meter,
) -> Result<(), Failure> {
    // The null broker passes a reply on only within its connection.
    let connect = ClientOptions::try_from(options.uri())?.publish_beside_consumers();
    let client = Client::connect(connect).await?;
    client.declare(topology()).await?;
    let window = options.prefetch()?;
    let worker = client.worker(options.source());
    let handle = move |_: Arc<Delivery>| {
        meter.handled();
        ready(Ok::<_, !>(()))
    };

    match interface {
        Interface::Transaction => in_transactions(&client, options, meter).await?,
        Interface::ConsumeTx => forward_in_transactions(&client, options, meter).await?,
        Interface::Run => {
            (worker
                .concurrency(window)
                .prefetch(window)
                .run(handle, meter.ended()))
            .await?
        }
        Interface::OrderedBy => {
            let worker = worker.ordered_by(|order| order.tag().number() % KEYS);
            (worker
                .concurrency(window)
                .prefetch(window)
                .run(handle, meter.ended()))
            .await?;
        }
        Interface::RunBatches => {
            let handle = move |orders: Vec<Arc<Delivery>>| {
                orders.iter().for_each(|_| _ = meter.handled());
                ready(Ok::<_, !>(()))
            };
            (worker.run_batches(window, BATCH_WAIT, handle, meter.ended())).await?;
        }
        Interface::Request => ask_own_server(&client, options, meter).await?,
    }
    Ok(client.close().await?)
}

fn topology() -> Topology {
    let queue = QueueDeclare::new(ORDERS).durable();
    Topology::new()
        .queue(queue.queue_type(QueueType::Classic))
        .exchange(ExchangeDeclare::new(ORDERS, ExchangeKind::Topic).durable())
        .binding(Binding::queue(ORDERS).to(ORDERS).key("order.#"))
}

fn message(options: &Options) -> Message {
    Message::new(vec![b'x'; options.size]).content_type(CONTENT_TYPE)
}

async fn in_transactions(client: &Client, options: &Options, meter: &Meter) -> Result<(), Failure> {
    for mut numbers in meter.phases() {
        while !numbers.is_empty() {
            let mut transaction = client.transaction();
            for _ in numbers.by_ref().take(options.window) {
                let order = message(options);
                transaction.publish(ORDERS, "order.new", order).await?;
            }
            drop(transaction.commit().await?);
        }
    }
    Ok(())
}

async fn forward_in_transactions(
    client: &Client,
    options: &Options,
    meter: &Meter,
) -> Result<(), Failure> {
    let consume = Consume::new(options.source()).prefetch(options.prefetch()?);
    let subscription = client.consume_tx(consume).await?;
    let mut chunks = subscription.ready_chunks(options.window);
    let mut is_last = false;
    while !is_last {
        let mut orders = chunks.next().await.ok_or("the subscription has ended")?;
        for order in &mut orders {
            order.publish("", ORDERS, message(options))?;
            is_last = meter.handled();
        }
        let acks = orders.into_iter().map(|order| (order, Verdict::Ack));
        drop(TxDelivery::commit_all(acks).await?);
    }
    Ok(())
}

async fn ask_own_server(
    client: &Client,
    options: &'static Options,
    meter: &Meter,
) -> Result<(), Failure> {
    let server = client.server(RELAYED_QUEUE);
    let answer = |_| ready(Ok::<_, !>(message(options)));
    let serving = server
        .concurrency(options.prefetch()?)
        .prefetch(options.prefetch()?);
    tokio::spawn(serving.run(answer, pending()));
    // The null broker keeps no request for a server that has yet to start.
    let impatient = client.requester().deadline(FIRST_REQUEST);
    while impatient
        .request(RELAYED_QUEUE, message(options))
        .await
        .is_err()
    {}

    let requester = client.requester();
    for numbers in meter.phases() {
        let request = || requester.request(RELAYED_QUEUE, message(options));
        in_flight(options.window, numbers.end - numbers.start, request).await?;
    }
    Ok(())
}
