//! A virtual host: exchanges, bindings and queues in memory. It does no I/O: time is an argument, and consumers are a
//! trait.

mod client;
mod consumers;
mod entry;
mod exchange;
mod exchanges;
mod gauge;
mod letter;
mod name;
mod publish;
mod queue;
mod queues;
mod ready;
mod replies;
mod settings;
#[cfg(test)]
mod tests;
mod topic;
mod value;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use amqp_codec::{ShortStr, basic};

use super::access::Right;
use super::refusal::Refusal;
use crate::protocol::{Delivered, Message, Outcome};
pub(crate) use client::{Client, ConnectionId, Origin, Subscriber};
pub(crate) use entry::{Held, QueueId};
use exchange::{Exchange, Kind};
pub(crate) use gauge::Gauge;
pub(crate) use letter::Letter;
use name::Name;
pub(crate) use publish::Route;
use queue::{Got, Queue};
use replies::Replies;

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
    exchanges: BTreeMap<Name, Exchange>,
    queues: HashMap<QueueId, Queue<S>>,
    names: HashMap<Name, QueueId>,
    replies: Replies<S>,
    /// The deadlines of queues, when messages or the queues themselves expire.
    timers: BTreeSet<(Instant, QueueId)>,
    /// Queues with messages for a dead letter exchange.
    with_dead_letters: VecDeque<QueueId>,
    /// The memory of messages.
    gauge: Gauge,
    /// The memory of messages above which dead letters stop multiplying.
    pub(crate) multiply_max: usize,
    /// The memory of exchanges, queues and bindings.
    topology: Gauge,
    next_id: u64,
    /// The same moment on both clocks, to convert the time of a death.
    started: (Instant, SystemTime),
}

impl<S: Subscriber> VirtualHost<S> {
    /// Makes a virtual host with the exchanges that the specification and RabbitMQ predeclare. The gauges count the memory of
    /// messages, and that of exchanges, queues and bindings.
    pub(crate) fn new(
        name: &str,
        gauge: Gauge,
        topology: Gauge,
        started: (Instant, SystemTime),
    ) -> Self {
        let exchanges = [
            ("", Kind::Direct, false),
            ("amq.direct", Kind::Direct, false),
            ("amq.fanout", Kind::Fanout, false),
            ("amq.headers", Kind::Headers, false),
            ("amq.match", Kind::Headers, false),
            ("amq.rabbitmq.trace", Kind::Topic, true),
            ("amq.topic", Kind::Topic, false),
        ];
        let exchanges = exchanges.map(|(name, kind, internal)| {
            (
                ShortStr::from_static(name),
                Exchange::predeclared(kind, internal),
            )
        });
        Self {
            name: name.to_owned(),
            exchanges: exchanges.into(),
            queues: HashMap::new(),
            names: HashMap::new(),
            replies: Replies::new(),
            timers: BTreeSet::new(),
            with_dead_letters: VecDeque::new(),
            gauge,
            multiply_max: usize::MAX,
            topology,
            next_id: 1,
            started,
        }
    }

    /// Refuses the consumer of a quorum queue if the client has limited the whole channel (basic.qos with `global`).
    pub(crate) fn check_prefetch(&self, name: &ShortStr<'_>, global: bool) -> Result<(), Refusal> {
        let queue = self.find(name).filter(|_| global);
        match queue.map(|queue| queue.settings.kind) {
            Some(settings::Kind::Quorum) => Err(Refusal::not_implemented(format!(
                "queue '{name}' in vhost '{}' does not support global qos",
                self.name
            ))),
            _ => Ok(()),
        }
    }

    /// Answers basic.consume. The consumer gets its first message after [`room`](Self::room).
    pub(crate) fn consume(
        &mut self,
        client: &Client,
        origin: Origin,
        consume: &basic::Consume<'_>,
        consumer: S,
    ) -> Result<QueueId, Refusal> {
        let name = &consume.queue;
        if replies::is_pseudo_queue(name) {
            self.replies.add(consume, origin, consumer)?;
            return Ok(QueueId::NONE);
        }
        client
            .access
            .check(Right::Read, "queue", name, &self.name)?;
        let id = self.usable(client, name)?;
        let priority = match consume.arguments.get("x-priority") {
            None => 0,
            Some(value) => value.as_i64().ok_or_else(|| {
                let reason = format!("\"expected integer, got {}\"", value::type_name(&value));
                settings::invalid("x-priority", name, &self.name, reason)
            })?,
        };
        let Some(queue) = self.queues.get_mut(&id) else {
            return Err(Refusal::missing("queue", name, &self.name));
        };
        let refused = match consume.exclusive {
            true => !queue.consumers.is_empty() || queue.settings.single_active,
            false => queue.consumers.has_exclusive(),
        };
        if refused {
            let text = format!("queue '{name}' in vhost '{}' in exclusive use", self.name);
            return Err(Refusal::new(amqp_codec::ReplyCode::ACCESS_REFUSED, text));
        }
        queue.consumers.add(consumer, priority, consume.exclusive);
        Ok(id)
    }

