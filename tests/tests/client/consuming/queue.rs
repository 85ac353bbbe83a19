//! A queue that an operator has made, with numbered messages, and a worker that a test can stop.

use std::net::SocketAddr;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::{Client, ClientEvent, Delivery, Subscription, Worker};
use amqp_client::{
    ConfirmChannel, ConnectOptions, Connection, Consume, Error, Message, QueueDeclare, QueueDelete,
    QueueType, StreamOffset, Topology,
};
use amqp_test_support::wait;
use amqp_tests::proxy::Ending;
use amqp_tests::{Broker, Proxy, Version};
use futures_util::future::BoxFuture;
use tokio::sync::{broadcast, oneshot};
use tokio::task::JoinHandle;

use crate::support::*;

/// The shared RabbitMQ node of a version, or a broker in memory that behaves like it.
#[derive(Clone, Copy)]
pub(crate) struct Stage {
    pub(crate) version: Version,
    pub(crate) in_memory: Option<&'static amqp_broker::Broker>,
}

impl From<Version> for Stage {
    fn from(version: Version) -> Self {
        Stage {
            version,
            in_memory: None,
        }
    }
}

impl Stage {
    /// The broker ends with the test's runtime.
    pub(crate) async fn in_memory(version: Version) -> Self {
        let builder = amqp_broker::Broker::builder().version(version.to_string().parse().unwrap());
        let in_memory = Some(&*Box::leak(Box::new(builder.start().await.unwrap())));
        Stage { version, in_memory }
    }
}

pub(crate) struct Queue {
    pub(crate) name: String,
    node: Option<Broker>,
    address: SocketAddr,
    pub(crate) declare: QueueDeclare,
    pub(crate) operator: ConfirmChannel,
    /// Between the broker and the clients under test.
    pub(crate) proxy: Proxy,
    connection: Connection,
    kind: QueueType,
}

impl Queue {
    pub(crate) async fn new(stage: impl Into<Stage>, kind: QueueType) -> Self {
        Queue::with(stage, kind, |it| it).await
    }

    pub(crate) async fn with(
        stage: impl Into<Stage>,
        kind: QueueType,
        arguments: impl FnOnce(QueueDeclare) -> QueueDeclare,
    ) -> Self {
        match stage.into() {
            Stage {
                in_memory: Some(broker),
                ..
            } => Queue::at(broker.address(), kind, arguments).await,
            Stage { version, .. } => {
                Queue::on(Broker::shared(version).await, kind, arguments).await
            }
        }
    }

    /// A quorum queue whose consumers time out after 3 seconds.
    pub(crate) async fn timing_out(stage: Stage) -> Self {
        if stage.in_memory.is_some() {
            Queue::with(stage, QueueType::Quorum, |it| {
                it.argument("x-consumer-timeout", 3000)
            })
            .await
        } else {
            let node = Broker::builder(stage.version)
                .config("consumer_timeout = 3000")
                .start()
                .await;
            node.eval("application:set_env(rabbit, channel_tick_interval, 300)")
                .await;
            Queue::on(node, QueueType::Quorum, |it| it).await
        }
    }

    pub(crate) async fn on(
        node: Broker,
        kind: QueueType,
        arguments: impl FnOnce(QueueDeclare) -> QueueDeclare,
    ) -> Self {
        let queue = Queue::at(node.address(), kind, arguments).await;
        Queue {
            node: Some(node),
            ..queue
        }
    }

    async fn at(
        address: SocketAddr,
        kind: QueueType,
        arguments: impl FnOnce(QueueDeclare) -> QueueDeclare,
    ) -> Self {
        let name = format!("numbers-{}", rand::random::<u64>());
        let declare = arguments(QueueDeclare::new(&name).durable().queue_type(kind));
        // A node that many tests share can be slow to greet.
        let options = ConnectOptions::try_from(format!("amqp://{address}")).unwrap();
        let options = options.handshake_deadline(std::time::Duration::from_secs(60));
        let connection = Connection::open(options).await.unwrap();
        let operator = connection.open_channel().await.unwrap();
        let operator = operator.confirm_select().await.unwrap();
        operator.queue_declare(declare.clone()).await.unwrap();
        let proxy = Proxy::start(address).await;
        Queue {
            name,
            node: None,
            address,
            declare,
            operator,
            proxy,
            connection,
            kind,
        }
    }

    pub(crate) fn node(&self) -> &Broker {
        self.node.as_ref().expect("the test runs on RabbitMQ")
    }

    pub(crate) fn uri(&self) -> String {
        format!("amqp://{}", self.address)
    }

    pub(crate) async fn client(&self) -> Client {
        self.client_with_events().await.0
    }

    /// A client that has the queue in its topology.
    pub(crate) async fn client_that_knows(&self) -> Client {
        let client = self.client().await;
        let topology = Topology::new().queue(self.declare.clone());
        client.declare(topology).await.unwrap();
        client
    }

    pub(crate) async fn client_with_events(&self) -> (Client, broadcast::Receiver<ClientEvent>) {
        let uri = ConnectOptions::try_from(format!("amqp://{}", self.proxy.address())).unwrap();
        let options = quick(uri.connection_name(&self.name));
        let events = options.events();
        (connect(options).await, events)
    }

    pub(crate) fn consume(&self) -> Consume {
        Consume::new(&self.name)
    }

    /// Uses a new channel. One that has published to a deleted stream can ack messages that the new stream lacks.
    pub(crate) async fn fill(&self, numbers: Range<u32>) {
        let channel = self.connection.open_channel().await.unwrap();
        let channel = channel.confirm_select().await.unwrap();
        for number in numbers {
            let message = Message::new(number.to_string());
            drop(channel.publish("", &self.name, message).await.unwrap());
        }
        channel
            .wait_for_confirms(Duration::from_secs(60))
            .await
            .unwrap();
    }

