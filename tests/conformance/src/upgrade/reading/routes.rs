//! Follows a message that keeps failing from queue to queue, on one side (`rabbit_dead_letter`).

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use super::keys::Key;
use super::routing::{Doubt, Id, Routed, Router};
use crate::upgrade::rules::{Series, Source};
use crate::upgrade::side::Effective;

/// A route is followed through so many queues.
pub(super) const LENGTH_MAX: usize = 16;

/// What a queue does with a message that nobody acks.
pub(super) struct Disposal {
    pub(super) delivery_limit: Option<u64>,
    has_ttl: bool,
    exchange: Option<String>,
    routing_key: Option<String>,
    /// With at-least-once, a dead letter that no queue takes stays in its own.
    keeps_unrouted: bool,
}

/// Why a message is gone after it has exceeded the delivery limit of a queue.
pub(super) enum Loss<'q> {
    NoExchange,
    /// No queue gets the dead letters of the last of these queues.
    NoRoute(Vec<&'q str>),
    /// The last of these queues is one that the message has left, and nobody has rejected it since.
    Cycle(Vec<&'q str>),
}

/// How a dead letter comes into a queue.
pub(super) struct Arrival<'q> {
    pub(super) route: Vec<&'q str>,
    /// The failures that it has by the delivery limits on its route. `None` if there is no limit.
    pub(super) failures: Option<u64>,
}

#[derive(Default)]
pub(super) struct Routes<'q> {
    /// For each queue, the first loss of each kind.
    pub(super) losses: BTreeMap<Id<'q>, Vec<Loss<'q>>>,
    /// The cycles in which at-least-once keeps a message from a queue with a delivery limit.
    pub(super) stuck: BTreeMap<Id<'q>, Vec<&'q str>>,
    /// For each queue, the arrival with the most failures.
    pub(super) arrivals: BTreeMap<Id<'q>, Arrival<'q>>,
    /// The queues whose dead letters could not be followed to their end, with the route so far.
    pub(super) doubts: BTreeMap<(Id<'q>, Doubt), Vec<&'q str>>,
}

/// The routing keys of the messages in each queue.
struct Contents<'q> {
    keys: BTreeMap<Id<'q>, BTreeSet<Key<'q>>>,
    /// The queues that a dead letter can reach by the default exchange, if its publisher has chosen
    /// their name as its key.
    addressable: BTreeSet<Id<'q>>,
}

/// A depth-first search from one queue.
struct Search<'s, 'q> {
    queues: &'q BTreeMap<Id<'q>, Disposal>,
    router: &'q Router<'q>,
    routes: &'s mut Routes<'q>,
    origin: Id<'q>,
    has_limit: bool,
    /// Whether the path has a step that the message may never take.
    is_guess: bool,
    path: Vec<&'q str>,
    seen: BTreeSet<(&'q str, Key<'q>)>,
}

impl Disposal {
    pub(super) fn new(rules: Series, queue: &Effective<'_>) -> Self {
        let text = |key| queue.settings.get(key)?.value.as_str();
        let limit = rules.delivery_limit(queue.queue_type, &queue.settings);
        // RabbitMQ 3 refuses a negative limit in a policy, which is a finding of its own.
        let is_refused = queue.settings.get("delivery-limit").is_some_and(|setting| {
            let is_negative = setting.value.as_i64().is_some_and(i64::is_negative);
            setting.source == Source::Policy && is_negative
        });
        Self {
            delivery_limit: limit.filter(|_| !is_refused),
            has_ttl: queue.settings.contains_key("message-ttl"),
            exchange: text("dead-letter-exchange").map(str::to_owned),
            routing_key: text("dead-letter-routing-key").map(str::to_owned),
            keeps_unrouted: text("dead-letter-strategy") == Some("at-least-once")
                && text("overflow") == Some("reject-publish"),
        }
    }

    fn dead_letter_key<'q>(&'q self, own: Key<'q>) -> Key<'q> {
        self.routing_key.as_deref().map_or(own, Key::Exact)
    }

    /// The failures of a message that has exceeded the delivery limit.
    fn failures(&self) -> Option<u64> {
        self.delivery_limit.map(|limit| limit.saturating_add(1))
    }
}

impl<'q> Contents<'q> {
    /// Adds the keys with which dead letters arrive to those of publishers. Any queue can
    /// dead-letter, since a message can be rejected or expire.
    fn new(queues: &'q BTreeMap<Id<'q>, Disposal>, router: &'q Router<'q>) -> Self {
        let mut contents = Self {
            keys: BTreeMap::new(),
            addressable: BTreeSet::new(),
        };
        let mut pending = Vec::new();
        for &id in queues.keys() {
            pending.extend(router.published_keys(id).into_iter().map(|key| (id, key)));
        }

        let mut sent = BTreeSet::new();
        while let Some((id @ (host, _), key)) = pending.pop() {
            let Some(queue) = queues.get(&id) else {
                continue;
            };
            contents.keys.entry(id).or_default().insert(key);
            let key = queue.dead_letter_key(key);
            let exchange = queue.exchange.as_deref();
            let Some(exchange) = exchange.filter(|name| sent.insert((host, *name, key))) else {
                continue;
            };

            // If we know too little of a message, the binding that lets it in stands for its key.
            match key {
                Key::Exact(_) => {
                    let routed = router.route((host, exchange), key);
                    if !routed.is_guess {
                        pending.extend(routed.queues.iter().map(|name| ((host, *name), key)));
                    }
                }
                Key::Matching(_) if exchange.is_empty() => {
                    let names = router.queues_named(host, key).into_iter();
                    contents.addressable.extend(names.map(|name| (host, name)));
                }
                Key::Matching(_) => {}
            }
        }
        contents
    }
}

