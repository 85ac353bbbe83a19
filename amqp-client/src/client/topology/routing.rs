//! Where a message goes, according to the record. Others may have made further bindings.

use std::collections::HashSet;

use amqp_codec::routing::{headers_match, topic_matches};
use amqp_codec::{ShortStr, Table};

use super::description::Item;
use super::key::Key;
use super::record::Record;

/// What exchanges look at.
pub(super) struct Envelope<'a> {
    pub(super) exchange: &'a ShortStr<'static>,
    pub(super) routing_key: &'a ShortStr<'static>,
    /// `None` if they are unknown.
    pub(super) headers: Option<Table<'a>>,
}

/// Whether a message passes a binding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Match {
    No,
    Maybe,
    Yes,
}

#[derive(Clone, Copy)]
enum Kind {
    Direct,
    Fanout,
    Topic,
    Headers,
    /// Routes nothing at the time of the publish.
    Delayed,
    Plugin,
    Unknown,
}

impl Envelope<'_> {
    /// Returns the queues that the message may reach, each once.
    pub(super) fn queues(&self, record: &Record) -> Vec<Key> {
        let mut queues: Vec<Key> = if self.exchange.is_empty() {
            let names = self.routing_keys().into_iter();
            names.filter_map(|name| record.queue_named(name)).collect()
        } else {
            self.bindings(record)
                .iter()
                .filter_map(|(binding, _)| binding.queue().cloned())
                .collect()
        };
        queues.sort_unstable();
        queues.dedup();
        queues
    }

    /// Returns the bindings that the message may pass.
    pub(super) fn bindings(&self, record: &Record) -> Vec<(Key, Match)> {
        let keys: Vec<ShortStr<'static>> = self.routing_keys();
        let mut passed: Vec<(Key, Match)> = Vec::new();
        let mut seen: HashSet<(Key, Match)> = HashSet::new();
        let mut pending = vec![(Key::Exchange(self.exchange.clone()), Match::Yes)];
        while let Some((exchange, reached)) = pending.pop() {
            if exchange.queue().is_some() || !seen.insert((exchange.clone(), reached)) {
                continue;
            }
            let kind: Kind = Kind::of(&exchange, record);
            let mut best = Match::No;
            for binding in record.bindings_of(&exchange) {
                if let [source, destination] = binding.ends()
                    && *source == exchange
                {
                    let found: Match = self.matches(kind, &keys, binding, record);
                    best = best.max(found);
                    if found != Match::No {
                        passed.push((binding.clone(), found.min(reached)));
                        pending.push((destination.clone(), found.min(reached)));
                    }
                }
            }
            if best != Match::Yes {
                pending.extend(alternate(&exchange, record).map(|next| (next, reached)));
            }
        }
        passed
    }

    /// The routing key, and those in the headers `CC` and `BCC`.
    fn routing_keys(&self) -> Vec<ShortStr<'static>> {
        let mut keys: Vec<ShortStr<'static>> = vec![self.routing_key.clone()];
        let lists = ["CC", "BCC"].map(|name| self.headers.as_ref()?.get_array(name));
        for value in lists.iter().flatten().flat_map(|list| list.iter()) {
            keys.extend(value.as_bytes().and_then(short));
        }
        keys
    }

    fn matches(&self, kind: Kind, keys: &[ShortStr<'_>], binding: &Key, record: &Record) -> Match {
        let pattern: &[u8] = binding.routing_key();
        let mut keys = keys.iter().map(ShortStr::as_bytes);
        match kind {
            Kind::Direct => keys.any(|key| key == pattern).into(),
            Kind::Fanout => Match::Yes,
            Kind::Topic => keys.any(|key| topic_matches(pattern, key)).into(),
            Kind::Headers => match (record.item(binding), &self.headers) {
                (Some(Item::Binding(binding)), Some(headers)) => {
                    headers_match(&binding.method.arguments, headers).into()
                }
                _ => Match::Maybe,
            },
            Kind::Delayed => Match::No,
            // A binding has a key because its exchange looks at keys.
            Kind::Unknown if !pattern.is_empty() && keys.any(|key| topic_matches(pattern, key)) => {
                Match::Yes
            }
            Kind::Plugin | Kind::Unknown => Match::Maybe,
        }
    }
}

impl From<bool> for Match {
    fn from(matches: bool) -> Self {
        if matches { Match::Yes } else { Match::No }
    }
}

impl Kind {
    fn of(exchange: &Key, record: &Record) -> Kind {
        let name: &[u8] = match (record.item(exchange), exchange) {
            // The broker ignores the type in a passive declaration.
            (Some(Item::Exchange(declare)), _) if !declare.method.passive => {
                declare.method.kind.as_bytes()
            }
            (_, Key::Exchange(name)) => name.as_bytes().strip_prefix(b"amq.").unwrap_or_default(),
            (_, Key::Queue(_) | Key::Binding(_)) => b"",
        };
        match name {
            b"direct" => Kind::Direct,
            b"fanout" => Kind::Fanout,
            b"topic" => Kind::Topic,
            b"headers" | b"match" => Kind::Headers,
            b"x-delayed-message" => Kind::Delayed,
            b"" => Kind::Unknown,
            _ => Kind::Plugin,
        }
    }
}

fn alternate(exchange: &Key, record: &Record) -> Option<Key> {
    let Item::Exchange(declare) = record.item(exchange)? else {
        return None;
    };
    short(declare.method.arguments.get_bytes("alternate-exchange")?).map(Key::Exchange)
}

fn short(bytes: &[u8]) -> Option<ShortStr<'static>> {
    ShortStr::try_from(bytes).ok().map(ShortStr::into_owned)
}
