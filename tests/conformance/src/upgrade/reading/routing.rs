//! Which queues the exchanges and bindings of an export take a message to.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use amqp_broker::{Export, ExportedBinding};
use amqp_codec::routing::topic_matches;

use crate::upgrade::rules::choose_for_exchange;

/// How many exchanges and bindings a router looks at, until its steps are renewed.
const STEPS_MAX: usize = 20_000_000;
const ALTERNATE: &str = "alternate-exchange";

/// A virtual host, and the name of a queue or an exchange in it.
pub(super) type Id<'e> = (&'e str, &'e str);

/// What we know of a message's routing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key<'k> {
    Exact(&'k str),
    /// Any key that matches this topic pattern.
    Matching(&'k str),
}

#[derive(Default)]
pub(super) struct Routed<'e> {
    /// The queues that can get the message. The export need not have them.
    pub(super) queues: BTreeSet<&'e str>,
    /// Whether the export leaves open that no queue gets the message.
    pub(super) is_uncertain: bool,
    /// Whether an exchange on the way decides by more than the key, so that some of `queues` may
    /// never get such a message.
    pub(super) is_guess: bool,
}

pub(super) struct Router<'e> {
    exchanges: BTreeMap<Id<'e>, Exchange<'e>>,
    /// Each queue, with the keys by which its bindings let messages in.
    queues: BTreeMap<Id<'e>, BTreeSet<Key<'e>>>,
    steps_left: Cell<usize>,
}

#[derive(Default)]
struct Exchange<'e> {
    kind: Kind,
    alternate: Option<&'e str>,
    binding_count: usize,
    /// The bindings that match one routing key.
    by_key: BTreeMap<&'e str, Vec<&'e ExportedBinding>>,
    /// All other bindings, each with the topic pattern of the keys that it can match.
    by_pattern: Vec<(&'e str, &'e ExportedBinding)>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Kind {
    Direct,
    Fanout,
    Topic,
    /// Headers or a plugin decide, so any binding may match.
    #[default]
    Other,
}

impl<'e> Router<'e> {
    pub(super) fn new(export: &'e Export) -> Self {
        let mut exchanges = BTreeMap::<_, Exchange<'_>>::new();
        for exported in &export.exchanges {
            let declaration = &exported.declaration;
            let name = declaration.exchange.as_str().unwrap_or_default();
            let exchange = Exchange {
                kind: Kind::named(declaration.kind.as_str().unwrap_or_default()),
                alternate: declaration.arguments.get_str(ALTERNATE),
                ..Exchange::default()
            };
            exchanges.insert((&*exported.virtual_host, name), exchange);
        }

        let mut queues = BTreeMap::<_, BTreeSet<_>>::new();
        for queue in &export.queues {
            let name = queue.declaration.queue.as_str().unwrap_or_default();
            queues.entry((&*queue.virtual_host, name)).or_default();
        }

        for binding in &export.bindings {
            let host = &*binding.virtual_host;
            let built_in = || Exchange {
                kind: Kind::named(binding.source.strip_prefix("amq.").unwrap_or_default()),
                ..Exchange::default()
            };
            let source = exchanges.entry((host, &binding.source));
            let key = source.or_insert_with(built_in).add(binding);
            let queue = queues.get_mut(&(host, &binding.destination));
            if let Some(keys) = queue.filter(|_| binding.is_to_queue) {
                keys.insert(key);
            }
        }

        let mut policies = export.policies.iter();
        if policies.any(|policy| policy.definition.contains_key(ALTERNATE)) {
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
            steps_left: Cell::new(STEPS_MAX),
        }
    }

