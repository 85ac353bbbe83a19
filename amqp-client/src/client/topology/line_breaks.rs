//! Refuses names with a CR or LF, as when a name was read from a file with its line end.
//!
//! RabbitMQ removes both where it declares, binds or deletes, but not from a publish, a consume or
//! an argument. So each declaration would succeed, and a dead letter would miss its queue.

use std::sync::Arc;

use amqp_codec::{ShortStr, Table};

use super::description::Item;
use super::key::Key;
use crate::declare::{Binding, ExchangeDeclare};
use crate::error::Error;

#[derive(Debug, thiserror::Error)]
pub(super) enum LineBreak {
    #[error("a name contains a line break (CR or LF), which RabbitMQ would remove")]
    InName,
    #[error("the name in its argument '{0}' contains a line break (CR or LF)")]
    InArgument(&'static str),
}

/// Takes the items and assumed bindings that are refused out of a declaration.
pub(super) fn take_refused(
    items: &mut Vec<(Key, Arc<Item>)>,
    assumed: &mut Vec<Binding>,
) -> Vec<(Arc<Item>, Error)> {
    let mut refused = Vec::new();
    let mut accept = |item: &Arc<Item>| {
        let refusal = find(item).map(|found| (item.clone(), Error::other(found)));
        let is_accepted = refusal.is_none();
        refused.extend(refusal);
        is_accepted
    };
    items.retain(|(_, item)| accept(item));
    assumed.retain(|binding| accept(&Arc::new(Item::Binding(binding.clone()))));
    refused
}

pub(super) fn find(item: &Item) -> Option<LineBreak> {
    match item {
        Item::Exchange(ExchangeDeclare { method, .. }) => in_name(&method.exchange)
            .or_else(|| in_argument(&method.arguments, "alternate-exchange")),
        Item::Queue { declare, .. } => {
            let arguments = &declare.method.arguments;
            let argument = match arguments.get_bytes("x-dead-letter-exchange") {
                // Only on the default exchange is the key the name of a queue.
                Some(b"") => "x-dead-letter-routing-key",
                Some(_) | None => "x-dead-letter-exchange",
            };
            in_name(&declare.method.queue).or_else(|| in_argument(arguments, argument))
        }
        Item::Binding(Binding { method, .. }) => {
            in_name(&method.source).or_else(|| in_name(&method.destination))
        }
    }
}

fn in_name(name: &ShortStr<'_>) -> Option<LineBreak> {
    has_line_break(name.as_bytes()).then_some(LineBreak::InName)
}

fn in_argument(arguments: &Table<'_>, argument: &'static str) -> Option<LineBreak> {
    has_line_break(arguments.get_bytes(argument)?).then_some(LineBreak::InArgument(argument))
}

fn has_line_break(name: &[u8]) -> bool {
    name.iter().any(|byte| matches!(byte, b'\r' | b'\n'))
}