    /// Notes that the consumer can take messages.
    pub(crate) fn room(&mut self, id: QueueId, consumer: &S, now: Instant) {
        if id == QueueId::NONE {
            return self.replies.room(consumer);
        }
        self.change(id, now, |queue| queue.consumers.set_room(consumer, true));
    }

    /// Removes a consumer. The last consumer of an auto-delete queue deletes the queue.
    pub(crate) fn cancelled(&mut self, id: QueueId, consumer: &S, now: Instant) {
        self.replies.remove(consumer);
        let mut unused = false;
        self.change(id, now, |queue| {
            let removed = queue.consumers.remove(consumer);
            queue.used = now;
            unused = removed && queue.consumers.is_empty() && queue.settings.auto_delete;
        });
        if unused {
            self.delete(id);
        }
    }

    /// Answers basic.get with the next message. The caller returns it with [`settle`](Self::settle).
    pub(crate) fn get(
        &mut self,
        client: &Client,
        name: &ShortStr<'_>,
        now: Instant,
    ) -> Result<Option<Got>, Refusal> {
        client
            .access
            .check(Right::Read, "queue", name, &self.name)?;
        let id = self.usable(client, name)?;
        let mut got = None;
        self.change(id, now, |queue| {
            queue.used = now;
            got = queue.take();
        });
        Ok(got)
    }

    /// Settles messages that were delivered.
    pub(crate) fn settle(&mut self, outcome: Outcome, deliveries: Vec<Held>, now: Instant) {
        let mut deliveries = deliveries.into_iter().peekable();
        while let Some(first) = deliveries.next() {
            let id = first.queue;
            // Messages of one queue together, so that none is delivered again before all are back in their places.
            let same = std::iter::from_fn(|| deliveries.next_if(|held| held.queue == id));
            let entries = std::iter::once(first).chain(same).map(|held| held.entry);
            self.change(id, now, |queue| queue.settle(outcome, entries));
        }
    }

    /// Handles what became of a message that its queue counts as delivered. If it was not sent, it returns to its place as
    /// if it had not left the queue.
    pub(crate) fn sent(&mut self, delivered: Delivered<Held>, now: Instant) {
        match delivered {
            Delivered::Unsettled => {}
            Delivered::Settled(held) => self.settle(Outcome::Acked, vec![held], now),
            Delivered::NoRoom(held) | Delivered::Gone(held) => {
                self.change(held.queue, now, |queue| queue.put_back(held.entry));
            }
        }
    }

    /// Deletes the exclusive queues of a connection that has ended.
    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        let owned = self
            .queues
            .values()
            .filter(|queue| queue.owner == Some(connection));
        for id in owned.map(|queue| queue.id).collect::<Vec<_>>() {
            self.delete(id);
        }
    }

    /// When [`advance`](Self::advance) must be called at the latest.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(deadline, _)| *deadline)
    }

    /// Lets messages and queues expire.
    pub(crate) fn advance(&mut self, now: Instant) {
        while let Some(&(deadline, id)) = self.timers.first()
            && deadline <= now
        {
            let expired = self
                .queues
                .get(&id)
                .is_none_or(|queue| queue.has_expired(now));
            match expired {
                true => self.delete(id),
                false => self.change(id, now, |_| ()),
            }
        }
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
            self.with_dead_letters.push_back(id);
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
            ready: queue.ready.len(),
            unacked: queue.unacked,
            consumers: queue.consumers.len(),
            arrived: queue.arrived,
        })
    }

    /// The messages that are ready in a queue, in the order of their delivery.
    pub(crate) fn messages(&self, id: QueueId) -> Vec<Message> {
        let ready = self
            .queues
            .get(&id)
            .into_iter()
            .flat_map(|queue| queue.ready.iter());
        ready.map(|entry| entry.letter.message.clone()).collect()
    }

    fn find(&self, name: &ShortStr<'_>) -> Option<&Queue<S>> {
        self.queues.get(self.names.get(name.as_bytes())?)
    }

    /// A queue that exists and is not exclusive to another connection.
    fn usable(&self, client: &Client, name: &ShortStr<'_>) -> Result<QueueId, Refusal> {
        let queue = self
            .find(name)
            .ok_or_else(|| Refusal::missing("queue", name, &self.name))?;
        Ok(Self::check_owner(queue, client, &self.name)?.id)
    }

    fn check_owner<'q>(
        queue: &'q Queue<S>,
        client: &Client,
        host: &str,
    ) -> Result<&'q Queue<S>, Refusal> {
        match queue.owner {
            Some(owner) if owner != client.connection => Err(Refusal::locked(&queue.name, host)),
            _ => Ok(queue),
        }
    }

    /// Seconds since 1970.
    fn unix_time(&self, now: Instant) -> u64 {
        let (instant, time) = self.started;
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        (since + now.saturating_duration_since(instant)).as_secs()
    }
}
