//! A virtual host: exchanges, bindings and queues in memory. It does no I/O: time is an argument, and consumers are a
//! trait.

mod arguments;
mod bindings;
mod client;
mod clock;
mod consumers;
mod consuming;
mod dead_letters;
mod deprecated;
pub mod effective_policy;
mod entry;
mod exchange;
mod exchanges;
mod gauge;
mod held;
mod letter;
mod log;
mod name;
mod outages;
mod policy;
mod publish;
mod queue;
mod queues;
mod ready;
mod replies;
mod rules;
mod settings;
#[cfg(test)]
mod tests;
mod value;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Instant, SystemTime};

use amqp_codec::ShortStr;
use amqp_codec::server::Message;

use super::refusal::Refusal;
use arguments::Subject;
use bindings::Destination;
pub(crate) use client::{Client, ConnectionId, Origin, Subscriber};
use clock::Clock;
pub(crate) use consuming::Prefetch;
pub use deprecated::DeprecatedFeature;
use exchange::{Exchange, Kind};
pub(crate) use gauge::Gauge;
pub(crate) use held::{Held, QueueId, Settlement};
pub(crate) use letter::Letter;
use name::Name;
pub(crate) use name::cleaned;
pub(crate) use policy::{Policies, Policy};
pub(crate) use publish::Route;
use queue::Queue;
pub(crate) use queue::{Got, Overdue, Sender};
pub(crate) use queues::type_by_default;
use replies::Replies;
pub use rules::{UnknownVersion, Version};

/// The name and the type of each, and whether it is internal.
const PREDECLARED_EXCHANGES: [(&str, Kind, bool); 7] = [
    ("", Kind::Direct, false),
    ("amq.direct", Kind::Direct, false),
    ("amq.fanout", Kind::Fanout, false),
    ("amq.headers", Kind::Headers, false),
    ("amq.match", Kind::Headers, false),
    ("amq.rabbitmq.trace", Kind::Topic, true),
    ("amq.topic", Kind::Topic, false),
];

pub(crate) fn predeclared_exchanges() -> impl Iterator<Item = ShortStr<'static>> {
    PREDECLARED_EXCHANGES
        .into_iter()
        .map(|(name, ..)| ShortStr::from_static(name))
}

/// What a queue holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) ready: usize,
    pub(crate) unacked: usize,
    pub(crate) consumers: usize,
    pub(crate) arrived: u64,
}

/// Exchanges and queues that can route to each other.
#[derive(Debug)]
pub(crate) struct VirtualHost<S> {
    name: String,
    version: Version,
    pub(crate) permitted: Vec<DeprecatedFeature>,
    /// The type of a queue that is declared without one.
    default_type: &'static str,
    policies: Policies,
    exchanges: BTreeMap<Name, Exchange>,
    /// The destination, source and routing key of all bindings, to find those of a deleted queue.
    bound: BTreeSet<(Destination, Name, Name)>,
    queues: BTreeMap<QueueId, Queue<S>>,
    names: HashMap<Name, QueueId>,
    /// The exclusive queues, by their owners.
    exclusive: BTreeSet<(ConnectionId, QueueId)>,
    /// Queues that remember which channels have published to them.
    with_publishers: BTreeSet<QueueId>,
    replies: Replies<S>,
    /// The deadlines of queues, when messages or the queues themselves expire.
    timers: BTreeSet<(Instant, QueueId)>,
    /// Queues with messages for a dead letter exchange.
    with_dead_letters: BTreeSet<QueueId>,
    /// The memory of messages.
    gauge: Gauge,
    /// The memory of messages above which dead letters stop multiplying.
    pub(crate) multiply_max: usize,
    /// The memory of exchanges, queues and bindings.
    topology: Gauge,
    next_id: u64,
    clock: Clock,
}

impl<S: Subscriber> VirtualHost<S> {
    /// Makes a virtual host with the exchanges that the specification and RabbitMQ predeclare. The gauges count the memory of
    /// messages, and that of exchanges, queues and bindings.
    pub(crate) fn new(
        name: &str,
        version: Version,
        gauge: Gauge,
        topology: Gauge,
        started: (Instant, SystemTime),
    ) -> Self {
        let exchanges = PREDECLARED_EXCHANGES.map(|(name, kind, internal)| {
            (
                ShortStr::from_static(name),
                Exchange::predeclared(kind, internal),
            )
        });
        Self {
            name: name.to_owned(),
            version,
            permitted: Vec::new(),
            default_type: "classic",
            policies: Policies::default(),
            exchanges: exchanges.into(),
            bound: BTreeSet::new(),
            queues: BTreeMap::new(),
            names: HashMap::new(),
            exclusive: BTreeSet::new(),
            with_publishers: BTreeSet::new(),
            replies: Replies::new(),
            timers: BTreeSet::new(),
            with_dead_letters: BTreeSet::new(),
            gauge,
            multiply_max: usize::MAX,
            topology,
            next_id: 1,
            clock: Clock::new(started),
        }
    }

