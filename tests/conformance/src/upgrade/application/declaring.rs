//! The steps that declare and delete queues.

use super::*;

impl Application {
    pub(super) async fn declare(&mut self, settings: &[Setting]) -> Result {
        self.shape.0.extend(settings.iter().copied());
        if !self.shape.has("server-named") {
            self.queue = self.name("queue");
        }
        if !self.shape.has("exclusive") {
            self.leftovers.push(Leftover::Queue(self.queue.clone()));
        }

        let mut arguments = Table::EMPTY;
        for (key, value) in self.shape.0.iter().filter(|(key, _)| key.starts_with("x-")) {
            arguments.insert(*key, parse(value))?;
        }
        if self.shape.has(DEAD_LETTERS) {
            let name = self.name("dead-letters");
            arguments.insert(DEAD_LETTERS, name.clone())?;
            self.declare_helper(name, Table::EMPTY).await?;
        }

        let declare = queue::Declare {
            queue: self.queue.clone(),
            durable: !self.shape.has("durable"),
            exclusive: self.shape.has("exclusive"),
            auto_delete: self.shape.has("auto-delete"),
            arguments,
            ..Default::default()
        };
        self.call(declare.into()).await
    }

    /// Declares a classic queue that gets the dead letters, and goes with the connection.
    pub(super) async fn declare_helper(&mut self, queue: Name, arguments: Table<'_>) -> Result {
        let declare =
            method! { queue::Declare { queue: queue.clone(), exclusive: true, arguments } };
        self.call(declare).await?;
        self.bind(queue, "dead-letters", "fanout", "").await
    }

    pub(super) async fn route(&mut self, kind: &str, key: &str) -> Result {
        self.exchange = self.name("exchange");
        self.bind(self.queue.clone(), "exchange", kind, key).await
    }

    /// Declares the exchange `what` too.
    async fn bind(&mut self, queue: Name, what: &str, kind: &str, key: &str) -> Result {
        let (exchange, kind) = (self.name(what), short(kind));
        self.leftovers.push(Leftover::Exchange(exchange.clone()));
        let declare = method!(exchange::Declare { exchange, kind });
        self.call(declare).await?;

        let (exchange, arguments) = (self.name(what), table! { "key" => key });
        let bind = method! { queue::Bind { queue, exchange, routing_key: short(key), arguments } };
        self.call(bind).await
    }

    /// A round trip to the queue.
    pub(super) async fn ask(&mut self) -> Result {
        let declare = method! { queue::Declare { queue: self.queue.clone(), passive: true } };
        self.call(declare).await
    }

    /// The consumer's cancel can come before or after the answer.
    pub(super) async fn delete(&mut self) -> Result {
        let queue = self.queue.clone();
        self.call(method!(queue::Delete { queue })).await?;
        self.answer().await?;
        Ok("the consumer is cancelled".to_owned())
    }

    pub(super) async fn await_deletion(&mut self) -> Result {
        let queue = self.queue.clone();
        self.connection()?.until_gone(CHANNEL, &queue).await?;
        Ok("the queue is gone".to_owned())
    }
}
