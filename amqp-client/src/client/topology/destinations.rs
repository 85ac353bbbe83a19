//! Everything on the way of one message, according to the record.

use std::collections::BTreeMap;

use super::key::Key;
use super::record::Record;
use super::routing::{Envelope, Match, Purpose};

/// The exchanges, bindings and queues that a message may pass, and how sure each is.
pub(super) struct Destinations(BTreeMap<Key, Match>);

impl Destinations {
    pub(super) fn of(message: &Envelope<'_>, record: &Record) -> Self {
        if message.exchange.is_empty() {
            let names = message.routing_keys().into_iter();
            return Destinations(names.map(|name| (Key::Queue(name), Match::Yes)).collect());
        }
        let mut items: BTreeMap<Key, Match> = BTreeMap::new();
        items.insert(Key::Exchange(message.exchange.clone()), Match::Yes);
        for (binding, found) in message.bindings(record, Purpose::Publish) {
            for key in binding.ends().iter().chain([&binding]) {
                let best: &mut Match = items.entry(key.clone()).or_insert(found);
                *best = found.max(*best);
            }
        }
        Destinations(items)
    }

    pub(super) fn items(&self) -> impl Iterator<Item = &Key> {
        self.0.keys()
    }

    pub(super) fn queues(&self) -> impl Iterator<Item = (&Key, Match)> {
        let queues = self
            .0
            .iter()
            .filter(|(key, _)| matches!(key, Key::Queue(_)));
        queues.map(|(queue, found)| (queue, *found))
    }

    pub(super) fn reaches(&self, key: &Key) -> Match {
        self.0.get(key).copied().unwrap_or(Match::No)
    }
}
