//! Sends dead messages to the dead letter exchanges of their queues.

use std::time::Instant;

use super::letter::{Dead, Letter};
use super::publish::Route;
use super::queue::Sender;
use super::settings::DeadLetters;
use super::{Name, QueueId, Subscriber, VirtualHost};

/// How many at-least-once dead letters of a queue are on their way at once, as in RabbitMQ.
const WINDOW: usize = 32;

impl<S: Subscriber> VirtualHost<S> {
    /// Sends new dead letters, and tries those again that wait for a route or for room.
    pub(crate) fn send_dead_letters(&mut self, now: Instant) {
        let mut waiting = Vec::new();
        while let Some(id) = self.with_dead_letters.pop_first() {
            if self.send_from(id, now) {
                // One that has left can have made room for others.
                self.with_dead_letters.extend(waiting.drain(..));
            } else if self
                .queues
                .get(&id)
                .is_some_and(|queue| !queue.dead.is_empty())
            {
                self.with_dead_letters.remove(&id);
                waiting.push(id);
            }
        }
        self.with_dead_letters.extend(waiting);
    }

    /// Returns whether a dead letter has left the queue.
    fn send_from(&mut self, id: QueueId, now: Instant) -> bool {
        let Some(queue) = self.queues.get_mut(&id).filter(|queue| queue.is_available) else {
            return false;
        };
        let Some(settings) = queue.settings.dead_letters.clone() else {
            return false;
        };
        let (name, count) = (queue.name.clone(), queue.dead.len());
        let count = if settings.at_least_once {
            count.min(WINDOW)
        } else {
            count
        };
        let mut dead: Vec<Dead> = queue.dead.drain(..count).collect();
        let mut sent_bytes = 0;
        dead.retain_mut(|dead| {
            let is_sent = self.send_one(dead, &name, &settings, now);
            sent_bytes += if is_sent { dead.weight } else { 0 };
            !is_sent
        });
        let has_sent = dead.len() < count;
        self.change_one(id, now, |queue| {
            queue.bytes_aside -= sent_bytes;
            dead.into_iter()
                .rev()
                .for_each(|dead| queue.dead.push_front(dead));
        });
        has_sent
    }

    /// Returns whether the queue is done with the dead letter.
    fn send_one(
        &mut self,
        dead: &mut Dead,
        queue: &Name,
        settings: &DeadLetters,
        now: Instant,
    ) -> bool {
        let (letter, keys) = dead.letter(queue, settings, self.clock.unix_time(now).as_secs());
        let Some(route) = self.dead_letter_route(letter, &keys) else {
            return true;
        };
        let sender = if settings.at_least_once {
            Sender::Patient
        } else {
            Sender::Deaf
        };
        let mut is_taken = !route.queues.is_empty();
        for target in route.queues {
            if dead.taken_by.contains(&target) {
                continue;
            }
            // An attempt that is repeated must not make dead letters of its own.
            let is_hopeless = settings.at_least_once
                && self
                    .queues
                    .get_mut(&target)
                    .is_some_and(|it| it.refuses(&route.letter, sender));
            match !is_hopeless && self.offer(target, &route.letter, sender, now) {
                true => dead.taken_by.push(target),
                false => is_taken = false,
            }
        }
        is_taken || !settings.at_least_once
    }

    /// `None` if the dead letter is dropped to save memory.
    fn dead_letter_route(&self, letter: Letter, keys: &[Name]) -> Option<Route> {
        let mut queues = Vec::new();
        let (exchange, headers) = (letter.message.exchange(), letter.message.headers());
        self.find_queues(&exchange, keys.iter(), &headers, &mut queues);
        let goes_round = |name| letter.goes_round(name);
        queues.retain(|id| !self.queue_name(*id).is_some_and(goes_round));
        // Blocking publishers does not stop n queues that feed each other from making n! copies.
        let multiplies = letter.deaths.len() > 1 && queues.len() > 1;
        (!multiplies || self.gauge.total() <= self.multiply_max).then(|| Route::new(letter, queues))
    }
}
