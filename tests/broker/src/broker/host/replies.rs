use std::collections::VecDeque;
use std::sync::Arc;

use amqp_codec::server::Delivered;
use amqp_codec::{ShortStr, basic};

use super::super::refusal::Refusal;
use super::client::{Origin, Subscriber};
use super::held::Held;
use super::letter::Letter;
use super::name::{Name, unique_name};

/// The queue name of direct reply-to.
const PSEUDO_QUEUE: &str = "amq.rabbitmq.reply-to";

/// The consumers of direct reply-to, which get replies without a queue.
#[derive(Debug)]
pub(super) struct Replies<S>(Vec<Requester<S>>);

#[derive(Debug)]
struct Requester<S> {
    consumer: S,
    origin: Origin,
    /// The routing key of its replies.
    key: Name,
    /// Replies for which its connection has no room yet. They count as memory of messages.
    waiting: VecDeque<Arc<Letter>>,
}

impl<S: Subscriber> Requester<S> {
    fn deliver(&mut self) {
        let queue = ShortStr::from_static(PSEUDO_QUEUE);
        while let Some(letter) = self.waiting.front() {
            let held = Held::OF_NO_QUEUE;
            let delivered = self.consumer.deliver(&queue, &letter.message, false, held);
            if matches!(delivered, Delivered::NoRoom(_)) {
                return;
            }
            self.waiting.pop_front();
        }
    }
}

/// Whether this is the queue name of direct reply-to.
pub(super) fn is_pseudo_queue(name: &ShortStr<'_>) -> bool {
    *name == PSEUDO_QUEUE
}

/// Whether this is the routing key of a reply, whether or not its requester is still there.
pub(super) fn is_reply_key(key: &ShortStr<'_>, prefix: &str) -> bool {
    let unique = key.as_bytes().strip_prefix(prefix.as_bytes());
    unique.is_some_and(|it| it.len() == 32 && it.iter().all(u8::is_ascii_hexdigit))
}

impl<S: Subscriber> Replies<S> {
    pub(super) fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn add(
        &mut self,
        consume: &basic::Consume<'_>,
        origin: Origin,
        consumer: S,
        prefix: &str,
    ) -> Result<(), Refusal> {
        if !consume.no_ack {
            return Err(Refusal::precondition("reply consumer cannot acknowledge"));
        }
        if self.0.iter().any(|requester| requester.origin == origin) {
            return Err(Refusal::precondition("reply consumer already set"));
        }
        let key = unique_name(prefix);
        self.0.push(Requester {
            consumer,
            origin,
            key,
            waiting: VecDeque::new(),
        });
        Ok(())
    }

    pub(super) fn remove(&mut self, consumer: &S) {
        self.0.retain(|requester| requester.consumer != *consumer);
    }

    /// Removes the consumers of the channels that match.
    pub(super) fn abandon(&mut self, has_ended: impl Fn(Origin) -> bool) {
        self.0.retain(|requester| !has_ended(requester.origin));
    }

    /// The routing key for the replies to a message from this channel.
    pub(super) fn key_for(&self, origin: Origin) -> Result<Name, Refusal> {
        let requester = self.0.iter().find(|requester| requester.origin == origin);
        requester
            .map(|requester| requester.key.clone())
            .ok_or_else(|| Refusal::precondition("fast reply consumer does not exist"))
    }

    /// Whether a declaration of this name succeeds. RPC servers use it to check that a requester is still waiting.
    pub(super) fn is_known(&self, name: &ShortStr<'_>) -> bool {
        is_pseudo_queue(name) || self.0.iter().any(|requester| requester.key == *name)
    }

    /// Delivers a reply as soon as there is room. It is dropped if the requester has gone.
    pub(super) fn deliver(&mut self, key: &Name, letter: &Arc<Letter>) {
        if let Some(requester) = self.0.iter_mut().find(|requester| requester.key == *key) {
            requester.waiting.push_back(Arc::clone(letter));
            requester.deliver();
        }
    }

    /// Delivers the replies that wait for this consumer.
    pub(super) fn room(&mut self, consumer: &S) {
        if let Some(requester) = self.0.iter_mut().find(|it| it.consumer == *consumer) {
            requester.deliver();
        }
    }
}
