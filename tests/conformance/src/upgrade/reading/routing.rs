//! Which queues the exchanges and bindings of an export take a message to (`rabbit_exchange`).

use std::collections::{BTreeMap, BTreeSet};

use amqp_broker::{Export, ExportedBinding};

use super::keys::{Key, KeyIndex, OutOfSteps, Steps, has_wildcard};
use crate::upgrade::rules::choose_for_exchange;

/// How many exchanges, words and bindings a router looks at, until its steps are renewed. Unit
/// tests reach their limit sooner.
const STEPS_MAX: usize = if cfg!(test) { 500_000 } else { 20_000_000 };
pub(super) const ALTERNATE: &str = "alternate-exchange";
/// Each virtual host has these exchanges, which an export leaves out.
pub(super) const BUILT_IN: [(&str, Kind); 7] = [
    ("", Kind::Direct),
    ("amq.direct", Kind::Direct),
    ("amq.fanout", Kind::Fanout),
    ("amq.headers", Kind::Other),
    ("amq.match", Kind::Other),
    ("amq.rabbitmq.trace", Kind::Topic),
    ("amq.topic", Kind::Topic),
];

/// A virtual host, and the name of a queue or an exchange in it.
pub(super) type Id<'e> = (&'e str, &'e str);

/// Why we cannot tell what becomes of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doubt {
    /// That depends on its key, or on its headers or a plugin.
    SomeMessages,
    MissingQueue,
    TooLong,
    OutOfSteps,
}

#[derive(Default)]
pub(super) struct Routed<'e> {
    /// The queues that can get the message. The export need not have them.
    pub(super) queues: BTreeSet<&'e str>,
    /// Why the export leaves open whether a queue gets the message.
    pub(super) doubt: Option<Doubt>,
    /// Whether some of `queues` get only a part of such messages.
    pub(super) is_partial: bool,
    /// Whether an exchange on the way decides by more than the key, so that some of `queues` may
    /// never get such a message.
    pub(super) is_guess: bool,
}

pub(super) struct Router<'e> {
    exchanges: BTreeMap<Id<'e>, Exchange<'e>>,
    /// Each queue, with the keys by which its bindings let messages in.
    queues: BTreeMap<Id<'e>, BTreeSet<Key<'e>>>,
    /// The names of the queues of each virtual host, and an index of their positions.
    names: BTreeMap<&'e str, (Vec<&'e str>, KeyIndex<'e>)>,
    steps: Steps,
}

#[derive(Default)]
struct Exchange<'e> {
    kind: Kind,
    alternate: Option<&'e str>,
    bindings: Vec<&'e ExportedBinding>,
    /// The positions in `bindings`.
    index: KeyIndex<'e>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    Direct,
    Fanout,
    Topic,
    /// Headers or a plugin decide, so any binding may match.
    #[default]
    Other,
}

