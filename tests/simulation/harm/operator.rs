//! What is done to the queue before and after the program runs.

use std::ops::Range;
use std::time::Duration;

use amqp_client::codec::ReplyCode;
use amqp_client::{
    Binding, Connection, Consume, ExchangeDeclare, ExchangeDelete, ExchangeKind, Message,
    QueueDeclare, QueueDelete, QueueType,
};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt};
use tokio::time::sleep;

use crate::Result;
use crate::queue::{BODY_BYTES, KEY, Queue};
use crate::words::{History, Property};
use crate::world::{PREFETCH, World};

/// Spreads the times at which delayed retries come back.
const BETWEEN_REJECTIONS: Duration = Duration::from_millis(250);
/// Lets returned messages and dead letters arrive before the fresh ones.
const BEFORE_FRESH_MESSAGES: Duration = Duration::from_millis(200);
pub(crate) const DRAIN_TIME: Duration = Duration::from_secs(1);

/// The number of a message.
pub(crate) fn id_of(body: &[u8]) -> u32 {
    let id = String::from_utf8_lossy(body).trim_start().parse();
    id.expect("a body is a number")
}

/// Takes all messages of a queue, which need not exist.
pub(crate) async fn drain(connection: &Connection, queue: &str) -> Result<Vec<u32>> {
    // A quorum queue with a single active consumer refuses basic.get.
    let channel = connection.open_channel().await?;
    let Ok(consumer) = channel.consume(Consume::new(queue).no_ack()).await else {
        return Ok(Vec::new());
    };
    let ids = consumer.map_ok(|message| id_of(message.body()));
    Ok(ids.take_until(sleep(DRAIN_TIME)).try_collect().await?)
}

pub(crate) struct Operator {
    pub(crate) connection: Connection,
    pub(crate) world: World,
    pub(crate) queue: Queue,
}

impl Operator {
    /// Declares everything, and gives the queue its messages with their history.
    pub(crate) async fn prepare(&self) -> Result {
        let channel = self.connection.open_channel().await?;
        let name = &self.queue.name;
        let dead = self.queue.dead();
        for exchange in [name, &dead] {
            let exchange = ExchangeDeclare::new(exchange, ExchangeKind::Direct).durable();
            channel.exchange_declare(exchange).await?;
        }
        self.declare(QueueDeclare::new(&dead).durable(), &dead)
            .await?;
        self.declare(self.queue.declaration(), name).await?;

        let first = 0..PREFETCH.into();
        let history = self.world.history;
        let source = if matches!(history, History::DeadLettered | History::RejectedUpstream) {
            let upstream = self.queue.upstream();
            let declaration = QueueDeclare::new(&upstream)
                .durable()
                .queue_type(QueueType::Quorum)
                .dead_letter_exchange(name)
                .dead_letter_routing_key(KEY);
            channel.queue_declare(declaration).await?;
            self.publish("", &upstream, first).await?;
            upstream
        } else {
            self.publish(name, KEY, first).await?;
            name.clone()
        };
        for _ in 0..self.world.history.failures() {
            self.fail_first_messages(&source).await?;
        }

        sleep(BEFORE_FRESH_MESSAGES).await;
        let fresh = PREFETCH.into()..self.world.messages();
        self.publish(name, KEY, fresh).await
    }

    /// Deletes the queue, and declares it again with these messages.
    pub(crate) async fn replace_queue(&self, ids: Range<u32>) -> Result {
        let name = &self.queue.name;
        let channel = self.connection.open_channel().await?;
        channel.queue_delete(QueueDelete::new(name)).await?;
        self.declare(self.queue.declaration(), name).await?;
        self.publish(name, KEY, ids).await
    }

    pub(crate) async fn queue_exists(&self) -> Result<bool> {
        let channel = self.connection.open_channel().await?;
        let passive = QueueDeclare::new(&self.queue.name).passive();
        Ok(channel.queue_declare(passive).await.is_ok())
    }

    pub(crate) async fn clean_up(self) -> Result {
        let channel = self.connection.open_channel().await?;
        let queue = &self.queue;
        for name in [queue.name.clone(), queue.dead()] {
            channel.queue_delete(QueueDelete::new(&name)).await?;
            channel.exchange_delete(ExchangeDelete::new(&name)).await?;
        }
        for name in [queue.upstream(), queue.parked()] {
            channel.queue_delete(QueueDelete::new(name)).await?;
        }
        Ok(self.connection.close().await?)
    }

    /// Declares a queue, and binds it to the exchange of the same name.
    async fn declare(&self, declaration: QueueDeclare, name: &str) -> Result {
        let channel = self.connection.open_channel().await?;
        channel.queue_declare(declaration).await?;
        Ok(channel.bind(Binding::queue(name).to(name).key(KEY)).await?)
    }

    async fn publish(&self, exchange: &str, key: &str, ids: Range<u32>) -> Result {
        let channel = self.connection.open_channel().await?;
        let channel = channel.confirm_select().await?;
        let messages = ids.map(|id| Message::new(format!("{id:BODY_BYTES$}")));
        let publishes = messages.map(|message| channel.publish(exchange, key, message));
        for confirm in try_join_all(publishes).await? {
            confirm.await.into_result()?;
        }
        Ok(())
    }

    async fn fail_first_messages(&self, queue: &str) -> Result {
        let channel = self.connection.open_channel().await?;
        let consume = Consume::new(queue).prefetch(PREFETCH);
        let mut consumer = channel.consume(consume).await?;
        let held: Vec<_> = (&mut consumer).take(PREFETCH.into()).try_collect().await?;

        if self.world.history == History::RejectedUpstream {
            held.iter().try_for_each(|message| message.reject())?;
        }
        if matches!(self.world.history, History::Rejected3 | History::Trickling) {
            consumer.cancel().await?;
            for message in &held {
                message.requeue_as_failed()?;
                if self.world.property == Property::Delayed {
                    sleep(BETWEEN_REJECTIONS).await;
                }
            }
        }
        Ok(channel.close_with(ReplyCode::REPLY_SUCCESS, "").await?)
    }
}
