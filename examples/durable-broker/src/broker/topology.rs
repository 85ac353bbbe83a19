//! The methods of the classes `exchange` and `queue`.

use amqp_codec::{Method, ReplyCode, ShortStr, Table, exchange, queue, routing};

use super::Broker;
use super::failure::{Result, refuse, refuse_extensions};
use crate::client::Client;
use crate::store::{Binding, Exchange, Queue, QueueSettings};

impl Broker {
    /// Carries out a request, and returns its reply.
    pub(super) fn change_topology(
        &mut self,
        client: &Client,
        method: Method<'static>,
    ) -> Result<Method<'static>> {
        Ok(match method {
            Method::ExchangeDeclare(declare) => self.declare_exchange(declare)?.into(),
            Method::ExchangeDelete(delete) => self.delete_exchange(delete)?.into(),
            Method::QueueDeclare(declare) => self.declare_queue(client, declare)?.into(),
            Method::QueueBind(bind) => self.bind(client, bind)?.into(),
            Method::QueueUnbind(unbind) => self.unbind(client, unbind)?.into(),
            Method::QueuePurge(purge) => self.purge(client, purge)?.into(),
            Method::QueueDelete(delete) => self.delete_queue(client, delete)?.into(),
            other => return refuse(ReplyCode::NOT_IMPLEMENTED, other.id()),
        })
    }

    pub(super) fn exchange(&self, name: &ShortStr<'_>) -> Result<Exchange> {
        match self.store.exchange(name)? {
            Some(exchange) => Ok(exchange),
            None => refuse(ReplyCode::NOT_FOUND, format!("no exchange '{name}'")),
        }
    }

    /// Finds a queue that the client may use.
    pub(super) fn queue(&self, client: &Client, name: &ShortStr<'_>) -> Result<Queue> {
        let Some(queue) = self.store.queue(name)? else {
            return refuse(ReplyCode::NOT_FOUND, format!("no queue '{name}'"));
        };
        if queue.settings.owner.is_some_and(|owner| owner != client.id) {
            return refuse(ReplyCode::RESOURCE_LOCKED, "the queue is exclusive");
        }
        Ok(queue)
    }

    fn declare_exchange(&self, declare: exchange::Declare<'_>) -> Result<exchange::DeclareOk> {
        let name: &ShortStr<'_> = &declare.exchange;
        if declare.passive {
            return self.exchange(name).map(|_| exchange::DeclareOk {});
        }
        let wanted = Exchange {
            kind: declare.kind.to_string(),
            durable: declare.durable,
        };
        if !["direct", "fanout", "topic", "headers"].contains(&wanted.kind.as_str()) {
            return refuse(ReplyCode::COMMAND_INVALID, "unknown exchange type");
        }
        if declare.auto_delete || declare.internal {
            return refuse(ReplyCode::NOT_IMPLEMENTED, "auto-delete or internal");
        }
        refuse_extensions(&declare.arguments)?;
        match self.store.exchange(name)? {
            Some(existing) if existing == wanted => {}
            Some(_) => return refuse(ReplyCode::PRECONDITION_FAILED, "inequivalent exchange"),
            None => {
                refuse_reserved(name)?;
                self.store.add_exchange(name, &wanted)?;
            }
        }
        Ok(exchange::DeclareOk {})
    }

    fn delete_exchange(&self, delete: exchange::Delete<'_>) -> Result<exchange::DeleteOk> {
        refuse_reserved(&delete.exchange)?;
        self.exchange(&delete.exchange)?;
        if delete.if_unused && !self.store.bindings(&delete.exchange)?.is_empty() {
            return refuse(ReplyCode::PRECONDITION_FAILED, "the exchange is in use");
        }
        self.store.delete_exchange(&delete.exchange)?;
        Ok(exchange::DeleteOk {})
    }

    fn declare_queue(
        &self,
        client: &Client,
        declare: queue::Declare<'static>,
    ) -> Result<queue::DeclareOk<'static>> {
        let mut name: ShortStr<'static> = declare.queue;
        let wanted = QueueSettings {
            durable: declare.durable,
            auto_delete: declare.auto_delete,
            owner: declare.exclusive.then_some(client.id),
        };
        if !declare.passive {
            check_queue_arguments(declare.arguments, &wanted)?;
            if name.is_empty() {
                name = ShortStr::cut(&format!("amq.gen-{:x}", fastrand::u128(..))).into_owned();
            } else {
                refuse_reserved(&name)?;
            }
            self.store.add_queue(&name, &wanted)?;
        }
        let queue: Queue = self.queue(client, &name)?;
        if !declare.passive && queue.settings != wanted {
            return refuse(ReplyCode::PRECONDITION_FAILED, "inequivalent queue");
        }
        Ok(queue::DeclareOk {
            queue: name,
            message_count: queue.ready,
            consumer_count: self
                .consumers
                .count(queue.id)
                .try_into()
                .unwrap_or(u32::MAX),
        })
    }

    fn bind(&self, client: &Client, bind: queue::Bind<'static>) -> Result<queue::BindOk> {
        let binding = Binding {
            queue: self.queue(client, &bind.queue)?.id,
            routing_key: bind.routing_key,
            arguments: bind.arguments,
        };
        if self.exchange(&bind.exchange)?.kind == "headers"
            && let Err(error) = routing::check_headers_binding(&binding.arguments)
        {
            return refuse(ReplyCode::PRECONDITION_FAILED, error);
        }
        self.store.bind(&bind.exchange, &binding)?;
        Ok(queue::BindOk {})
    }

    fn unbind(&self, client: &Client, unbind: queue::Unbind<'static>) -> Result<queue::UnbindOk> {
        let binding = Binding {
            queue: self.queue(client, &unbind.queue)?.id,
            routing_key: unbind.routing_key,
            arguments: unbind.arguments,
        };
        self.exchange(&unbind.exchange)?;
        self.store.unbind(&unbind.exchange, &binding)?;
        Ok(queue::UnbindOk {})
    }

    fn purge(&self, client: &Client, purge: queue::Purge<'_>) -> Result<queue::PurgeOk> {
        let queue: Queue = self.queue(client, &purge.queue)?;
        self.store.purge(queue.id)?;
        Ok(queue::PurgeOk {
            message_count: queue.ready,
        })
    }

    fn delete_queue(
        &mut self,
        client: &Client,
        delete: queue::Delete<'_>,
    ) -> Result<queue::DeleteOk> {
        let queue: Queue = self.queue(client, &delete.queue)?;
        if delete.if_unused && self.consumers.count(queue.id) > 0 {
            return refuse(ReplyCode::PRECONDITION_FAILED, "the queue is in use");
        }
        if delete.if_empty && queue.ready > 0 {
            return refuse(ReplyCode::PRECONDITION_FAILED, "the queue is not empty");
        }
        self.store.delete_queue(queue.id)?;
        for consumer in self.consumers.remove_all(queue.id) {
            self.after_sync(&consumer.client, move |connection| {
                connection.cancel(consumer.id)
            });
        }
        Ok(queue::DeleteOk {
            message_count: queue.ready,
        })
    }
}

/// Every queue syncs before it confirms, so it can stand for a classic queue, or for a quorum queue
/// with one member. It cannot stand for a stream, whose messages stay after their ack.
fn check_queue_arguments(mut arguments: Table<'_>, settings: &QueueSettings) -> Result<()> {
    const QUEUE_TYPE: &str = "x-queue-type";
    let is_permanent: bool = settings.durable && !settings.auto_delete && settings.owner.is_none();
    match arguments.get_str(QUEUE_TYPE) {
        Some("quorum") if !is_permanent => {
            let text: &str = "a quorum queue must be durable, and not exclusive or auto-delete";
            return refuse(ReplyCode::PRECONDITION_FAILED, text);
        }
        Some("classic" | "quorum") => {
            arguments.remove(QUEUE_TYPE);
        }
        Some(_) | None => {}
    }
    refuse_extensions(&arguments)
}

fn refuse_reserved(name: &ShortStr<'_>) -> Result<()> {
    if name.is_empty() || name.as_bytes().starts_with(b"amq.") {
        return refuse(ReplyCode::ACCESS_REFUSED, format!("'{name}' is reserved"));
    }
    Ok(())
}
