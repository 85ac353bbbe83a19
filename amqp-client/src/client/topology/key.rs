//! The identity of an item, as the broker sees it.

use std::sync::Arc;

use amqp_codec::{ShortStr, Table};

use crate::declare::Binding;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::client) enum Key {
    Exchange(ShortStr<'static>),
    /// The local name.
    Queue(ShortStr<'static>),
    Binding(Arc<BindingKey>),
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::client) struct BindingKey {
    /// The source and the destination.
    ends: [Key; 2],
    routing_key: ShortStr<'static>,
    /// Encoded, and sorted by name, because their order means nothing to the broker.
    arguments: Vec<u8>,
}

impl Key {
    pub(super) fn of_binding(binding: &Binding) -> Key {
        let method = &binding.method;
        let destination = match binding.binds_queue() {
            true => Key::Queue(method.destination.clone()),
            false => Key::Exchange(method.destination.clone()),
        };
        let mut arguments: Vec<_> = method.arguments.iter().collect();
        arguments.sort_by(|one, other| one.0.cmp(&other.0));
        Key::Binding(Arc::new(BindingKey {
            ends: [Key::Exchange(method.source.clone()), destination],
            routing_key: method.routing_key.clone(),
            arguments: Table::from_iter(arguments).as_bytes().to_vec(),
        }))
    }

    /// Where a message goes first. The default exchange has no bindings to lose, so its queue stands for it.
    pub(super) fn of_target(exchange: &ShortStr<'static>, routing_key: &ShortStr<'static>) -> Key {
        match exchange.is_empty() {
            true => Key::Queue(routing_key.clone()),
            false => Key::Exchange(exchange.clone()),
        }
    }

    /// The source and the destination of a binding. Other items depend on nothing.
    pub(super) fn ends(&self) -> &[Key] {
        match self {
            Key::Binding(binding) => &binding.ends,
            Key::Exchange(_) | Key::Queue(_) => &[],
        }
    }

    /// Empty unless the item is a binding.
    pub(super) fn routing_key(&self) -> &[u8] {
        match self {
            Key::Binding(binding) => binding.routing_key.as_bytes(),
            Key::Exchange(_) | Key::Queue(_) => &[],
        }
    }

    /// The queue that the item is, or that it binds.
    pub(super) fn queue(&self) -> Option<&Key> {
        let last = self.ends().last().unwrap_or(self);
        matches!(last, Key::Queue(_)).then_some(last)
    }

    /// Items are declared in this order, and deleted in the opposite one.
    pub(super) fn rank(&self) -> u8 {
        match self {
            Key::Exchange(_) => 0,
            Key::Queue(_) => 1,
            Key::Binding(_) => 2,
        }
    }
}