    /// The keys of the messages in a queue. Without a binding, they come by the default exchange.
    pub(super) fn keys_in(&self, queue: Id<'e>) -> Vec<Key<'e>> {
        match self.queues.get(&queue).filter(|keys| !keys.is_empty()) {
            Some(keys) => keys.iter().copied().collect(),
            None => vec![Key::Exact(queue.1)],
        }
    }

    pub(super) fn route<'r>(&'r self, (host, name): Id<'r>, key: Key<'r>) -> Routed<'r> {
        let mut routed = Routed::default();
        let mut seen = BTreeSet::from([name]);
        let mut pending = vec![name];
        while let Some(name) = pending.pop() {
            let exchange = self.exchanges.get(&(host, name));
            if !self.spend(1 + exchange.map_or(0, |exchange| exchange.cost(key))) {
                routed.is_uncertain = true;
                break;
            }

            match key {
                _ if !name.is_empty() => {}
                Key::Exact(queue) if !self.queues.contains_key(&(host, queue)) => {}
                Key::Exact(queue) => _ = routed.queues.insert(queue),
                Key::Matching(_) => routed.is_uncertain = true,
            }
            let Some(exchange) = exchange else { continue };

            let bindings = exchange.bindings_for(key);
            routed.is_guess |= exchange.kind == Kind::Other && !bindings.is_empty();
            let is_certain = |binding: &&ExportedBinding| exchange.always_matches(binding, key);
            if !bindings.iter().any(is_certain) {
                routed.is_uncertain |= !bindings.is_empty();
                pending.extend(exchange.alternate.filter(|name| seen.insert(name)));
            }
            for binding in bindings {
                if binding.is_to_queue {
                    routed.queues.insert(&binding.destination);
                } else if seen.insert(&binding.destination) {
                    pending.push(&binding.destination);
                }
            }
        }
        routed
    }

    pub(super) fn renew_steps(&self) {
        self.steps_left.set(STEPS_MAX);
    }

    /// Returns whether so many steps were left.
    fn spend(&self, steps: usize) -> bool {
        let left = self.steps_left.get().checked_sub(steps);
        self.steps_left.set(left.unwrap_or(0));
        left.is_some()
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
    /// Returns the keys that the binding can match.
    fn add(&mut self, binding: &'e ExportedBinding) -> Key<'e> {
        let text = &*binding.routing_key;
        let key = match self.kind {
            Kind::Topic if has_wildcard(text) => Key::Matching(text),
            Kind::Direct | Kind::Topic => Key::Exact(text),
            Kind::Fanout | Kind::Other => Key::Matching("#"),
        };
        self.binding_count += 1;
        match key {
            Key::Exact(text) => self.by_key.entry(text).or_default().push(binding),
            Key::Matching(pattern) => self.by_pattern.push((pattern, binding)),
        }
        key
    }

    /// The bindings that can match.
    fn bindings_for(&self, key: Key<'_>) -> Vec<&'e ExportedBinding> {
        let mut found = Vec::new();
        match key {
            Key::Exact(text) => found.extend(self.by_key.get(text).into_iter().flatten()),
            Key::Matching(pattern) => {
                // A direct exchange takes a wildcard literally, and nobody publishes with one.
                let entries = self.by_key.iter().filter(|(text, _)| !has_wildcard(text));
                let matching = entries.filter(|(text, _)| topic_matches(pattern, text));
                found.extend(matching.flat_map(|(_, bindings)| bindings));
            }
        }

        let matching = self.by_pattern.iter().filter(|(pattern, _)| match key {
            Key::Exact(text) => topic_matches(pattern, text),
            Key::Matching(other) => may_overlap(pattern, other),
        });
        found.extend(matching.map(|(_, binding)| binding));
        found
    }

    /// Whether a binding that can match does so for each message.
    fn always_matches(&self, binding: &ExportedBinding, key: Key<'_>) -> bool {
        match (self.kind, key) {
            (Kind::Fanout, _) | (Kind::Direct | Kind::Topic, Key::Exact(_)) => true,
            (Kind::Topic, Key::Matching(pattern)) => {
                ["#", pattern].contains(&&*binding.routing_key)
            }
            (Kind::Direct, Key::Matching(_)) | (Kind::Other, _) => false,
        }
    }

    /// How many bindings [`bindings_for`](Self::bindings_for) looks at.
    fn cost(&self, key: Key<'_>) -> usize {
        match key {
            Key::Exact(text) => self.by_pattern.len() + self.by_key.get(text).map_or(0, Vec::len),
            Key::Matching(_) => self.binding_count,
        }
    }
}

fn has_wildcard(key: &str) -> bool {
    key.split('.').any(|word| word == "*" || word == "#")
}

/// Whether one key may match both topic patterns, judged by their lengths and by the words
/// outside their `#`.
fn may_overlap(one: &str, other: &str) -> bool {
    fn agree<'w>(pairs: impl Iterator<Item = (&'w str, &'w str)>) -> bool {
        pairs
            .take_while(|pair| !matches!(pair, ("#", _) | (_, "#")))
            .all(|(one, other)| one == other || one == "*" || other == "*")
    }
    let [one_words, other_words] = [one, other].map(word_counts);
    one_words.start() <= other_words.end()
        && other_words.start() <= one_words.end()
        && agree(one.split('.').zip(other.split('.')))
        && agree(one.rsplit('.').zip(other.rsplit('.')))
}

/// How many words a key can have that matches this topic pattern.
fn word_counts(pattern: &str) -> RangeInclusive<usize> {
    let fixed = pattern.split('.').filter(|word| *word != "#").count();
    match pattern.split('.').any(|word| word == "#") {
        true => fixed..=usize::MAX,
        false => fixed..=fixed,
    }
}
