use amqp_codec::{ReplyCode, ShortStr, Table, channel, exchange, queue};
use tokio::time::{Instant, sleep};

use super::{AGAIN, Connection};
use crate::wire::failure::Failure;
use crate::wire::shorthand;
use crate::wire::verify;

/// Queues, exchanges and bindings: the usual ones. For others there is [`call`](Connection::call).
impl Connection {
    /// Declares a queue that goes with this connection.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn declare_queue(
        &mut self,
        channel: u16,
        queue: impl AsRef<[u8]>,
    ) -> Result<queue::DeclareOk<'static>, Failure> {
        self.declare_queue_with(channel, queue, Table::EMPTY).await
    }

    /// Declares a queue that goes with this connection, with these arguments.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn declare_queue_with(
        &mut self,
        channel: u16,
        queue: impl AsRef<[u8]>,
        arguments: Table<'_>,
    ) -> Result<queue::DeclareOk<'static>, Failure> {
        let declare = queue::Declare {
            queue: ShortStr::try_from(queue.as_ref())?,
            exclusive: true,
            arguments,
            ..Default::default()
        };
        self.call(channel, declare).await
    }

    /// Declares a durable queue that other connections can use too. Its name is best one of
    /// [`Context::queue`](crate::Context::queue).
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn declare_shared_queue(
        &mut self,
        channel: u16,
        queue: impl AsRef<[u8]>,
    ) -> Result<(), Failure> {
        let declare = queue::Declare {
            queue: ShortStr::try_from(queue.as_ref())?,
            durable: true,
            ..Default::default()
        };
        self.call::<queue::DeclareOk>(channel, declare)
            .await
            .map(drop)
    }

    /// Declares an exchange: neither durable nor anything else. Its name is best one of
    /// [`Context::exchange`](crate::Context::exchange).
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn declare_exchange(
        &mut self,
        channel: u16,
        exchange: impl AsRef<[u8]>,
        kind: &str,
    ) -> Result<(), Failure> {
        let declare = exchange::Declare {
            exchange: ShortStr::try_from(exchange.as_ref())?,
            kind: ShortStr::try_from(kind)?,
            ..Default::default()
        };
        self.call::<exchange::DeclareOk>(channel, declare)
            .await
            .map(drop)
    }

    /// Binds a queue to an exchange.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn bind_queue(
        &mut self,
        channel: u16,
        queue: impl AsRef<[u8]>,
        exchange: impl AsRef<[u8]>,
        routing_key: impl AsRef<[u8]>,
    ) -> Result<(), Failure> {
        let bind = queue::Bind {
            queue: ShortStr::try_from(queue.as_ref())?,
            exchange: ShortStr::try_from(exchange.as_ref())?,
            routing_key: ShortStr::try_from(routing_key.as_ref())?,
            ..Default::default()
        };
        self.call::<queue::BindOk>(channel, bind).await.map(drop)
    }

    /// Waits until so many messages are ready in a queue: a broker may take its time to route them.
    ///
    /// # Errors
    /// There is no such queue, or another number of messages in it when the time is up.
    pub async fn until_ready(
        &mut self,
        channel: u16,
        queue: impl AsRef<[u8]>,
        messages: u32,
    ) -> Result<(), Failure> {
        let ready: u32 = self
            .wait_for_count(channel, queue.as_ref(), messages)
            .await?;
        self.ensure_count("messages ready", ready, messages)
    }

    /// Returns the queue's message count once that is `messages`, or the time is up.
    pub(crate) async fn wait_for_count(
        &mut self,
        channel: u16,
        queue: &[u8],
        messages: u32,
    ) -> Result<u32, Failure> {
        let deadline = Instant::now() + self.patience();
        loop {
            let ready = self.message_count(channel, queue).await?;
            if ready == messages || Instant::now() >= deadline {
                return Ok(ready);
            }
            sleep(AGAIN).await;
        }
    }

    /// Whether a message is ready in the queue before the time is up.
    pub(crate) async fn wait_for_any_message(
        &mut self,
        channel: u16,
        queue: &ShortStr<'_>,
    ) -> Result<bool, Failure> {
        let deadline = Instant::now() + self.patience();
        while self.message_count(channel, queue).await? == 0 {
            if Instant::now() >= deadline {
                self.usage().miscounted(0);
                return Ok(false);
            }
            sleep(AGAIN).await;
        }
        Ok(true)
    }

    /// As [`ensure_messages`](Self::ensure_messages), for the message count of queue.declare-ok.
    /// If that is wrong anyway, its own rule is to blame.
    pub(crate) fn ensure_count(
        &self,
        what: &str,
        count: u32,
        expected: u32,
    ) -> Result<(), Failure> {
        self.ensure_messages(what, count, expected)
            .inspect_err(|_| self.usage().miscounted(count))
    }

    /// Waits until there is no such queue: a broker may take its time to delete one that nobody asked it to. Costs the
    /// channel.
    ///
    /// # Errors
    /// It is still there when the time is up.
    pub async fn until_gone(
        &mut self,
        channel: u16,
        queue: &ShortStr<'static>,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + self.patience();
        loop {
            let passive = shorthand::passive(queue.clone());
            self.send(channel, passive).await?;
            let event = self.next_on(channel).await;
            let closed = event.typed::<channel::Close>().map(|it| it.reply_code);
            let there = event.typed::<queue::DeclareOk>().is_some()
                || closed == Some(ReplyCode::RESOURCE_LOCKED);
            if !there || Instant::now() >= deadline {
                let close = verify::channel_error(&event, channel, &ReplyCode::NOT_FOUND.into());
                close?;
            }
            if closed.is_some() {
                self.record.called_for(self.number, channel);
                self.send(channel, channel::CloseOk {}).await?;
            }
            if !there {
                return Ok(());
            }
            if closed.is_some() {
                self.open_channel(channel).await?;
            }
            sleep(AGAIN).await;
        }
    }

    /// How many messages are ready in a queue.
    ///
    /// # Errors
    /// There is no such queue.
    pub async fn message_count(
        &mut self,
        channel: u16,
        queue: impl AsRef<[u8]>,
    ) -> Result<u32, Failure> {
        let declare = shorthand::passive(ShortStr::try_from(queue.as_ref())?);
        self.call::<queue::DeclareOk>(channel, declare)
            .await
            .map(|ok| ok.message_count)
    }
}
