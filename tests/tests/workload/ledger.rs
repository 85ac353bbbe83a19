//! The messages of a seed, and what the program knows of each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{LazyLock, Mutex, MutexGuard};

use amqp_client::proto::Delivery;
use amqp_client::{BareOutcome, Error, Message, Outcome};
use bytes::Bytes;

use crate::queues::{Kind, Queue, Usage};
use crate::verdict::ensure;

pub(crate) const LARGEST_BODY: usize = 4 << 20;

/// The index of a message in the ledger, which is also its message id.
pub(crate) type Id = usize;

#[derive(Default)]
pub(crate) struct Ledger(Mutex<State>);

#[derive(Default)]
struct State {
    messages: Vec<Entry>,
    /// In each of these queues, the messages below this id may be lost.
    excused: BTreeMap<Queue, Id>,
    leaving: BTreeSet<Id>,
    read_without_acks: BTreeSet<String>,
    delivered: usize,
}

struct Entry {
    queue: Queue,
    size: usize,
    is_confirmed: bool,
    is_removed: bool,
}

impl Ledger {
    pub(crate) fn message(&self, queue: &Queue, size: usize) -> (Id, Message) {
        let messages = &mut self.state().messages;
        let id = messages.len();
        messages.push(Entry {
            queue: queue.clone(),
            size,
            is_confirmed: false,
            is_removed: false,
        });
        (id, Message::new(body(id, size)).message_id(id.to_string()))
    }

    pub(crate) fn outcome(&self, id: Id, outcome: Outcome) -> Result<(), Error> {
        match &outcome {
            Outcome::Acked => self.confirm(id),
            Outcome::Nacked(_) => {}
            Outcome::Returned(_) => self.check_unroutable(id)?,
            Outcome::Unknown { .. } => {
                return Err(match outcome.closed() {
                    Some(closed) => std::sync::Arc::new(closed.clone()).into(),
                    None => Error::other(outcome.to_string()),
                });
            }
        }
        Ok(())
    }

    pub(crate) fn bare_outcome(&self, id: Id, outcome: BareOutcome) -> Result<(), Error> {
        match outcome {
            BareOutcome::Acked => self.confirm(id),
            BareOutcome::Nacked => {}
            BareOutcome::Returned(..) => self.check_unroutable(id)?,
            BareOutcome::Unknown(_) => {
                let error = outcome.into_result().unwrap_err();
                return Err(match error.closed() {
                    Some(closed) => std::sync::Arc::new(closed.clone()).into(),
                    None => Error::other(format!("{error:#}")),
                });
            }
        }
        Ok(())
    }

    /// Checks that a message from the stream of returns is intact.
    pub(crate) fn returned(&self, message: &Message) -> Result<(), Error> {
        let id = message.properties().message_id.unwrap_or_default();
        let id: Id = id.to_string_lossy().parse().map_err(Error::other)?;
        let size = self.state().messages[id].size;
        ensure(*message.body() == body(id, size), || {
            format!("message {id} was returned with another body")
        })
    }

    fn check_unroutable(&self, id: Id) -> Result<(), Error> {
        let state = self.state();
        ensure(state.is_excused(id), || {
            let queue = &state.messages[id].queue.name;
            format!("{queue} exists, but message {id} was returned")
        })
    }

    /// The broker has acked or committed the message.
    pub(crate) fn confirm(&self, id: Id) {
        self.state().messages[id].is_confirmed = true;
    }

    /// Checks that the delivery is intact, and comes from this queue.
    pub(crate) fn deliver(&self, queue: &Queue, delivery: &Delivery) -> Result<Id, Error> {
        let id = delivery.message_id().unwrap_or_default();
        let id: Id = id.to_string_lossy().parse().map_err(Error::other)?;
        let mut state = self.state();
        state.delivered += 1;
        let entry = &state.messages[id];
        ensure(entry.queue == *queue, || {
            format!(
                "a reader of {} got a message of {}",
                queue.name, entry.queue.name
            )
        })?;
        ensure(delivery.body() == body(id, entry.size), || {
            format!("message {id} has another body")
        })?;
        Ok(id)
    }

    /// The program has acked or rejected the message. A stream keeps it all the same.
    pub(crate) fn remove(&self, id: Id) {
        let entry = &mut self.state().messages[id];
        entry.is_removed = entry.queue.kind != Kind::Stream;
    }

    /// The queue is about to be deleted, or read without acks.
    pub(crate) fn excuse(&self, queue: &Queue) {
        self.state().excused.insert(queue.clone(), Id::MAX);
    }

    /// The queue has just been purged, or deleted to be declared again.
    pub(crate) fn excuse_so_far(&self, queue: &Queue) {
        let mut state = self.state();
        let next = state.messages.len();
        let below = state.excused.entry(queue.clone()).or_default();
        *below = next.max(*below);
    }

    /// A commit or a retry can take the message from its queue before the program learns of it.
    pub(crate) fn may_be_leaving(&self, id: Id) {
        self.state().leaving.insert(id);
    }

    pub(crate) fn read_without_acks(&self, queue: String) {
        self.state().read_without_acks.insert(queue);
    }

    /// The actors were stopped in the middle of their calls. Excuses what those may have removed.
    pub(crate) fn interrupt(&self) {
        for (queue, _) in self.owed() {
            let lacks_acks = self.state().read_without_acks.contains(&queue.name);
            if lacks_acks || queue.usage == Usage::Disposable {
                self.excuse(&queue);
            }
        }
        let leaving = std::mem::take(&mut self.state().leaving);
        leaving.into_iter().for_each(|id| self.remove(id));
    }

    /// The messages that the queues must still have.
    pub(crate) fn owed(&self) -> BTreeMap<Queue, BTreeSet<Id>> {
        let state = self.state();
        let mut owed = BTreeMap::<_, BTreeSet<_>>::new();
        for (id, entry) in state.messages.iter().enumerate() {
            if state.is_owed(id) {
                owed.entry(entry.queue.clone()).or_default().insert(id);
            }
        }
        owed
    }

    /// The messages that this queue must still have.
    pub(crate) fn owed_by(&self, queue: &Queue) -> Vec<Id> {
        let state = self.state();
        let ids = 0..state.messages.len();
        ids.filter(|id| state.messages[*id].queue == *queue && state.is_owed(*id))
            .collect()
    }

    /// The id that the next message will get.
    pub(crate) fn next_id(&self) -> Id {
        self.state().messages.len()
    }

    pub(crate) fn queue_of(&self, id: Id) -> Queue {
        self.state().messages[id].queue.clone()
    }

    pub(crate) fn confirmed(&self) -> usize {
        let messages = &self.state().messages;
        messages.iter().filter(|entry| entry.is_confirmed).count()
    }

    pub(crate) fn delivered(&self) -> usize {
        self.state().delivered
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl State {
    fn is_owed(&self, id: Id) -> bool {
        let entry = &self.messages[id];
        entry.is_confirmed && !entry.is_removed && !self.is_excused(id)
    }

    fn is_excused(&self, id: Id) -> bool {
        let queue = &self.messages[id].queue;
        queue.is_unreliable() || self.excused.get(queue).is_some_and(|below| id < *below)
    }
}

/// Bodies are slices of one random buffer, so they are cheap to make and to compare.
pub(crate) fn body(id: Id, size: usize) -> Bytes {
    static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
        let mut noise = vec![0; 2 * LARGEST_BODY];
        fastrand::fill(&mut noise);
        noise.into()
    });
    NOISE.slice(id..id + size)
}