    pub(crate) async fn publish(&self, exchange: &str, key: &str, message: Message) {
        let confirm = self
            .operator
            .publish(exchange, key, message.mandatory())
            .await;
        confirm.unwrap().await.into_result().unwrap();
    }

    /// Deletes the queue, and declares it again when the client has lost its consumer. If the queue is back any
    /// sooner, RabbitMQ 3.10 can move the consumer to it and send no cancel.
    pub(crate) async fn replace(&self, client: &Client) {
        self.operator
            .queue_delete(QueueDelete::new(&self.name))
            .await
            .unwrap();
        until("the cancel", || !client.health().is_ready()).await;
        self.operator
            .queue_declare(self.declare.clone())
            .await
            .unwrap();
    }

    pub(crate) async fn while_disconnected(&self, act: impl Future<Output = ()>) {
        self.proxy.refuse(true).await;
        self.proxy.cut_all(Ending::Reset);
        act.await;
        self.proxy.refuse(false).await;
    }

    pub(crate) async fn until_ready(&self, count: u32) {
        self.until_ready_in(count..=count).await;
    }

    /// Prints each new count, so that a failure shows what the queue had.
    pub(crate) async fn until_ready_in(&self, counts: RangeInclusive<u32>) {
        let info = || self.operator.queue_declare(self.declare.clone().passive());
        let mut last = None;
        wait::until("the ready messages", async || {
            let count = info().await.unwrap().message_count;
            if last.replace(count) != Some(count) {
                println!("{count} messages are ready, and {counts:?} are expected");
            }
            counts.contains(&count)
        })
        .await;
    }

    /// Takes all messages, and returns their numbers in the order of the queue.
    pub(crate) async fn rest(&self) -> Vec<u32> {
        if self.kind != QueueType::Stream {
            let messages = self.drain("").await;
            return messages.iter().map(|got| number(&got.body)).collect();
        }
        self.publish("", &self.name, message("end")).await;
        let consume = self
            .consume()
            .prefetch(1000)
            .stream_offset(StreamOffset::First);
        let mut consumer = self.operator.consume(consume).await.unwrap();
        let mut numbers = Vec::new();
        loop {
            match soon("the stream", consumer.next())
                .await
                .unwrap()
                .unwrap()
                .body()
            {
                b"end" => return numbers,
                body => numbers.push(number(body)),
            }
        }
    }

    /// Takes all messages from the queue whose name has this suffix.
    pub(crate) async fn drain(&self, suffix: &str) -> Vec<amqp_tests::Got> {
        amqp_tests::drain(self.address, "/", &format!("{}{suffix}", self.name)).await
    }
}

pub(crate) fn number(body: &[u8]) -> u32 {
    std::str::from_utf8(body).unwrap().parse().unwrap()
}

pub(crate) fn scaled<T>(small: T, full: T) -> T {
    match crate::load::number("AMQP_FULL_BACKLOGS", 0) {
        0 => small,
        _ => full,
    }
}

pub(crate) fn sorted(mut numbers: Vec<u32>) -> Vec<u32> {
    numbers.sort();
    numbers
}

/// Acks so many deliveries, and returns their numbers.
pub(crate) async fn ack(subscription: &mut Subscription, count: usize) -> Vec<u32> {
    let mut numbers = Vec::new();
    for _ in 0..count {
        let delivery = next(subscription).await;
        numbers.push(number(delivery.body()));
        delivery.ack();
    }
    numbers
}

pub(crate) struct Running {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Running {
    /// Returns when the worker consumes.
    pub(crate) async fn start<F>(
        worker: Worker,
        handle: impl Fn(Arc<Delivery>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), &'static str>> + Send + 'static,
    {
        Running::spawn(|stop| worker.run(handle, stop)).await
    }

    /// `run` gets the future that stops the worker. Returns when the worker consumes.
    pub(crate) async fn spawn<F>(run: impl FnOnce(BoxFuture<'static, ()>) -> F) -> Self
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let (stop, stopped) = oneshot::channel();
        let (polled, is_polled) = oneshot::channel();
        let stopped = async {
            polled.send(()).unwrap();
            let _ = stopped.await;
        };
        let run = run(Box::pin(stopped));
        let task = tokio::spawn(async { run.await.unwrap() });
        soon("the worker", is_polled).await.unwrap();
        Running { stop, task }
    }

    /// Stops the worker now. The future waits for its end.
    pub(crate) fn stop(self) -> impl Future<Output = ()> {
        drop(self.stop);
        async { soon("the end of the worker", self.task).await.unwrap() }
    }

    /// Waits for a worker that ends without its stop.
    pub(crate) async fn ended(self) {
        soon("the end of the worker", self.task).await.unwrap();
    }

    /// Drops the future of the worker.
    pub(crate) async fn abort(self) {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());
    }
}

/// What handlers have seen.
#[derive(Clone)]
pub(crate) struct Seen<T>(Arc<std::sync::Mutex<Vec<T>>>);

impl<T> Default for Seen<T> {
    fn default() -> Self {
        Seen(Arc::default())
    }
}

impl<T: Clone> Seen<T> {
    pub(crate) fn push(&self, item: T) {
        self.0.lock().unwrap().push(item);
    }

    pub(crate) fn all(&self) -> Vec<T> {
        self.0.lock().unwrap().clone()
    }

    /// Returns all items as soon as there are `count` or more.
    pub(crate) async fn at_least(&self, count: usize) -> Vec<T> {
        until("the handlers", || self.0.lock().unwrap().len() >= count).await;
        self.all()
    }
}
