use std::sync::Arc;
use std::time::Instant;

use amqp_codec::{ReplyCode, ShortStr, Table};

use super::super::access::Right;
use super::super::refusal::Refusal;
use super::exchange::Destination;
use super::letter::{Posted, Reason};
use super::queue::Dead;
use super::settings::Overflow;
use super::{Client, Letter, Name, Origin, QueueId, Subscriber, VirtualHost, replies};
use crate::protocol::Message;

/// A checked message and the queues that it goes to.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub(crate) letter: Arc<Letter>,
    /// Without duplicates.
    pub(crate) queues: Vec<QueueId>,
}

impl Route {
    fn new(mut letter: Letter, queues: Vec<QueueId>) -> Self {
        letter.count_places(queues.len());
        let letter = Arc::new(letter);
        Self { letter, queues }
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
        client
            .access
            .check(Right::Write, "exchange", &exchange, &self.name)?;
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
        let wants_reply = |name: &ShortStr<'_>| replies::is_pseudo_queue(name);
        let message = match message.properties() {
            mut properties if properties.reply_to.as_ref().is_some_and(wants_reply) => {
                properties.reply_to = Some(self.replies.key_for(origin)?);
                let (exchange, key) = (message.exchange(), message.routing_key());
                Message::new(&exchange, &key, &properties, message.to_body())
            }
            _ => message.clone(),
        };
        let Posted { letter, copies } =
            Posted::new(message, Some(client.access.user()), &self.gauge)?;
        Ok(self.routed(letter, &copies))
    }

    /// Makes a message of a test for one queue.
    pub(crate) fn address(&self, id: QueueId, message: Message) -> Result<Route, Refusal> {
        let Posted { letter, .. } = Posted::new(message, None, &self.gauge)?;
        Ok(Route::new(letter, vec![id]))
    }

    fn routed(&self, letter: Letter, copies: &[Name]) -> Route {
        let message = &letter.message;
        let (exchange, key) = (message.exchange(), message.routing_key());
        let mut queues = Vec::new();
        if exchange.is_empty() && copies.is_empty() {
            queues.extend(self.queue_id(key.as_bytes()));
        } else {
            let keys = std::iter::once(&key).chain(copies);
            self.find_queues(&exchange, keys, &message.headers(), &mut queues);
        }
        Route::new(letter, queues)
    }

    /// Follows the bindings of an exchange, including those to other exchanges.
    fn find_queues<'k>(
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
                for key in keys.clone() {
                    exchange.route(key.as_bytes(), headers, |destination| {
                        found += 1;
                        match destination {
                            Destination::Queue(id) => queues.push(*id),
                            Destination::Exchange(name) if exchanges.contains(name) => {}
                            Destination::Exchange(name) => exchanges.push(name.clone()),
                        }
                    });
                }
            }
            let alternate = self
                .exchanges
                .get(&name)
                .and_then(|it| it.alternate.clone());
            exchanges.extend(alternate.filter(|it| found == 0 && !exchanges.contains(it)));
        }
        queues.sort_unstable();
        queues.dedup();
    }

    /// Whether the route contains the queue with this name.
    pub(crate) fn reaches(&self, route: &Route, queue: &[u8]) -> bool {
        let queue = self.queue_id(queue);
        queue.is_some_and(|id| route.queues.contains(&id))
    }

    /// Puts a message into its queues. Returns whether all of them took it.
    pub(crate) fn put(&mut self, route: &Route, now: Instant) -> bool {
        let taken = self.put_one(route, now);
        self.send_dead_letters(now);
        taken
    }

    fn put_one(&mut self, route: &Route, now: Instant) -> bool {
        let Route { letter, queues } = route;
        if queues.is_empty() {
            self.replies.deliver(letter);
        }
        let mut taken = true;
        for id in queues {
            self.change_one(*id, now, |queue| {
                if !queue.refuses(letter.message.body().len()) {
                    return queue.push(Arc::clone(letter), now);
                }
                taken = false;
                if queue.settings.overflow == Overflow::RejectAndDeadLetter {
                    queue.dead_letter(Arc::clone(letter), Reason::MaxLength);
                }
            });
        }
        taken
    }

    /// Sends dead messages to the dead letter exchanges of their queues.
    pub(super) fn send_dead_letters(&mut self, now: Instant) {
        while let Some(id) = self.with_dead_letters.pop_front() {
            let Some(queue) = self.queues.get_mut(&id) else {
                continue;
            };
            let dead = std::mem::take(&mut queue.dead);
            let Some(settings) = queue.settings.dead_letters.clone() else {
                continue;
            };
            let (name, time) = (queue.name.clone(), self.unix_time(now));
            for Dead { letter, reason } in dead {
                let (letter, keys) = letter.die(&name, reason, &settings, time);
                let route = self.dead_letter_route(letter, &keys);
                if settings.at_least_once {
                    for target in route.queues {
                        let letter = Arc::clone(&route.letter);
                        self.change_one(target, now, |queue| queue.waiting.push_back(letter));
                    }
                } else if !route.queues.is_empty() {
                    self.put_one(&route, now);
                }
            }
        }
    }

    fn dead_letter_route(&self, letter: Letter, keys: &[Name]) -> Route {
        let mut queues = Vec::new();
        let (exchange, headers) = (letter.message.exchange(), letter.message.headers());
        self.find_queues(&exchange, keys.iter(), &headers, &mut queues);
        let goes_round = |name| letter.goes_round(name);
        queues.retain(|id| !self.queue_name(*id).is_some_and(goes_round));
        // Blocking publishers does not stop n queues that feed each other from making n! copies.
        if letter.deaths.len() > 1 && queues.len() > 1 && self.gauge.total() > self.multiply_max {
            queues.clear();
        }
        Route::new(letter, queues)
    }
}
