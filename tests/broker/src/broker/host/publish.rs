use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use amqp_codec::server::Message;
use amqp_codec::{ReplyCode, ShortStr, Table};

use super::super::access::Right;
use super::super::refusal::Refusal;
use super::bindings::Destination;
use super::letter::Posted;
use super::queue::Sender;
use super::{Client, Letter, Name, Origin, QueueId, Subscriber, VirtualHost, replies};

/// A checked message and the queues that it goes to.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub(crate) letter: Arc<Letter>,
    /// Without duplicates.
    pub(crate) queues: Vec<QueueId>,
    /// The routing keys of requesters that it reaches by direct reply-to.
    replies: Vec<Name>,
}

impl Route {
    pub(super) fn new(mut letter: Letter, queues: Vec<QueueId>) -> Self {
        letter.count_places(queues.len());
        let letter = Arc::new(letter);
        Self {
            letter,
            queues,
            replies: Vec::new(),
        }
    }
}

impl<S: Subscriber> VirtualHost<S> {
    /// Checks a published message and finds its queues. Changes nothing: the caller then calls [`put`](Self::put).
    pub(crate) fn route(
        &self,
        client: &Client,
        origin: Origin,
        message: Message,
    ) -> Result<Route, Refusal> {
        let exchange = message.exchange();
        client.check(Right::Write, "exchange", &exchange, &self.name)?;
        match self.exchanges.get(exchange.as_bytes()) {
            None => return Err(Refusal::missing("exchange", exchange, &self.name)),
            Some(found) if found.internal => {
                let text = format!(
                    "cannot publish to internal exchange '{exchange}' in vhost '{}'",
                    self.name
                );
                return Err(Refusal::new(ReplyCode::ACCESS_REFUSED, text));
            }
            Some(_) => {}
        }
        let wants_reply = |name: &ShortStr<'_>| {
            self.version.rules().replies_directly && replies::is_pseudo_queue(name)
        };
        let message = match message.properties() {
            mut properties if properties.reply_to.as_ref().is_some_and(wants_reply) => {
                properties.reply_to = Some(self.replies.key_for(origin)?);
                let (exchange, key) = (message.exchange(), message.routing_key());
                Message::new(&exchange, &key, &properties, message.to_body())
            }
            _ => message.clone(),
        };
        let copies_max = self.version.rules().copies_max;
        let Posted { letter, copies } =
            Posted::new(message, Some(client.access.user()), copies_max, &self.gauge)?;
        Ok(self.routed(letter, &copies))
    }

    /// Makes a message of a test for one queue.
    pub(crate) fn address(&self, id: QueueId, message: Message) -> Result<Route, Refusal> {
        let copies_max = self.version.rules().copies_max;
        let Posted { letter, .. } = Posted::new(message, None, copies_max, &self.gauge)?;
        Ok(Route::new(letter, vec![id]))
    }

    fn routed(&self, mut letter: Letter, copies: &[Name]) -> Route {
        let message = &letter.message;
        let (exchange, key) = (message.exchange(), message.routing_key());
        let mut queues = Vec::new();
        if exchange.is_empty() && copies.is_empty() {
            queues.extend(self.queue_id(key.as_bytes()));
        } else {
            let keys = std::iter::once(&key).chain(copies);
            self.find_queues(&exchange, keys, &message.headers(), &mut queues);
        }
        let keys = std::iter::once(&key)
            .chain(copies)
            .filter(|_| exchange.is_empty());
        let keys = keys.filter(|key| replies::is_reply_key(key, self.version.rules().reply_prefix));
        let replies: BTreeSet<Name> = keys.map(|key| key.clone().into_owned()).collect();
        let replies_max = self.version.rules().reply_addresses_max;
        let replies = replies.into_iter().take(replies_max).collect();
        if self.version.rules().rewrites_expiration {
            letter.rewrite_expiration();
        }
        if self.version.rules().stores_headers_as_text {
            letter.turn_headers_into_text();
        }
        Route {
            replies,
            ..Route::new(letter, queues)
        }
    }

    /// Follows the bindings of an exchange, including those to other exchanges.
    pub(super) fn find_queues<'k>(
        &self,
        exchange: &ShortStr<'_>,
        keys: impl Iterator<Item = &'k ShortStr<'k>> + Clone,
        headers: &Table<'_>,
        queues: &mut Vec<QueueId>,
    ) {
        let mut exchanges = vec![exchange.clone().into_owned()];
        let mut next = 0;
        while let Some(name) = exchanges.get(next).cloned() {
            next += 1;
            let mut found = 0_usize;
            if name.is_empty() {
                let named = keys.clone().filter_map(|key| self.queue_id(key.as_bytes()));
                queues.extend(named.inspect(|_| found += 1));
            } else if let Some(exchange) = self.exchanges.get(&name) {
                let is_up = |id| self.queues.get(&id).is_some_and(|it| it.is_available);
                let keys = keys.clone().map(|key| key.as_bytes());
                exchange.route(keys, headers, is_up, |destination| {
                    found += 1;
                    match destination {
                        Destination::Queue(id) => queues.push(*id),
                        Destination::Exchange(name) if exchanges.contains(name) => {}
                        Destination::Exchange(name) => exchanges.push(name.clone()),
                    }
                });
            }
            let alternate = (found == 0).then(|| self.alternate(&name)).flatten();
            exchanges.extend(alternate.filter(|it| !exchanges.contains(it)));
        }
        queues.sort_unstable();
        queues.dedup();
    }

    /// The exchange for messages that no binding of this one matches.
    fn alternate(&self, name: &Name) -> Option<Name> {
        let exchange = self.exchanges.get(name)?;
        let alternate = exchange.alternate.as_ref();
        alternate.or(exchange.policy_alternate.as_ref()).cloned()
    }

    /// Whether a mandatory message with this route is returned.
    pub(crate) fn is_unroutable(&self, route: &Route) -> bool {
        route.queues.is_empty()
            && (route.replies.is_empty() || !self.version.rules().routes_replies)
    }

    /// Whether the route contains the queue with this name.
    pub(crate) fn reaches(&self, route: &Route, queue: &[u8]) -> bool {
        let queue = self.queue_id(queue);
        queue.is_some_and(|id| route.queues.contains(&id))
    }

    /// Puts a message into its queues. Returns how many of them refused it.
    pub(crate) fn put(&mut self, route: &Route, sender: Sender, now: Instant) -> usize {
        for key in &route.replies {
            self.replies.deliver(key, &route.letter);
        }
        let mut refusals: usize = 0;
        for id in &route.queues {
            refusals += usize::from(!self.offer(*id, &route.letter, sender, now));
        }
        self.send_dead_letters(now);
        refusals
    }

    /// Returns false if the queue refuses the message. Leaves dead letters in `with_dead_letters`.
    pub(super) fn offer(
        &mut self,
        id: QueueId,
        letter: &Arc<Letter>,
        sender: Sender,
        now: Instant,
    ) -> bool {
        let mut taken = true;
        self.change_one(id, now, |queue| taken = queue.offer(letter, sender, now));
        taken
    }
}
