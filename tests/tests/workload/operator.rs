//! The second connection, which declares, fills, purges and deletes queues, and answers requests.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::{Connection, Consume, Error, Message, QueueDeclare, QueueDelete};
use fastrand::Rng;
use tokio::time::sleep;

use crate::ledger::Ledger;
use crate::queues::{Kind, Queue, Queues, Usage};
use crate::verdict::Verdict;

/// The queue of requests that are answered with their own body.
pub(crate) const ECHO: &str = "echo";
/// A classic queue that never gets a message.
pub(crate) const IDLE: &str = "idle";
/// Bounds the messages of a slow seed.
const ROUNDS: usize = 100;

pub(crate) struct Operator {
    pub(crate) connection: Connection,
    pub(crate) queues: Arc<Queues>,
    pub(crate) ledger: Arc<Ledger>,
}

impl Operator {
    /// Disturbs the queues, and keeps their consumers busy.
    pub(crate) async fn run(&self, mut rng: Rng, verdict: &Verdict, is_over: impl Fn() -> bool) {
        for _ in (0..ROUNDS).take_while(|_| !is_over()) {
            let queue = self.queues.pick(&mut rng);
            let round = async {
                match (queue.usage, rng.u8(..10)) {
                    (Usage::Disposable, 0) => self.replace(&queue).await,
                    (Usage::Disposable, 1) if queue.kind != Kind::Stream => {
                        self.purge(&queue).await
                    }
                    _ => self.fill(&queue).await,
                }
            };
            verdict.attempt(0, "the operator", round).await;
            sleep(Duration::from_millis(rng.u64(..10))).await;
        }
    }

    /// Declares the shared queues, and returns the server of [`ECHO`].
    pub(crate) async fn prepare(&self) -> Result<impl Future<Output = Result<(), Error>>, Error> {
        for queue in self.queues.all() {
            self.declare(&queue).await?;
        }
        let channel = self.connection.open_channel().await?;
        channel
            .queue_declare(QueueDeclare::new(ECHO).exclusive())
            .await?;
        channel
            .queue_declare(QueueDeclare::new(IDLE).durable())
            .await?;
        let mut requests = channel.consume(Consume::new(ECHO).no_ack()).await?;
        Ok(async move {
            while let Some(request) = requests.next().await.transpose()? {
                let reply = Message::new(request.body().to_vec());
                channel
                    .publish("", request.properties().reply_to.unwrap(), reply)
                    .await?;
            }
            Ok(())
        })
    }

    pub(crate) async fn declare(&self, queue: &Queue) -> Result<(), Error> {
        let channel = self.connection.open_channel().await?;
        channel.queue_declare(queue.declaration()).await.map(drop)
    }

    /// Deletes the queue, and declares another like it.
    pub(crate) async fn replace(&self, queue: &Queue) -> Result<(), Error> {
        let channel = self.connection.open_channel().await?;
        if self.queues.remove(queue) {
            self.ledger.excuse(queue);
            channel.queue_delete(QueueDelete::new(&queue.name)).await?;
            let next = Queue::new(queue.kind, queue.feature, queue.usage);
            channel.queue_declare(next.declaration()).await?;
            self.queues.add(next);
        }
        Ok(())
    }

    async fn purge(&self, queue: &Queue) -> Result<(), Error> {
        let channel = self.connection.open_channel().await?;
        channel.queue_purge(&queue.name).await?;
        self.ledger.excuse_so_far(queue);
        Ok(())
    }

    /// Publishes without confirms, so that the ledger counts only what the actors were told.
    async fn fill(&self, queue: &Queue) -> Result<(), Error> {
        let channel = self.connection.open_channel().await?;
        for _ in 0..20 {
            let (_, message) = self.ledger.message(queue, 16);
            channel.publish("", &queue.name, message).await?;
        }
        channel.close().await
    }
}
