//! The exchanges, queues and bindings of a client.

use std::fmt;

use amqp_codec::{MethodId, ShortStr};

use crate::api::{Binding, ExchangeDeclare, QueueDeclare};
use crate::error::OneLine;

/// Exchanges, queues and bindings, which [`Client::declare`](crate::client::Client::declare) declares together.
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
pub(in crate::client) enum Item {
    Exchange(ExchangeDeclare),
    Queue {
        /// The name of the queue in this client.
        local: ShortStr<'static>,
        declare: QueueDeclare,
    },
    Binding(Binding),
}

/// What the declaration of a queue tells its consumers. The default is for a queue that is not in the topology.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::client) struct QueueFacts {
    /// `None` if the type is unknown.
    pub(in crate::client) is_stream: Option<bool>,
    pub(in crate::client) single_active: bool,
    pub(in crate::client) auto_delete: bool,
    pub(in crate::client) delivery_limit: Option<u64>,
}

impl QueueFacts {
    pub(super) fn of(declare: &QueueDeclare) -> Self {
        let arguments = &declare.method.arguments;
        let is_stream = arguments.get_str("x-queue-type").map(|it| it == "stream");
        let limit = arguments.get_i64("x-delivery-limit");
        QueueFacts {
            is_stream: is_stream.or((!declare.method.passive).then_some(false)),
            single_active: arguments.get_bool("x-single-active-consumer") == Some(true),
            auto_delete: declare.method.auto_delete,
            // A negative limit is no limit.
            delivery_limit: limit.map(|limit| limit.try_into().unwrap_or(u64::MAX)),
        }
    }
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

    /// Adds a queue. To let the server choose the name, use [`server_named_queue`](Self::server_named_queue).
    pub fn queue(self, declare: QueueDeclare) -> Self {
        let local = declare.method.queue.clone();
        self.with(Item::Queue { local, declare })
    }

    /// Adds a server-named queue. `local` is its name within this client. The name in `declare` is ignored.
    ///
    /// The client accepts the local name in bindings, in [`Client::consume`](crate::client::Client::consume), and in the
    /// `reply_to` property of published messages. Everywhere else, including routing keys, use the name that the broker
    /// chose. [`Client::queue_name`](crate::client::Client::queue_name) returns that name. The broker chooses a new name
    /// whenever the client recreates the queue, for example after an exclusive queue was deleted with its connection.
    pub fn server_named_queue(self, local: impl Into<String>, declare: QueueDeclare) -> Self {
        let (local, declare) = declare.named_by_server(local.into());
        self.with(Item::Queue { local, declare })
    }

    /// Adds a binding.
    pub fn binding(self, binding: Binding) -> Self {
        self.with(Item::Binding(binding))
    }

    /// Makes the client only check that the exchanges and queues exist, now and after each reconnect. Use this method
    /// in services that lack the permission to declare. Bindings are ignored, because they cannot be checked. A passive
    /// check does not replace an earlier declaration of the same exchange or queue. The client still repeats the
    /// earlier declaration after each reconnect.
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

    pub(in crate::client) fn into_items(mut self) -> Vec<Item> {
        sort(&mut self.items);
        self.items
    }
}

/// Sorts the items so that each item comes after its dependencies.
pub(in crate::client) fn sort(items: &mut [Item]) {
    items.sort_by_key(|item| match item {
        Item::Exchange(_) => 0,
        Item::Queue { .. } => 1,
        Item::Binding(_) => 2,
    });
}

impl Item {
    /// The method that declares the item.
    pub(in crate::client) fn method(&self) -> MethodId {
        match self {
            Item::Exchange(_) => MethodId::EXCHANGE_DECLARE,
            Item::Queue { .. } => MethodId::QUEUE_DECLARE,
            Item::Binding(binding) if binding.binds_queue() => MethodId::QUEUE_BIND,
            Item::Binding(_) => MethodId::EXCHANGE_BIND,
        }
    }

    /// Whether the item only checks that an exchange or queue exists.
    pub(in crate::client) fn is_passive(&self) -> bool {
        match self {
            Item::Exchange(declare) => declare.method.passive,
            Item::Queue { declare, .. } => declare.method.passive,
            Item::Binding(_) => false,
        }
    }

    /// Whether `self` is a binding from or to `other`. Deleting an exchange or queue also deletes its bindings.
    pub(in crate::client) fn is_binding_of(&self, other: &Item) -> bool {
        let Item::Binding(binding) = self else {
            return false;
        };
        let destination = &binding.method.destination;
        match other {
            Item::Queue { local, .. } => binding.binds_queue() && destination == local,
            Item::Exchange(ExchangeDeclare { method, .. }) => {
                let is_destination = !binding.binds_queue() && *destination == method.exchange;
                is_destination || binding.method.source == method.exchange
            }
            Item::Binding(_) => false,
        }
    }

    /// Whether both items declare the same exchange, queue or binding. Exchanges and queues are compared only by name.
    pub(in crate::client) fn is_same(&self, other: &Item) -> bool {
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
