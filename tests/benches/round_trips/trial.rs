//! One try of a job: its queue, its clients, and what the broker says about the result.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use amqp_client::prelude::*;
use amqp_codec::{exchange, queue};
use amqp_test_support::live::name;
use amqp_tests::{Broker, Proxy, RawClient};
use tokio::time::{Instant, sleep};

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(40);

/// How long a queue may take to show the result of a job.
const SETTLING: Duration = Duration::from_secs(10);
const CHANNEL: u16 = 1;

pub(crate) struct Trial {
    /// The client under test. It is connected through the slow link, and has declared the queue.
    pub(crate) client: Client,
    /// A client without latency, which prepares a job or plays its other side.
    pub(crate) near: Client,
    pub(crate) link: Proxy,
    pub(crate) queue: String,
    pub(crate) size: usize,
    queue_type: QueueType,
    node: SocketAddr,
    /// The queues and exchanges to delete at the end.
    names: RefCell<Vec<String>>,
}

impl Trial {
    pub(crate) async fn start(
        node: &Broker,
        job: &str,
        queue_type: QueueType,
        size: usize,
    ) -> Self {
        static TRIALS: AtomicUsize = AtomicUsize::new(0);
        let queue = format!("{job}-{}", TRIALS.fetch_add(1, Ordering::Relaxed));
        let link = Proxy::start(node.address()).await;
        link.round_trip(ROUND_TRIP);

        let trial = Trial {
            client: Client::connect(link.uri("%2f")).await.unwrap(),
            near: Client::connect(node.uri()).await.unwrap(),
            link,
            names: RefCell::new(vec![queue.clone()]),
            queue,
            size,
            queue_type,
            node: node.address(),
        };
        let topology = Topology::new().queue(trial.declaration(&trial.queue));
        trial.client.declare(topology).await.unwrap();
        trial
    }

    /// A durable queue of the type under test.
    pub(crate) fn declaration(&self, queue: &str) -> QueueDeclare {
        let queue = QueueDeclare::new(queue).durable();
        queue.queue_type(self.queue_type)
    }

    /// Returns `QUEUE.SUFFIX` as the name for a further queue or exchange.
    pub(crate) fn name(&self, suffix: &str) -> String {
        let name = format!("{}.{suffix}", self.queue);
        self.delete_later(&name);
        name
    }

    pub(crate) fn delete_later(&self, name: &str) {
        self.names.borrow_mut().push(name.to_owned());
    }

    /// The messages of the job, numbered from 0.
    pub(crate) fn messages(&self) -> impl Iterator<Item = Message> + use<> {
        (0..self.size).map(|number| Message::new(number.to_string()))
    }

    /// Puts the messages of the job into a queue, without the slow link.
    pub(crate) async fn fill(&self, queue: &str) {
        let mut batch = self.near.publisher().batch();
        for message in self.messages() {
            batch.add("", queue, message);
        }
        assert!(batch.finish().await.iter().all(Result::is_ok));
    }

    /// Closes the client first, so that a message without an ack is back in the queue, and counts.
    pub(crate) async fn expect_left(&self, messages: usize) {
        self.client.close().await.unwrap();
        self.expect_length(&self.queue, messages).await;
    }

    pub(crate) async fn expect_length(&self, queue: &str, messages: usize) {
        self.expect(queue, |found| found.message_count as usize == messages)
            .await;
    }

    pub(crate) async fn expect_consumers(&self, queue: &str, consumers: usize) {
        self.expect(queue, |found| found.consumer_count as usize == consumers)
            .await;
    }

    /// Asks in raw frames, so that the answer does not depend on the client under test.
    async fn expect(&self, queue: &str, holds: impl Fn(&queue::DeclareOk<'_>) -> bool) {
        let mut raw = self.raw().await;
        let deadline = Instant::now() + SETTLING;
        loop {
            let passive = queue::Declare {
                queue: name(queue),
                passive: true,
                ..Default::default()
            };
            let found = raw.call(CHANNEL, passive).await;
            if holds(&found) {
                return raw.close().await;
            }
            assert!(Instant::now() < deadline, "a wrong result: {found:?}");
            sleep(ROUND_TRIP).await;
        }
    }

    /// Deletes the queue and the exchange of each name. RabbitMQ lets either be missing.
    pub(crate) async fn delete(&self, names: &[String]) {
        let mut raw = self.raw().await;
        for each in names {
            let queue = queue::Delete {
                queue: name(each),
                ..Default::default()
            };
            raw.call::<queue::DeleteOk>(CHANNEL, queue).await;
            let exchange = exchange::Delete {
                exchange: name(each),
                ..Default::default()
            };
            raw.call::<exchange::DeleteOk>(CHANNEL, exchange).await;
        }
        raw.close().await;
    }

    /// What is left would load the node during later jobs, as when retries come back.
    pub(crate) async fn clean_up(self) {
        self.client.close().await.unwrap();
        self.near.close().await.unwrap();
        self.delete(&self.names.take()).await;
    }

    async fn raw(&self) -> RawClient {
        let mut raw = RawClient::open(self.node, "/").await;
        raw.open_channel(CHANNEL).await;
        raw
    }
}

pub(crate) async fn timed(work: impl Future<Output = ()>) -> Duration {
    let began = Instant::now();
    work.await;
    began.elapsed()
}

/// The number of one of the [messages](Trial::messages), from its body.
pub(crate) fn number(body: &[u8]) -> usize {
    str::from_utf8(body).unwrap().parse().unwrap()
}
