//! The one record of what may have cost a connection, be it a declaration, a consumer, a get or a message. Such a
//! *suspect* is tried on the spare connection, with growing delays, until the broker answers it.
//!
//! The broker's error usually names the method that has failed, and often its queue. Each
//! unanswered operation that matches these becomes a suspect.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use amqp_codec::{MethodId, ReplyCode, ShortStr};
use tokio::time::Instant;

use crate::api::Connection;
use crate::client::backoff::{Backoff, Losses};
use crate::client::broker_errors::may_have_caused;
use crate::error::{Closed, Error, ErrorKind};
use crate::mutex::Mutex;

/// At this size, the older half is forgotten. A suspect that was forgotten too early costs one more connection.
const BOUND: usize = 16_384;

/// Only an attempt can clear a suspect, so one that nobody has tried for this long is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// A call for a queue on a lost node gets no answer for a long time, and no method tells that.
/// After this time, the call counts as hanging.
pub(in crate::client) const HANGING: Duration = Duration::from_secs(2);

/// A method, and the local name of the queue that it reads.
pub(in crate::client) type Reading = (MethodId, ShortStr<'static>);

/// A method, and a hash of what it names. A collision only sends an innocent call to the spare connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::client) struct Suspect(MethodId, u64);

impl Suspect {
    pub(in crate::client) fn new(method: MethodId, names: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        names.hash(&mut hasher);
        Suspect(method, hasher.finish())
    }

    pub(in crate::client) fn reading((method, queue): &Reading) -> Self {
        Suspect::new(*method, queue)
    }

    pub(in crate::client) fn message(exchange: &ShortStr<'_>, routing_key: &ShortStr<'_>) -> Self {
        Suspect::new(MethodId::BASIC_PUBLISH, (exchange, routing_key))
    }

    fn is_message(&self) -> bool {
        self.0 == MethodId::BASIC_PUBLISH
    }
}

#[derive(Default)]
pub(in crate::client) struct Quarantine {
    entries: Mutex<HashMap<Suspect, Entry>>,
    /// Spares most publishes the lock.
    has_messages: AtomicBool,
    pub(in crate::client) losses: Losses,
}

struct Entry {
    tried_at: Instant,
    backoff: Backoff,
    /// `false` for a reading that only waits for its answer. One that was cancelled stays, because the broker may still
    /// close the connection for it.
    is_suspect: bool,
    /// For a reading, the name of its queue at the broker.
    queue: Option<ShortStr<'static>>,
}

impl Quarantine {
    pub(in crate::client) fn contains(&self, suspect: &Suspect) -> bool {
        (self.entries.lock().get(suspect)).is_some_and(|entry| entry.is_suspect)
    }

    #[inline]
    pub(in crate::client) fn has_messages(&self) -> bool {
        self.has_messages.load(Ordering::Relaxed)
    }

    pub(in crate::client) fn add(&self, suspect: &Suspect) {
        self.note(suspect, |entry| entry.is_suspect = true);
    }

    /// Adds a suspect, and returns the time to wait before its next attempt.
    pub(in crate::client) fn delay(&self, suspect: &Suspect) -> Duration {
        self.note(suspect, |entry| {
            entry.is_suspect = true;
            entry.backoff.next()
        })
    }

    /// The broker has answered, and has kept the connection.
    pub(in crate::client) fn release(&self, suspect: &Suspect) {
        let mut entries = self.entries.lock();
        if entries.remove(suspect).is_some() && suspect.is_message() {
            self.look_for_messages(&entries);
        }
    }

    /// Runs `call`, and notes whether the broker has answered it.
    pub(in crate::client) async fn watch<T>(
        &self,
        reading: Reading,
        name_at_broker: ShortStr<'static>,
        connection: &Connection,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let suspect = Suspect::reading(&reading);
        self.note(&suspect, |entry| entry.queue = Some(name_at_broker));
        let result = call.await;
        let closed = result.as_ref().err().and_then(Error::closed);
        let is_wrong_argument = closed.is_some_and(|it| it.code == ReplyCode::PRECONDITION_FAILED);
        match result.as_ref().err().map(Error::kind) {
            // The error is still to come. RabbitMQ needs a minute to give up on a quorum queue, and if another channel
            // hangs too, it resets the connection without a reason.
            Some(ErrorKind::Timeout) if connection.blocked().is_none() => self.add(&suspect),
            Some(ErrorKind::Timeout | ErrorKind::ConnectionClosed) => {}
            // The broker checks the arguments before it asks the queue, so that refusal clears no suspect.
            Some(_) if is_wrong_argument && self.contains(&suspect) => {}
            Some(_) | None => self.release(&suspect),
        }
        result
    }

    /// Looks among the unanswered readings for the reason why the main connection has ended.
    pub(in crate::client) fn find_suspects(&self, closed: &Closed) {
        self.entries.lock().retain(|Suspect(method, _), entry| {
            // Queues often fail together, and the broker names only the first. A hanging call is next.
            let queue = (entry.queue.as_ref()).filter(|_| entry.tried_at.elapsed() < HANGING);
            entry.is_suspect = entry.is_suspect || may_have_caused(closed, *method, queue);
            entry.is_suspect
        });
    }

    pub(in crate::client) fn forget_old(&self) {
        let mut entries = self.entries.lock();
        entries.retain(|_, entry| entry.tried_at.elapsed() < FORGET_AFTER);
        self.look_for_messages(&entries);
    }

    fn note<T>(&self, suspect: &Suspect, change: impl FnOnce(&mut Entry) -> T) -> T {
        let (mut entries, now) = (self.entries.lock(), Instant::now());
        if entries.len() >= BOUND {
            let mut times: Vec<Instant> = entries.values().map(|entry| entry.tried_at).collect();
            let middle = *times.select_nth_unstable(BOUND / 2).1;
            entries.retain(|_, entry| entry.tried_at > middle);
        }
        if suspect.is_message() {
            self.has_messages.store(true, Ordering::Relaxed);
        }
        let entry = entries.entry(*suspect).or_insert_with(|| Entry {
            tried_at: now,
            backoff: Backoff::slow(),
            is_suspect: false,
            queue: None,
        });
        entry.tried_at = now;
        change(entry)
    }

    fn look_for_messages(&self, entries: &HashMap<Suspect, Entry>) {
        let has_messages = entries.keys().any(Suspect::is_message);
        self.has_messages.store(has_messages, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_oldest_suspects_make_room_and_the_others_age() {
        let quarantine = Quarantine::default();
        let message = |number: usize| Suspect::new(MethodId::BASIC_PUBLISH, number);
        for number in 0..=BOUND {
            quarantine.add(&message(number));
            tokio::time::advance(Duration::from_micros(1)).await;
        }
        let kept = [0, BOUND * 3 / 4, BOUND].map(|number| quarantine.contains(&message(number)));
        assert_eq!(kept, [false, true, true]);
        tokio::time::advance(FORGET_AFTER / 2).await;
        quarantine.forget_old();
        assert!(quarantine.has_messages());
        tokio::time::advance(FORGET_AFTER / 2).await;
        quarantine.forget_old();
        assert!(!quarantine.has_messages());
    }
}
