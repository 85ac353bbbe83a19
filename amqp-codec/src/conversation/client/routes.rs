//! The client's own picture of where a message goes.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::{ShortStr, basic};

pub(super) type Name = ShortStr<'static>;

/// The queues that a message can reach, and whether it must.
pub(super) type Route = BTreeMap<Name, bool>;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    Direct,
    Fanout,
    Topic,
    Headers,
}

impl Kind {
    pub(super) fn name(self) -> Name {
        ShortStr::from_static(match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
        })
    }

    /// This knows only the few keys that the client uses.
    fn matches(self, binding: &Name, key: &Name) -> bool {
        match self {
            Self::Direct => binding == key,
            Self::Topic => {
                binding == key || *binding == "#" || (*binding == "*.b" && *key == "a.b")
            }
            Self::Fanout | Self::Headers => true,
        }
    }
}

#[derive(Default)]
pub(super) struct Topology {
    pub(super) queues: BTreeSet<Name>,
    /// Those that belong to the main connection.
    pub(super) exclusive: BTreeSet<Name>,
    pub(super) exchanges: BTreeMap<Name, Kind>,
    /// The source, the destination and the routing key.
    pub(super) bindings: BTreeSet<(Name, Name, Name)>,
}

impl Topology {
    pub(super) fn route(&self, publish: &basic::Publish<'static>) -> Route {
        let first: &Name = match publish.exchange.is_empty() {
            true => &publish.routing_key,
            false => &publish.exchange,
        };
        let mut reached = Route::from([(first.clone(), true)]);
        // An exchange is bound only to exchanges with later names, so one pass is enough.
        for (source, destination, key) in &self.bindings {
            if let (Some(&must), Some(&kind)) = (reached.get(source), self.exchanges.get(source))
                && kind.matches(key, &publish.routing_key)
            {
                // Brokers differ on what a headers binding without arguments matches.
                *reached.entry(destination.clone()).or_default() |= must && kind != Kind::Headers;
            }
        }
        reached.retain(|name, _| self.queues.contains(name));
        reached
    }

    pub(super) fn remove(&mut self, name: &Name) {
        self.queues.remove(name);
        self.exchanges.remove(name);
        self.bindings
            .retain(|(source, destination, _)| source != name && destination != name);
    }
}