    /// Adds a policy for the queues and exchanges that are declared from now on. Returns the keys
    /// that have no effect here.
    pub(crate) fn add_policy(&mut self, policy: Policy) -> Result<Vec<String>, Refusal> {
        let feature = DeprecatedFeature::QueueMasterLocator;
        if policy.definition.contains_key("queue-master-locator")
            && self.version.denies(feature, &self.permitted)
        {
            let text = "use of deprecated queue-master-locator argument is not permitted";
            return Err(Refusal::precondition(text));
        }
        let mut unknown = self.policies.add(policy)?;
        let idle_keys = self.version.rules().idle_policy_keys;
        unknown.retain(|key| !idle_keys.contains(&key.as_str()));
        Ok(unknown)
    }

    /// Sets the type of the queues that are declared without one.
    pub(crate) fn set_default_queue_type(&mut self, name: &str) -> Result<(), Refusal> {
        let rules = self
            .version
            .queue_types()
            .iter()
            .find(|rules| rules.name == name);
        let unknown = || Refusal::precondition(format!("unsupported queue type {name:?}"));
        self.default_type = rules.ok_or_else(unknown)?.name;
        Ok(())
    }

    /// Deletes the exclusive queues of a connection that has ended.
    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        let owned = self
            .exclusive
            .range((connection, QueueId(0))..=(connection, QueueId(u64::MAX)));
        for id in owned.map(|(_, id)| *id).collect::<Vec<_>>() {
            self.delete(id);
        }
    }

    /// When [`advance`](Self::advance) must be called at the latest.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(deadline, _)| *deadline)
    }

    /// Lets messages, queues and deliveries expire. Returns the clients that must be told.
    pub(crate) fn advance(&mut self, now: Instant) -> Vec<Overdue<S>> {
        let mut overdue = Vec::new();
        while let Some(&(deadline, id)) = self.timers.first()
            && deadline <= now
        {
            let expiry = self.queues.get(&id).and_then(Queue::expiry);
            match expiry.is_some_and(|expiry| expiry <= now) {
                true => self.delete(id),
                false => self.change(id, now, |queue| overdue.extend(queue.time_out(now))),
            }
        }
        overdue
    }

    /// Changes a queue, and handles the consequences in this and other queues.
    fn change(&mut self, id: QueueId, now: Instant, change: impl FnOnce(&mut Queue<S>)) {
        self.change_one(id, now, change);
        self.send_dead_letters(now);
    }

    /// Changes a queue, and then delivers and expires its messages. Leaves dead letters in `with_dead_letters`.
    fn change_one(&mut self, id: QueueId, now: Instant, change: impl FnOnce(&mut Queue<S>)) {
        let Some(queue) = self.queues.get_mut(&id) else {
            return;
        };
        change(queue);
        queue.advance(now);
        if !queue.dead.is_empty() {
            self.with_dead_letters.insert(id);
        }
        if !queue.publishers.is_empty() {
            self.with_publishers.insert(id);
        }
        let deadline = queue.deadline();
        if deadline != queue.timer {
            if let Some(old) = queue.timer {
                self.timers.remove(&(old, id));
            }
            self.timers.extend(deadline.map(|deadline| (deadline, id)));
            queue.timer = deadline;
        }
    }

    /// The queue with this name, or none.
    pub(crate) fn queue_id(&self, name: &[u8]) -> Option<QueueId> {
        self.names.get(name).copied()
    }

    /// The name of a queue that exists.
    pub(crate) fn queue_name(&self, id: QueueId) -> Option<&ShortStr<'static>> {
        self.queues.get(&id).map(|queue| &queue.name)
    }

    /// What a queue holds.
    pub(crate) fn counts(&self, id: QueueId) -> Option<Counts> {
        let queue = self.queues.get(&id)?;
        Some(Counts {
            ready: queue.len(),
            unacked: queue.unacked(),
            consumers: queue.consumers.len(),
            arrived: queue.arrived,
        })
    }

    /// The messages that are ready in a queue, in the order of their delivery.
    pub(crate) fn messages(&self, id: QueueId) -> Vec<Message> {
        let letters = self.queues.get(&id).into_iter().flat_map(Queue::letters);
        letters.map(|letter| letter.message.clone()).collect()
    }

    fn subject<'s>(&'s self, queue: &'s ShortStr<'s>) -> Subject<'s> {
        let (host, version) = (&self.name, self.version);
        Subject {
            queue,
            host,
            version,
        }
    }

    fn find(&self, name: &ShortStr<'_>) -> Option<&Queue<S>> {
        self.queues.get(self.names.get(name.as_bytes())?)
    }

    /// A queue that exists, whose node is up, and that is not exclusive to another connection.
    fn usable(&self, client: &Client, name: &ShortStr<'_>) -> Result<&Queue<S>, Refusal> {
        let queue = self
            .find(name)
            .ok_or_else(|| Refusal::missing("queue", name, &self.name))?;
        self.check_node(queue)?;
        match queue.owner {
            Some(owner) if owner != client.connection => Err(Refusal::locked(name, &self.name)),
            _ => Ok(queue),
        }
    }

    /// Whether this is the address of a direct reply, and this version takes it for a queue.
    fn is_volatile(&self, name: &ShortStr<'_>) -> bool {
        let node = self.version.rules();
        node.has_volatile_queues && replies::is_reply_key(name, node.reply_prefix)
    }
}