impl<'e> Router<'e> {
    pub(super) fn new(export: &'e Export) -> Self {
        let mut queues = BTreeMap::<_, BTreeSet<_>>::new();
        let mut names = BTreeMap::<_, (Vec<_>, KeyIndex<'_>)>::new();
        for queue in &export.queues {
            let name = queue.declaration.queue.as_str().unwrap_or_default();
            queues.entry((&*queue.virtual_host, name)).or_default();

            let (names, index) = names.entry(&*queue.virtual_host).or_default();
            index.insert(Key::Exact(name), names.len());
            names.push(name);
        }

        let mut exchanges = BTreeMap::new();
        for host in names.keys() {
            exchanges.extend(BUILT_IN.map(|(name, kind)| ((*host, name), Exchange::new(kind))));
        }
        for exported in &export.exchanges {
            let declaration = &exported.declaration;
            let name = declaration.exchange.as_str().unwrap_or_default();
            let kind = Kind::named(declaration.kind.as_str().unwrap_or_default());
            let mut exchange = Exchange::new(kind);
            exchange.alternate = declaration.arguments.get_str(ALTERNATE);
            exchanges.insert((&*exported.virtual_host, name), exchange);
        }

        for binding in &export.bindings {
            let host = &*binding.virtual_host;
            let source = exchanges.entry((host, &binding.source)).or_default();
            let key = source.add(binding);
            let queue = queues.get_mut(&(host, &binding.destination));
            if let Some(keys) = queue.filter(|_| binding.is_to_queue) {
                keys.insert(key);
            }
        }

        let mut policies = export.policies.iter();
        if policies.any(|policy| policy.definition.contains_key(ALTERNATE)) {
            // An undecided policy, or one with a rival of equal priority, is a finding of its own.
            for ((host, name), exchange) in &mut exchanges {
                let policy =
                    choose_for_exchange(export.policies_matching(host, name).matching).pop();
                let of_policy = policy.and_then(|policy| policy.definition.get_str(ALTERNATE));
                exchange.alternate = exchange.alternate.or(of_policy);
            }
        }
        Self {
            exchanges,
            queues,
            names,
            steps: Steps::default(),
        }
    }

    pub(super) fn renew_steps(&self) {
        self.steps.set(STEPS_MAX);
    }

    /// The keys that publishers use for a queue. Without a binding, they take the default exchange.
    pub(super) fn published_keys(&self, queue: Id<'e>) -> BTreeSet<Key<'e>> {
        let keys = self.queues.get(&queue).filter(|keys| !keys.is_empty());
        keys.cloned()
            .unwrap_or_else(|| BTreeSet::from([Key::Exact(queue.1)]))
    }

    /// The queues whose name is such a key. Without steps, there are none, and each later route is
    /// in doubt.
    pub(super) fn queues_named(&self, host: &str, key: Key<'_>) -> Vec<&'e str> {
        let Some((names, index)) = self.names.get(host) else {
            return Vec::new();
        };
        let found = index.find(key, &self.steps).unwrap_or_default();
        found.into_iter().map(|position| names[position]).collect()
    }

    pub(super) fn route<'r>(&'r self, exchange: Id<'r>, key: Key<'r>) -> Routed<'r> {
        let routed = self.steps.spend(1).and_then(|()| match exchange {
            (host, "") => Ok(self.by_name(host, key)),
            _ => self.by_bindings(exchange, key),
        });
        routed.unwrap_or_else(|OutOfSteps| Routed {
            doubt: Some(Doubt::OutOfSteps),
            ..Routed::default()
        })
    }

    /// The default exchange does this only as the first exchange of a route. As an alternate
    /// exchange, it is one without bindings.
    fn by_name<'r>(&self, host: &str, key: Key<'r>) -> Routed<'r> {
        let mut routed = Routed::default();
        match key {
            Key::Exact(name) if self.queues.contains_key(&(host, name)) => {
                routed.queues.insert(name);
            }
            Key::Exact(_) => {}
            Key::Matching(_) => routed.doubt = Some(Doubt::SomeMessages),
        }
        routed
    }

    fn by_bindings<'r>(
        &'r self,
        (host, first): Id<'r>,
        key: Key<'r>,
    ) -> Result<Routed<'r>, OutOfSteps> {
        let mut routed = Routed::default();
        let mut is_always_routed = false;
        let mut seen = BTreeSet::new();
        // An exchange, and whether each message comes to it that no queue has got on the way.
        let mut pending = vec![(first, true)];
        while let Some((name, gets_all)) = pending.pop() {
            self.steps.spend(1)?;
            let exchange = self.exchanges.get(&(host, name));
            let Some(exchange) = exchange.filter(|_| seen.insert((name, gets_all))) else {
                continue;
            };

            let bindings = exchange.bindings_for(key, &self.steps)?;
            let mut may_match_none = true;
            for binding in &bindings {
                let always_matches = exchange.always_matches(binding, key);
                may_match_none &= !always_matches;
                routed.is_partial |= !always_matches;
                routed.is_guess |= exchange.kind == Kind::Other;
                if binding.is_to_queue {
                    routed.queues.insert(&binding.destination);
                    is_always_routed |= gets_all && always_matches;
                } else {
                    pending.push((&binding.destination, gets_all && always_matches));
                }
            }

            if let Some(alternate) = exchange.alternate.filter(|_| may_match_none) {
                let keeps_matches = bindings.iter().all(|binding| binding.is_to_queue);
                pending.push((alternate, gets_all && keeps_matches));
            }
        }

        if !is_always_routed && !routed.queues.is_empty() {
            routed.doubt = Some(Doubt::SomeMessages);
        }
        Ok(routed)
    }
}

impl Kind {
    fn named(name: &str) -> Self {
        match name {
            "direct" => Self::Direct,
            "fanout" => Self::Fanout,
            "topic" => Self::Topic,
            _ => Self::Other,
        }
    }
}

impl<'e> Exchange<'e> {
    fn new(kind: Kind) -> Self {
        Self {
            kind,
            ..Self::default()
        }
    }

    /// Returns the keys that the binding can match.
    fn add(&mut self, binding: &'e ExportedBinding) -> Key<'e> {
        let key = self.key_of(binding);
        self.index.insert(key, self.bindings.len());
        self.bindings.push(binding);
        key
    }

    fn key_of(&self, binding: &'e ExportedBinding) -> Key<'e> {
        match self.kind {
            Kind::Direct => Key::Exact(&binding.routing_key),
            Kind::Topic => Key::of_topic_binding(&binding.routing_key),
            Kind::Fanout | Kind::Other => Key::Matching("#"),
        }
    }

    /// The bindings that can match.
    fn bindings_for(
        &self,
        key: Key<'_>,
        steps: &Steps,
    ) -> Result<Vec<&'e ExportedBinding>, OutOfSteps> {
        let positions = self.index.find(key, steps)?.into_iter();
        let mut found = Vec::from_iter(positions.map(|position| self.bindings[position]));
        // A direct exchange takes a wildcard literally, and nobody publishes with one.
        if self.kind == Kind::Direct && matches!(key, Key::Matching(_)) {
            found.retain(|binding| !has_wildcard(&binding.routing_key));
        }
        Ok(found)
    }

    /// Whether a binding that can match does so for each message.
    fn always_matches(&self, binding: &'e ExportedBinding, key: Key<'_>) -> bool {
        match (self.kind, key) {
            (Kind::Fanout, _) | (Kind::Direct | Kind::Topic, Key::Exact(_)) => true,
            (Kind::Topic, Key::Matching(_)) => self.key_of(binding).covers(key),
            (Kind::Direct, Key::Matching(_)) | (Kind::Other, _) => false,
        }
    }
}
