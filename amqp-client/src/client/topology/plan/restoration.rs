//! The time from a new connection until the client is ready, and who waits for what during it.
//!
//! While the broker answers, everything waits, because bindings that others have made can lead to
//! any item. But in a cluster, the queues of a lost node stay silent or locked for many seconds.
//! After [`SLOW_ANSWER`], each message and each consumer therefore waits only for what it needs.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use tokio::time::Instant;

use super::{FIRST_CALL, Plan};
use crate::client::topology::description::Item;
use crate::client::topology::destinations::Destinations;
use crate::client::topology::key::Key;
use crate::client::topology::order::Id;
use crate::client::topology::routing::Envelope;
use crate::config::NEVER;

/// A healthy node answers a declaration within this time. A slower item no longer holds up the work
/// that does not need it.
pub(in crate::client) const SLOW_ANSWER: Duration = Duration::from_millis(500);

/// How long a queue that does not answer keeps the client from getting ready. A quorum queue
/// without a majority stays silent for half a minute.
pub(in crate::client) const SILENT_QUEUE: Duration = Duration::from_secs(5);

pub(super) struct Restoration {
    /// When the broker has last answered for an item.
    pub(super) answered_at: Instant,
    /// The queues whose subscriptions have not tried to consume on this connection.
    pub(super) unread: HashSet<Key>,
    /// The unfinished first attempts for [streams of others](Plan::is_stream_of_others). Each
    /// message asks for these, and must not search all steps.
    pub(super) streams_of_others: BTreeSet<Id>,
}

impl Plan {
    /// Whether an item has not finished its first attempt on this connection.
    pub(in crate::client::topology) fn is_restoring(&self) -> bool {
        self.steps.range(..FIRST_CALL).next().is_some()
    }

    /// Returns until when all work waits for the first attempts if no more answers come.
    pub(in crate::client::topology) fn all_wait_until(&self) -> Option<Instant> {
        let answered_at: Instant = self.link.restoration.as_ref()?.answered_at;
        Some(self.restoring_until()?.min(answered_at + SLOW_ANSWER))
    }

    /// Returns until when readiness waits for the first attempts if no more answers come.
    pub(in crate::client::topology) fn restoring_until(&self) -> Option<Instant> {
        let answered_at: Instant = self.link.restoration.as_ref()?.answered_at;
        let jobs = self.link.running.range(..FIRST_CALL);
        let mut running = jobs.filter_map(|(id, _)| self.steps.get(id));
        let patience: Duration = match running.all(|step| matches!(step.key, Key::Queue(_))) {
            true => SILENT_QUEUE,
            false => self.deadline,
        };
        self.is_restoring()
            .then(|| answered_at + patience.min(self.deadline / 4 * 3))
    }

    /// Returns until when a consumer or a get waits for its queue. It also waits for a dead-letter
    /// exchange that may have been gone, which would drop the messages that it rejects.
    pub(in crate::client::topology) fn unreadable_until(&mut self, queue: &Key) -> Option<Instant> {
        let until: Instant = self.restoring_until()?;
        let dead_letters: Option<Key> =
            self.record.item(queue).and_then(Item::dead_letter_exchange);
        let waits: bool = self.is_untried(queue)
            || dead_letters.is_some_and(|exchange| self.is_repairing(&exchange));
        waits.then_some(until)
    }

    pub(in crate::client::topology) fn note_consume_attempt(&mut self, queue: &Key) {
        if let Some(restoration) = &mut self.link.restoration {
            restoration.unread.remove(queue);
        }
    }

    /// Notes a new repair, if it is a first attempt that all messages for exchanges wait for.
    pub(super) fn note_first_attempt(&mut self, id: Id, key: &Key) {
        if id < FIRST_CALL
            && self.is_stream_of_others(key)
            && let Some(restoration) = &mut self.link.restoration
        {
            restoration.streams_of_others.insert(id);
        }
    }

    /// Notes that the client is ready, so that nothing waits for a first attempt any more.
    pub(in crate::client::topology) fn end_restoration(&mut self) {
        self.link.restoration = None;
    }

    /// Returns until when a message waits for the first attempts on its way, or for the consumer of
    /// its reply.
    pub(super) fn awaits_restoration(
        &self,
        message: &Envelope<'_>,
        destinations: &Destinations,
        now: Instant,
    ) -> Option<Instant> {
        if self.awaits_reply_queue(message) {
            return Some(now + NEVER);
        }
        let until: Instant = self.restoring_until()?;
        // Only the answer tells whether such a stream has started.
        let streams = &self.link.restoration.as_ref()?.streams_of_others;
        let waits: bool = destinations.items().any(|key| self.is_untried(key))
            || !message.exchange.is_empty() && !streams.is_empty();
        waits.then_some(until)
    }

    pub(super) fn awaits_reply_queue(&self, message: &Envelope<'_>) -> bool {
        match (&self.link.restoration, self.reply_queue(message)) {
            (Some(restoration), Some(queue)) => {
                self.is_untried(&queue) || restoration.unread.contains(&queue)
            }
            (None, _) | (_, None) => false,
        }
    }

    /// Returns the queue in `reply_to`, if this client declares or reads it.
    pub(super) fn reply_queue(&self, message: &Envelope<'_>) -> Option<Key> {
        let queue = Key::Queue(message.reply_to.clone()?.into_owned());
        let is_ours: bool = self.record.get(&queue).is_some() || self.readers.contains_key(&queue);
        is_ours.then_some(queue)
    }

    /// Whether the item has not finished its first attempt on this connection.
    pub(super) fn is_untried(&self, key: &Key) -> bool {
        let first_step = self.link.order.line(key).next();
        first_step.is_some_and(|id| id < FIRST_CALL)
    }
}
