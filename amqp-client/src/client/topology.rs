//! The exchanges, queues and bindings of a client.

use std::fmt;

use amqp_codec::{MethodId, ShortStr};

use crate::api::{Binding, ExchangeDeclare, QueueDeclare};
use crate::error::OneLine;

/// Exchanges, queues and bindings, which [`Client::declare`](super::Client::declare) declares together.
///
/// The order does not matter: exchanges are declared first, then queues, then bindings.
///
/// ```
/// use amqp_client::{Binding, ExchangeDeclare, ExchangeKind, QueueDeclare, Topology};
///
/// let topology = Topology::new()
///     .exchange(ExchangeDeclare::new("orders", ExchangeKind::Topic).durable())
///     .queue(QueueDeclare::new("billing").durable())
///     .binding(Binding::queue("billing").to("orders").key("order.*"))
///     // The server gives this queue a new name after each reconnect. In this client its name is `replies`.
///     .server_named_queue("replies", QueueDeclare::new("").exclusive());
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Topology {
    items: Vec<Item>,
}

#[derive(Debug, Clone)]
pub(super) enum Item {
    Exchange(ExchangeDeclare),
    Queue {
        /// The name of the queue in this client.
        local: ShortStr<'static>,
        declare: QueueDeclare,
    },
    Binding(Binding),
}

impl Topology {
    /// An empty topology.
    pub fn new() -> Self {
        Topology::default()
    }

    /// Adds an exchange.
    pub fn exchange(self, declare: ExchangeDeclare) -> Self {
        self.with(Item::Exchange(declare))
    }

    /// Adds a queue. If the server is to name it, use [`server_named_queue`](Self::server_named_queue).
    pub fn queue(self, declare: QueueDeclare) -> Self {
        let local = declare.method.queue.clone();
        self.with(Item::Queue { local, declare })
    }

    /// Adds a server-named queue. `local` is its name within this client. The name in `declare` is ignored.
    ///
    /// The client accepts the local name in bindings, in [`Client::consume`](super::Client::consume), and in the
    /// property `reply_to` of published messages. Elsewhere, routing keys included, use the name at the broker, which
    /// [`Client::queue_name`](super::Client::queue_name) returns. That name changes when the client recreates a deleted
    /// queue. For example, the broker deletes an exclusive queue when the connection ends.
    pub fn server_named_queue(self, local: impl Into<String>, declare: QueueDeclare) -> Self {
        let (local, declare) = declare.named_by_server(local.into());
        self.with(Item::Queue { local, declare })
    }

    /// Adds a binding.
    pub fn binding(self, binding: Binding) -> Self {
        self.with(Item::Binding(binding))
    }

    /// Only checks that the exchanges and queues exist, now and after each reconnect. For services without the right to
    /// declare. Bindings are ignored, because they cannot be checked. A passive check does not replace an earlier
    /// declaration of the same exchange or queue: the client still repeats that declaration after each reconnect.
    pub fn passive(self) -> Self {
        let passive = |item| match item {
            Item::Exchange(declare) => Some(Item::Exchange(declare.passive())),
            Item::Queue { local, declare } => Some(Item::Queue {
                local,
                declare: declare.passive(),
            }),
            Item::Binding(_) => None,
        };
        Topology {
            items: self.items.into_iter().filter_map(passive).collect(),
        }
    }

    fn with(mut self, item: Item) -> Self {
        self.items.retain(|other| !other.is_same(&item));
        self.items.push(item);
        self
    }

    pub(super) fn into_items(mut self) -> Vec<Item> {
        sort(&mut self.items);
        self.items
    }
}

/// Sorts the items so that each comes after those that it needs.
pub(super) fn sort(items: &mut [Item]) {
    items.sort_by_key(|item| match item {
        Item::Exchange(_) => 0,
        Item::Queue { .. } => 1,
        Item::Binding(_) => 2,
    });
}

impl Item {
    /// The method that declares the item.
    pub(super) fn method(&self) -> MethodId {
        match self {
            Item::Exchange(_) => MethodId::EXCHANGE_DECLARE,
            Item::Queue { .. } => MethodId::QUEUE_DECLARE,
            Item::Binding(binding) if binding.binds_queue() => MethodId::QUEUE_BIND,
            Item::Binding(_) => MethodId::EXCHANGE_BIND,
        }
    }

    /// Whether the item only checks that something exists.
    pub(super) fn is_passive(&self) -> bool {
        match self {
            Item::Exchange(declare) => declare.method.passive,
            Item::Queue { declare, .. } => declare.method.passive,
            Item::Binding(_) => false,
        }
    }

    /// Whether `self` is a binding from or to `other`. Deleting an exchange or queue also deletes its bindings.
    pub(super) fn is_binding_of(&self, other: &Item) -> bool {
        let Item::Binding(binding) = self else {
            return false;
        };
        let to = &binding.method.destination;
        match other {
            Item::Queue { local, .. } => binding.binds_queue() && to == local,
            Item::Exchange(ExchangeDeclare { method, .. }) => {
                let is_to = !binding.binds_queue() && *to == method.exchange;
                is_to || binding.method.source == method.exchange
            }
            Item::Binding(_) => false,
        }
    }

    /// Whether both items declare the same thing, perhaps with other arguments.
    pub(super) fn is_same(&self, other: &Item) -> bool {
        match (self, other) {
            (Item::Exchange(one), Item::Exchange(other)) => {
                one.method.exchange == other.method.exchange
            }
            (Item::Queue { local: one, .. }, Item::Queue { local: other, .. }) => one == other,
            (Item::Binding(one), Item::Binding(other)) => {
                one.binds_queue() == other.binds_queue() && one.method == other.method
            }
            _ => false,
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Item::Exchange(declare) => {
                write!(f, "the exchange '{}'", OneLine(&declare.method.exchange))
            }
            Item::Queue { local, .. } => write!(f, "the queue '{}'", OneLine(local)),
            Item::Binding(Binding { method, .. }) => write!(
                f,
                "the binding of '{}' to '{}' with the key '{}'",
                OneLine(&method.destination),
                OneLine(&method.source),
                OneLine(&method.routing_key)
            ),
        }
    }
}