impl<'q> Routes<'q> {
    pub(super) fn new(queues: &'q BTreeMap<Id<'q>, Disposal>, router: &'q Router<'q>) -> Self {
        router.renew_steps();
        let contents = Contents::new(queues, router);
        let mut routes = Self::default();
        for (&origin, queue) in queues {
            let mut search = Search {
                queues,
                router,
                routes: &mut routes,
                origin,
                has_limit: queue.delivery_limit.is_some(),
                is_guess: false,
                path: vec![origin.1],
                seen: BTreeSet::new(),
            };
            if queue.exchange.is_none() {
                search.lose(|_| Loss::NoExchange);
                continue;
            }
            // This is most likely a delay queue, in which no message fails.
            if queue.has_ttl && queue.delivery_limit.is_none() {
                continue;
            }

            let keys = contents.keys.get(&origin).into_iter().flatten();
            for key in BTreeSet::from_iter(keys.map(|key| queue.dead_letter_key(*key))) {
                search.leave(queue, key, queue.failures());
            }
            let own_name = Key::Exact(origin.1);
            if contents.addressable.contains(&origin)
                && queue.routing_key.is_none()
                && !contents.keys[&origin].contains(&own_name)
            {
                search.is_guess = true;
                search.leave(queue, own_name, queue.failures());
            }
        }
        routes
    }
}

impl<'q> Search<'_, 'q> {
    /// Dead-letters the message from `queue`, which is the last of the path.
    fn leave(&mut self, queue: &'q Disposal, key: Key<'q>, failures: Option<u64>) {
        let Some(exchange) = &queue.exchange else {
            return;
        };
        let key = queue.dead_letter_key(key);
        let routed = self.router.route((self.origin.0, exchange), key);

        // What a later queue loses at its own delivery limit is that queue's loss.
        let is_own_loss = self.path.len() == 1 || queue.has_ttl;
        if let Some(doubt) = routed.doubt {
            self.doubt(doubt);
        } else if routed.queues.is_empty() && is_own_loss && !queue.keeps_unrouted {
            self.lose(|path| Loss::NoRoute(path.to_vec()));
        }

        let was_guess = self.is_guess;
        self.is_guess |= routed.is_guess;
        let has_exit = routed.queues.iter().any(|name| !self.path.contains(name));
        for &target in &routed.queues {
            let is_cycle = self.path.contains(&target);
            self.path.push(target);
            if !is_cycle {
                self.enter(target, key, failures);
            } else {
                // Only a rejected message gets round, and its count depends on the application.
                self.arrive(target, None);
                match queue.keeps_unrouted {
                    true => self.hold(&routed, has_exit),
                    false => self.lose(|path| Loss::Cycle(path.to_vec())),
                }
            }
            self.path.pop();
        }
        self.is_guess = was_guess;
    }

    /// At-least-once holds a message whose targets all close a cycle. It lets go of one that
    /// another queue takes (`rabbit_fifo_dlx_worker`).
    fn hold(&mut self, routed: &Routed<'_>, has_exit: bool) {
        if has_exit && !routed.is_partial {
            return;
        }
        if has_exit || self.is_guess {
            self.doubt(Doubt::SomeMessages);
        } else if self.has_limit {
            let entry = self.routes.stuck.entry(self.origin);
            entry.or_insert_with(|| self.path.clone());
        }
    }

    fn enter(&mut self, name: &'q str, key: Key<'q>, failures: Option<u64>) {
        let Some(queue) = self.queues.get(&(self.origin.0, name)) else {
            return self.doubt(Doubt::MissingQueue);
        };
        if self.path.len() > LENGTH_MAX {
            return self.doubt(Doubt::TooLong);
        }
        self.arrive(name, failures);

        if !self.seen.insert((name, key)) {
            return;
        }
        if queue.has_ttl {
            self.leave(queue, key, failures);
        } else if queue.delivery_limit.is_some() {
            self.leave(queue, key, failures.max(queue.failures()));
        }
    }

    fn arrive(&mut self, name: &'q str, failures: Option<u64>) {
        let id = (self.origin.0, name);
        let known = self.routes.arrivals.get(&id);
        if known.is_none_or(|known| known.failures < failures) {
            let route = self.path.clone();
            self.routes.arrivals.insert(id, Arrival { route, failures });
        }
    }

    fn lose(&mut self, loss: impl FnOnce(&[&'q str]) -> Loss<'q>) {
        if self.is_guess {
            self.doubt(Doubt::SomeMessages);
        } else if self.has_limit {
            let loss = loss(&self.path);
            let known = self.routes.losses.entry(self.origin).or_default();
            if !known
                .iter()
                .any(|own| discriminant(own) == discriminant(&loss))
            {
                known.push(loss);
            }
        }
    }

    /// The dead letters of a queue without a limit matter only for the count that they bring into
    /// a later queue, which a search that ends early can miss.
    fn doubt(&mut self, doubt: Doubt) {
        if self.has_limit || matches!(doubt, Doubt::TooLong | Doubt::OutOfSteps) {
            let entry = self.routes.doubts.entry((self.origin, doubt));
            entry.or_insert_with(|| self.path.clone());
        }
    }
}
