//! The steps that declare and delete queues.

use amqp_codec::{Method, Table, queue, table};

use super::channel::ACCEPTED;
use super::{Application, CHANNEL, Name, Seen};
use crate::upgrade::argument::{Argument, Value};
use crate::upgrade::rules::QueueType;
use crate::upgrade::shape::{Flag, Setting, TYPE};
use crate::upgrade::step::SHORT_TTL;
use crate::wire::failure::Failure;
use crate::wire::shorthand::{method, short};
use crate::wire::transport::record::Leftover;

impl Application {
    pub(super) async fn declare(&mut self, settings: &[Setting]) -> Seen {
        for setting in settings {
            self.shape.set(*setting);
        }
        if !self.shape.has_flag(Flag::ServerNamed) {
            self.queue = self.name("queue");
        }
        if !self.shape.has_flag(Flag::Exclusive) {
            self.leftovers.push(Leftover::Queue(self.queue.clone()));
        }

        let mut arguments = Table::EMPTY;
        if let Some(queue_type) = self.shape.queue_type {
            arguments.insert(TYPE, queue_type.name())?;
        }
        for (argument, value) in &self.shape.arguments {
            arguments.insert(argument.name(), value.on_wire())?;
        }
        if self.shape.has(Argument::DeadLetterExchange) {
            let name = self.name("dead-letters");
            arguments.insert(Argument::DeadLetterExchange.name(), name.clone())?;
            self.declare_helper(name, Table::EMPTY).await?;
        } else if self.takes_dead_letter_exchange() {
            // Without an exchange the strategy does nothing. With one, at-least-once would keep
            // the dead letters in the queue.
            if self.shape.has(Argument::DeadLetterStrategy) {
                arguments.insert(Argument::DeadLetterStrategy.name(), "at-most-once")?;
            }
            self.stop_forwarding(&mut arguments, Argument::DeadLetterExchange.name())?;
        }

        let declare = queue::Declare {
            queue: self.queue.clone(),
            durable: !self.shape.has_flag(Flag::Transient),
            exclusive: self.shape.has_flag(Flag::Exclusive),
            auto_delete: self.shape.has_flag(Flag::AutoDelete),
            arguments,
            ..Default::default()
        };
        if let Method::QueueDeclareOk(declared) = self.request(declare.into()).await?
            && self.shape.has_flag(Flag::ServerNamed)
        {
            self.queue = declared.queue;
        }
        Ok(ACCEPTED.to_owned())
    }

    /// Whether that argument would leave the answer to the declaration as it is.
    fn takes_dead_letter_exchange(&self) -> bool {
        let queue_type = self
            .shape
            .queue_type
            .unwrap_or(self.side.assumed_default_type());
        self.side.lets_arguments_stop_forwarding()
            && queue_type != QueueType::Stream
            && !self.shape.has(Argument::DeadLetterRoutingKey)
    }

    /// An operator's policy could send our messages to the operator's queues. An argument overrides
    /// the policy, and an exchange that does not exist has the same effect as none.
    fn stop_forwarding(&self, arguments: &mut Table<'_>, key: &str) -> Result<(), Failure> {
        if self.side.lets_arguments_stop_forwarding() && !arguments.contains_key(key) {
            arguments.insert(key, self.name("nowhere"))?;
        }
        Ok(())
    }

    pub(super) async fn declare_as(&mut self, queue_type: QueueType) -> Seen {
        self.shape.queue_type = Some(queue_type);
        self.declare(&[]).await
    }

    pub(super) async fn declare_with_short_ttl(&mut self) -> Seen {
        if let Some(ttl) = self.shape.arguments.get_mut(&Argument::MessageTtl) {
            *ttl = Value::Integer(SHORT_TTL);
        }
        self.declare(&[]).await
    }

    /// Declares a classic queue that gets the dead letters, and goes with the connection.
    pub(super) async fn declare_helper(&mut self, queue: Name, mut arguments: Table<'_>) -> Seen {
        self.stop_forwarding(&mut arguments, Argument::DeadLetterExchange.name())?;
        let declare =
            method! { queue::Declare { queue: queue.clone(), exclusive: true, arguments } };
        self.call(declare).await?;
        self.bind(queue, "dead-letters", "fanout", "").await
    }

    pub(super) async fn route(&mut self, kind: &str, key: &str) -> Seen {
        self.exchange = self.name("exchange");
        self.bind(self.queue.clone(), "exchange", kind, key).await
    }

    pub(super) async fn declare_unbound_exchange(&mut self) -> Seen {
        self.exchange = self.name("exchange");
        self.declare_exchange(self.exchange.clone(), "fanout").await
    }

    async fn declare_exchange(&mut self, exchange: Name, kind: &str) -> Seen {
        let mut arguments = Table::EMPTY;
        self.stop_forwarding(&mut arguments, "alternate-exchange")?;
        self.leftovers.push(Leftover::Exchange(exchange.clone()));
        let kind = short(kind);
        self.call(method!(exchange::Declare {
            exchange,
            kind,
            arguments
        }))
        .await
    }

    /// Declares the exchange `what` too.
    async fn bind(&mut self, queue: Name, what: &str, kind: &str, key: &str) -> Seen {
        self.declare_exchange(self.name(what), kind).await?;

        let exchange = self.name(what);
        let arguments = table! { "key" => key };
        let bind = method! { queue::Bind { queue, exchange, routing_key: short(key), arguments } };
        self.call(bind).await
    }

    pub(super) async fn check_exchange(&mut self, name: &str) -> Seen {
        let declare = method! { exchange::Declare { exchange: short(name), passive: true } };
        self.call(declare).await
    }

    /// A round trip to the queue.
    pub(super) async fn ask(&mut self) -> Seen {
        let declare = method! { queue::Declare { queue: self.queue.clone(), passive: true } };
        self.call(declare).await
    }

    pub(super) async fn purge(&mut self) -> Seen {
        let queue = self.queue.clone();
        Ok(match self.request(method!(queue::Purge { queue })).await? {
            Method::QueuePurgeOk(purged) => format!("{} are purged", purged.message_count),
            _ => ACCEPTED.to_owned(),
        })
    }

    /// The consumer's cancel can come before or after the answer.
    pub(super) async fn delete(&mut self) -> Seen {
        let queue = self.queue.clone();
        self.call(method!(queue::Delete { queue })).await?;
        self.answer().await?;
        Ok("the consumer is cancelled".to_owned())
    }

    pub(super) async fn await_deletion(&mut self) -> Seen {
        let queue = self.queue.clone();
        self.connection()?.until_gone(CHANNEL, &queue).await?;
        Ok("the queue is gone".to_owned())
    }
}
