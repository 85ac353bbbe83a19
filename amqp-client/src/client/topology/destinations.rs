//! Everything on the way of one message, according to the record.

use std::collections::BTreeMap;

use super::description::Item;
use super::key::Key;
use super::record::Record;
use super::routing::{Envelope, Kind, Match, Purpose, alternate};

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

/// Whether a message goes to one work queue. An exchange that is not direct, or a temporary queue,
/// points to further subscribers, whose queues the record does not show.
pub(super) fn has_one_queue(message: &Envelope<'_>, record: &Record) -> bool {
    let destinations = Destinations::of(message, record);
    let is_for_subscribers = |key: &Key| match key {
        Key::Exchange(_) => Kind::of(key, record, Purpose::Publish) != Kind::Direct,
        Key::Queue(_) => record.item(key).is_some_and(Item::is_temporary_queue),
        Key::Binding(_) => false,
    };
    destinations.queues().count() == 1
        && (message.exchange.is_empty() || !destinations.items().any(is_for_subscribers))
}

/// Whether the record shows that a message reaches no queue. It does not show what an exchange
/// does whose bindings are all left to others.
pub(super) fn has_no_queue(message: &Envelope<'_>, record: &Record) -> bool {
    let keeps_nothing = |key: &Key| match key {
        Key::Exchange(_) => record.outgoing(key).is_some() && alternate(key, record).is_none(),
        Key::Queue(_) => false,
        Key::Binding(_) => true,
    };
    Destinations::of(message, record).items().all(keeps_nothing)
}
