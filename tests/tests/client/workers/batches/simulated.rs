//! The queue `work` of a broker in memory, for tests in virtual time.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Version};
use amqp_client::prelude::*;

use crate::fixtures::queue::number;
use crate::support::*;

pub(crate) const KINDS: [QueueType; 3] = [QueueType::Classic, QueueType::Quorum, QueueType::Stream];
pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) struct Simulated {
    pub(crate) broker: Arc<Broker>,
    pub(crate) client: Client,
    pub(crate) kind: QueueType,
}

impl Simulated {
    pub(crate) async fn new(kind: QueueType) -> Self {
        Simulated::with(Version::V4_3, kind, |queue| queue, |options| options).await
    }

    /// Unless the queue is a stream, it dead-letters to `work.dead`.
    pub(crate) async fn with(
        version: Version,
        kind: QueueType,
        arguments: impl FnOnce(QueueDeclare) -> QueueDeclare,
        settings: impl FnOnce(ConnectOptions) -> ConnectOptions,
    ) -> Self {
        let broker = Arc::new(Broker::builder().version(version).start().await.unwrap());
        let options = quick(settings(ConnectOptions::new()));
        let client = connect(over_pipes(options, broker.clone())).await;

        let mut queue = QueueDeclare::new("work").durable().queue_type(kind);
        if kind != QueueType::Stream {
            queue = queue
                .dead_letter_exchange("")
                .dead_letter_routing_key("work.dead");
        }
        let topology = Topology::new()
            .queue(QueueDeclare::new("work.dead").durable())
            .queue(arguments(queue));
        client.declare(topology).await.unwrap();
        Simulated {
            broker,
            client,
            kind,
        }
    }

    pub(crate) fn worker(&self) -> Worker {
        worker_from_first(&self.client, "work", self.kind)
    }

    pub(crate) fn fill(&self, numbers: Range<u32>) {
        for number in numbers {
            assert!(self.broker.queue("work").put(number.to_string()));
        }
    }

    /// The numbers of the messages that are ready in a queue.
    pub(crate) fn ready(&self, queue: &str) -> Vec<u32> {
        let messages = self.broker.queue(queue).messages();
        messages
            .iter()
            .map(|message| number(message.body()))
            .collect()
    }
}

/// A worker that also gets the earlier messages of a stream.
pub(crate) fn worker_from_first(client: &Client, queue: &str, kind: QueueType) -> Worker {
    client.worker(queue).consume_options(|consume| match kind {
        QueueType::Stream => consume.stream_offset(StreamOffset::First),
        _ => consume,
    })
}
