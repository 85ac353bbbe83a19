//! The broker of a seed, and clients that reach it over a network with delays.

use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Version};
use amqp_client::Connection;
use amqp_client::prelude::*;
use tokio::time::sleep;

use crate::journal::Journal;
use crate::network::{self, Roads};
use crate::random::Random;

#[derive(Clone)]
pub(crate) struct Stage {
    pub(crate) journal: Arc<Journal>,
    pub(crate) broker: Arc<Broker>,
    pub(crate) version: Version,
    roads: Roads,
}

impl Stage {
    pub(crate) async fn new(journal: Arc<Journal>) -> Self {
        let mut random = Random::of(journal.seed, "events", 0);
        let version = random.pick(&[Version::V4_0, Version::V4_3]);
        let roads = Roads {
            latency: random.pick(&[0, 1, 10]),
            window: 1 << 16,
            chop: 0,
            stall: 0,
            cut: None,
        };
        journal.note(format_args!("{version:?}, {roads:?}"));
        let broker = Broker::builder().version(version).start().await.unwrap();
        Stage {
            journal,
            broker: Arc::new(broker),
            version,
            roads,
        }
    }

    pub(crate) async fn client(&self, topology: Topology) -> Client {
        let stage = self.clone();
        let options = ClientOptions::from(ConnectOptions::new()).open_with(move |options| {
            let journal = &stage.journal;
            let number = journal.number();
            let random = &mut Random::of(journal.seed, "link", number);
            let (near, far) =
                network::connect(journal, stage.roads, number as usize, random, || ());
            stage.broker.serve(far);
            Connection::open_over(near, options)
        });
        let client = Client::connect(options).await.unwrap();
        client.declare(topology).await.unwrap();
        client
    }

    pub(crate) fn fill(&self, queue: &str, messages: usize) {
        for number in 0..messages {
            assert!(self.broker.queue(queue).put(number.to_string()));
        }
    }

    /// The numbers of the messages that are ready in a queue.
    pub(crate) fn ready(&self, queue: &str) -> Vec<usize> {
        let messages = self.broker.queue(queue).messages();
        Vec::from_iter(messages.iter().map(|message| number(message.body())))
    }

    pub(crate) async fn until_empty(&self, queue: &str) {
        let _waiting = self.journal.waits(format!("{queue} to be empty"));
        let queue = self.broker.queue(queue);
        while queue.ready() + queue.unacked() > 0 {
            sleep(Duration::from_millis(200)).await;
        }
    }
}

pub(crate) fn number(body: &[u8]) -> usize {
    str::from_utf8(body).unwrap().parse().unwrap()
}

pub(crate) fn durable(name: &str, kind: QueueType) -> QueueDeclare {
    QueueDeclare::new(name).durable().queue_type(kind)
}
