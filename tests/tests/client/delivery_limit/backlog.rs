//! The quorum queue `work` of a broker in memory, and programs that read it, in virtual time.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Builder, Version};
use amqp_client::codec::ReplyCode;
use amqp_client::prelude::*;
use amqp_client::{Channel, Connection};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use crate::fixtures::queue::{Running, number};
use crate::support::*;

pub(super) const VERSIONS: [Version; 2] = [Version::V4_0, Version::V4_3];
pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) type Arguments = fn(QueueDeclare) -> QueueDeclare;

pub(super) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(super) fn quorum(name: &str) -> QueueDeclare {
    let queue = QueueDeclare::new(name).durable();
    queue.queue_type(QueueType::Quorum)
}

pub(super) fn dead_lettering(queue: QueueDeclare) -> QueueDeclare {
    let queue = queue.dead_letter_exchange("");
    queue.dead_letter_routing_key("work.dead")
}

/// Whether a client has `work` in its topology.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Queue {
    Stated,
    Unstated,
}

pub(super) struct Backlog {
    pub(super) broker: Arc<Broker>,
    pub(super) operator: Connection,
    declare: QueueDeclare,
}

impl Backlog {
    pub(super) async fn new(version: Version, declare: QueueDeclare) -> Self {
        Backlog::on(Broker::builder().version(version), declare).await
    }

    pub(super) async fn on(broker: Builder, declare: QueueDeclare) -> Self {
        let broker = Arc::new(broker.start().await.unwrap());
        let (near, far) = tokio::io::duplex(1 << 16);
        broker.serve(far);
        let operator = Connection::open_over(near, ConnectOptions::new()).await;
        let backlog = Backlog {
            broker,
            operator: operator.unwrap(),
            declare,
        };
        backlog.declare(backlog.declare.clone()).await;
        backlog
    }

    pub(super) async fn channel(&self) -> Channel {
        self.operator.open_channel().await.unwrap()
    }

    pub(super) async fn declare(&self, queue: QueueDeclare) {
        self.channel().await.queue_declare(queue).await.unwrap();
    }

    pub(super) fn fill(&self, numbers: Range<u32>) {
        for number in numbers {
            assert!(self.broker.queue("work").put(number.to_string()));
        }
    }

    /// Fails the deliveries of the first messages so many times, as a lost connection does.
    pub(super) async fn fail(&self, messages: u16, times: u32) {
        self.fail_in("work", messages, times).await;
    }

    pub(super) async fn fail_in(&self, queue: &str, messages: u16, times: u32) {
        for _ in 0..times {
            let channel = self.channel().await;
            let consume = Consume::new(queue).prefetch(messages);
            let mut consumer = channel.consume(consume).await.unwrap();
            let mut held = Vec::new();
            for _ in 0..messages {
                held.push(soon("a delivery", consumer.next()).await);
            }
            let closed = channel.close_with(ReplyCode::REPLY_SUCCESS, "").await;
            closed.unwrap();
        }
    }

    pub(super) async fn client(&self, queue: Queue) -> Client {
        let options = quick(ConnectOptions::new());
        let client = connect(over_pipes(options, self.broker.clone())).await;
        if queue == Queue::Stated {
            let topology = Topology::new().queue(self.declare.clone());
            client.declare(topology).await.unwrap();
        }
        client
    }

    /// The numbers of the messages that are ready in a queue. A missing queue has none.
    pub(super) fn ready(&self, queue: &str) -> Vec<u32> {
        let messages = self.broker.queue(queue).messages();
        Vec::from_iter(messages.iter().map(|message| number(message.body())))
    }
}

/// How a program reads `work`.
#[derive(Debug, Clone, Copy)]
pub(super) enum Program {
    Subscription,
    Run { concurrency: u16, prefetch: u16 },
    Batches { size: u16, concurrency: u16 },
}

impl Program {
    /// Passes the numbers of the messages to `handle`, and acks them when it returns.
    pub(super) async fn start<F: Future<Output = ()> + Send + 'static>(
        self,
        client: &Client,
        handle: impl Fn(Vec<u32>) -> F + Send + Sync + 'static,
    ) -> Running {
        let handle = move |batch: Vec<Arc<Delivery>>| {
            let numbers = Vec::from_iter(batch.iter().map(|message| number(message.body())));
            handle(numbers).map(Ok::<(), HandlerError>)
        };
        let worker = client.worker("work");
        match self {
            Program::Run {
                concurrency,
                prefetch,
            } => {
                let worker = worker.concurrency(concurrency).prefetch(prefetch);
                Running::spawn(|stop| worker.run(move |one| handle(vec![one]), stop)).await
            }
            Program::Batches { size, concurrency } => {
                let worker = worker.concurrency(concurrency);
                Running::spawn(|stop| worker.run_batches(size, ms(200), handle, stop)).await
            }
            Program::Subscription => {
                let mut messages = consume(client, "work").await;
                let read = async move {
                    while let Some(message) = messages.next().await {
                        let message = Arc::new(message);
                        handle(vec![message.clone()]).await.unwrap();
                        message.ack();
                    }
                };
                let run = async |stop: BoxFuture<'static, ()>| {
                    tokio::select! {
                        biased;
                        () = stop => Ok(()),
                        () = read => Ok(()),
                    }
                };
                Running::spawn(run).await
            }
        }
    }
}

/// Waits for a condition, for at most `limit` of virtual time. Returns whether it holds.
pub(super) async fn within(limit: Duration, holds: impl Fn() -> bool) -> bool {
    let wait = async {
        while !holds() {
            sleep(ms(20)).await;
        }
    };
    tokio::time::timeout(limit, wait).await.is_ok()
}
