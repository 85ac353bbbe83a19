//! basic.consume and basic.get, and the end of deliveries and consumers.

use std::time::{Duration, Instant};

use amqp_codec::server::{Delivered, Quirk};
use amqp_codec::{ReplyCode, Value, basic};

use super::super::access::Right;
use super::super::refusal::Refusal;
use super::arguments::{Subject, age, is_offset};
use super::consumers::{Consumer, Tag};
use super::queue::{Got, Queue};
use super::rules::{Offsets, Turns};
use super::{Client, Held, Origin, QueueId, Settlement, Subscriber, VirtualHost, replies};

/// The limits that a new consumer of a channel gets; 0 for none.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Prefetch {
    pub(crate) consumer: u16,
    pub(crate) channel: u16,
}

/// What a quorum queue gives to a consumer without a prefetch.
const QUORUM_PREFETCH: usize = 2000;

impl<S: Subscriber> VirtualHost<S> {
    /// Answers basic.consume. The consumer gets its first message after [`room`](Self::room).
    pub(crate) fn consume(
        &mut self,
        client: &Client,
        origin: Origin,
        (consume, prefetch): (&basic::Consume<'_>, Prefetch),
        to: S,
        now: Instant,
    ) -> Result<QueueId, Refusal> {
        let (name, arguments) = (&consume.queue, &consume.arguments);
        let node = self.version.rules();
        if node.replies_directly && replies::is_pseudo_queue(name) {
            self.replies.add(consume, origin, to, node.reply_prefix)?;
            return Ok(QueueId::NONE);
        }
        client.check(Right::Read, "queue", name, &self.name)?;
        if self.is_volatile(name) {
            let reason = match self.replies.key_for(origin) {
                Ok(own) if own == *name => "multiple consumers are unsupported for",
                _ => "only creator channel may consume from",
            };
            let subject = self.subject(name);
            return Err(Refusal::precondition(format!("{reason} {subject}")));
        }

        let queue = self.usable(client, name)?;
        check_consumer(self.subject(name), queue, consume, prefetch)?;
        self.check_available(queue, "consume")?;
        let id = queue.id;
        let unix_time = self.clock.unix_time(now);
        if let Some(queue) = self.queues.get_mut(&id) {
            let rules = queue.settings.rules;
            let timeout = arguments
                .get_u64("x-consumer-timeout")
                .map(Duration::from_millis);
            let timeout =
                timeout.filter(|_| rules.consumer_arguments.contains(&"x-consumer-timeout"));
            let tag = Tag::Consumer(consume.consumer_tag.clone().into_owned());
            let (holder, load) = queue.new_consumer(origin, tag, timeout);
            queue.consumers.add(Consumer {
                to,
                holder,
                priority: arguments.get_i64("x-priority").unwrap_or(0),
                exclusive: consume.exclusive && !rules.is_replicated,
                prefetch: match (prefetch.consumer, rules.turns) {
                    // Only the connection knows the current limit.
                    _ if node.quirks.contains(&Quirk::QosChangesConsumers) => usize::MAX,
                    // Only the connection knows whose turn it is.
                    _ if prefetch.channel != 0 => usize::MAX,
                    (0, Turns::Classic) => usize::MAX,
                    (0, Turns::Quorum { .. }) => QUORUM_PREFETCH,
                    (limit, _) => limit.into(),
                },
                cursor: queue.log.cursor(consume, now, unix_time),
                load,
            });
        }
        Ok(id)
    }

    /// Notes that the consumer can take messages.
    pub(crate) fn room(&mut self, id: QueueId, consumer: &S, now: Instant) {
        if id == QueueId::NONE {
            return self.replies.room(consumer);
        }
        self.change(id, now, |queue| queue.consumers.room(consumer));
    }

    /// Removes a consumer. Its deliveries stay with its channel.
    pub(crate) fn cancelled(&mut self, id: QueueId, consumer: &S, now: Instant) {
        self.replies.remove(consumer);
        self.lose_consumers(id, now, |queue| {
            let removed = queue.consumers.remove(|it| it.to == *consumer);
            queue.consumers.activate();
            removed
        });
        self.send_dead_letters(now);
    }

    /// Forgets a channel that has consumers or deliveries of these queues.
    pub(crate) fn channel_closed(
        &mut self,
        origin: Origin,
        queues: impl IntoIterator<Item = QueueId>,
        now: Instant,
    ) {
        self.abandon(queues, |it| it == origin, now);
        self.with_publishers.retain(|id| {
            self.queues.get_mut(id).is_some_and(|queue| {
                queue.publishers.remove(&origin);
                !queue.publishers.is_empty()
            })
        });
    }

    /// Removes the consumers of the channels that match, and requeues what they hold.
    pub(super) fn abandon(
        &mut self,
        queues: impl IntoIterator<Item = QueueId>,
        has_ended: impl Fn(Origin) -> bool,
        now: Instant,
    ) {
        self.replies.abandon(&has_ended);
        for id in queues {
            self.lose_consumers(id, now, |queue| queue.abandon(&has_ended, now));
        }
        self.send_dead_letters(now);
    }

    /// `remove` says whether it has removed a consumer. The last consumer of an auto-delete queue deletes the queue.
    fn lose_consumers(
        &mut self,
        id: QueueId,
        now: Instant,
        remove: impl FnOnce(&mut Queue<S>) -> bool,
    ) {
        let Some(queue) = self.queues.get_mut(&id) else {
            return;
        };
        if remove(queue) {
            queue.used = now;
            if queue.consumers.is_empty() && queue.settings.declared.auto_delete {
                return self.delete(id);
            }
        }
        self.change_one(id, now, |_| ());
    }

    /// Answers basic.get with the next message. The caller returns it with [`sent`](Self::sent).
    pub(crate) fn get(
        &mut self,
        client: &Client,
        origin: Origin,
        (get, delivery_tag): (&basic::Get<'_>, u64),
        now: Instant,
    ) -> Result<Option<Got>, Refusal> {
        let name = &get.queue;
        client.check(Right::Read, "queue", name, &self.name)?;
        if self.is_volatile(name) {
            let text = format!("basic.get not supported by volatile {}", self.subject(name));
            return Err(Refusal::not_implemented(text));
        }

        let (queue, subject) = (self.usable(client, name)?, self.subject(name));
        if queue.is_stream() {
            let text = format!("basic.get not supported by stream queues {subject}");
            return Err(Refusal::not_implemented(text));
        }
        self.check_available(queue, "get")?;
        if queue.settings.single_active && queue.settings.rules.turns != Turns::Classic {
            let text = format!(
                "cannot obtain access to locked {subject}. basic.get operations are not supported by {} queues with \
                 single active consumer",
                self.version.rules().spelling.0
            );
            return Err(Refusal::new(ReplyCode::RESOURCE_LOCKED, text));
        }
        let mut got = None;
        self.change(queue.id, now, |queue| {
            queue.used = now;
            got = queue.take(origin, get, delivery_tag, now);
        });
        if let Some(got) = got.as_mut().filter(|_| !self.version.rules().counts_in_get) {
            got.ready = 0;
        }
        Ok(got)
    }

    /// Settles messages that were delivered.
    pub(crate) fn settle(&mut self, how: Settlement, mut deliveries: Vec<Held>, now: Instant) {
        deliveries.sort_by_key(|held| held.queue);
        for same in deliveries.chunk_by_mut(|one, other| one.queue == other.queue) {
            self.change_one(same[0].queue, now, |queue| queue.settle(how, same, now));
        }
        self.send_dead_letters(now);
    }

    /// Handles what became of a message that its queue counts as delivered. If it was not sent, it returns to its place as
    /// if it had not left the queue.
    pub(crate) fn sent(&mut self, delivered: Delivered<Held>, now: Instant) {
        match delivered {
            Delivered::Unsettled => {}
            Delivered::Settled(held) => self.settle(Settlement::Acked, vec![held], now),
            Delivered::NoRoom(held) | Delivered::Gone(held) => {
                self.change(held.queue, now, |queue| queue.put_back(&held));
            }
        }
    }
}

fn check_consumer<S: Subscriber>(
    subject: Subject<'_>,
    queue: &Queue<S>,
    consume: &basic::Consume<'_>,
    prefetch: Prefetch,
) -> Result<(), Refusal> {
    let rules = queue.settings.rules;
    let offset = consume.arguments.get("x-stream-offset");
    let interval: Option<Duration> = offset.as_ref().and_then(Value::as_str).and_then(age);
    if rules.offsets == Offsets::FromOne && interval.is_some() {
        let text: &str =
            "x-stream-offset must be an integer, a timestamp, 'first', 'next' or 'last'";
        return Err(Refusal::precondition(text));
    }
    let offset = offset.filter(|offset| queue.is_stream() && !is_offset(offset));
    let text = offset.as_ref().and_then(Value::as_str);
    let is_word = text.is_some_and(|text| !text.starts_with(|it: char| it.is_ascii_digit()));
    // An empty text stands for a channel of RabbitMQ that crashes.
    let crash = || Err(Refusal::new(ReplyCode::INTERNAL_ERROR, ""));
    if is_word && !subject.version.rules().checks_offset {
        return crash();
    }
    subject.check_arguments(rules, &consume.arguments, |rules| rules.consumer_arguments)?;
    if queue.is_stream() && prefetch.consumer == 0 {
        let text = format!("consumer prefetch count is not set for stream {subject}");
        return Err(Refusal::precondition(text));
    }
    if queue.is_stream() && consume.no_ack {
        let text = format!("automatic acknowledgement not supported by stream {subject}");
        return Err(Refusal::not_implemented(text));
    }
    if rules.is_replicated && prefetch.channel != 0 {
        return Err(Refusal::not_implemented(format!(
            "{subject} does not support global qos"
        )));
    }
    let filter = consume.arguments.get("x-stream-filter");
    if offset.is_some() || matches!(filter, Some(Value::Array(values)) if values.is_empty()) {
        return crash();
    }
    let is_in_use = match consume.exclusive && !rules.is_replicated {
        true => !queue.consumers.is_empty() || queue.settings.single_active,
        false => queue.consumers.has_exclusive(),
    };
    if is_in_use {
        return Err(Refusal::new(
            ReplyCode::ACCESS_REFUSED,
            format!("{subject} in exclusive use"),
        ));
    }
    Ok(())
}
