//! Who consumes from which queue, and whose turn it is. None of this outlives the process.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use amqp_codec::server::{ConsumerId, Reservation};

use crate::client::Client;
use crate::store::QueueId;

pub(super) struct Consumer {
    pub(super) client: Arc<Client>,
    pub(super) id: ConsumerId,
    pub(super) exclusive: bool,
}

/// Counts consumers in the order of their arrival.
type Position = u64;

/// The consumers of one queue. One of them can leave without a search through the others.
#[derive(Default)]
struct RoundRobin {
    consumers: BTreeMap<Position, Consumer>,
    /// The first consumer from here on has the next turn.
    next: Position,
}

#[derive(Default)]
pub(super) struct Consumers {
    by_queue: BTreeMap<QueueId, RoundRobin>,
    by_id: BTreeMap<ConsumerId, (QueueId, Position)>,
    last_position: Position,
    /// The queues that have gained a message, or a consumer with room.
    woken: BTreeSet<QueueId>,
    /// The same in the order of their events, so that queues take turns at room that they share.
    woken_in_order: VecDeque<QueueId>,
}

impl Consumers {
    pub(super) fn add(&mut self, queue: QueueId, consumer: Consumer) {
        self.last_position += 1;
        self.by_id.insert(consumer.id, (queue, self.last_position));
        let round: &mut RoundRobin = self.by_queue.entry(queue).or_default();
        round.consumers.insert(self.last_position, consumer);
        self.wake(queue);
    }

    /// Returns the queue, if this was its last consumer.
    pub(super) fn remove(&mut self, id: ConsumerId) -> Option<QueueId> {
        let (queue, position) = self.by_id.remove(&id)?;
        let round: &mut RoundRobin = self.by_queue.get_mut(&queue)?;
        round.consumers.remove(&position);
        if !round.consumers.is_empty() {
            return None;
        }
        self.by_queue.remove(&queue);
        Some(queue)
    }

    pub(super) fn remove_all(&mut self, queue: QueueId) -> Vec<Consumer> {
        let round: RoundRobin = self.by_queue.remove(&queue).unwrap_or_default();
        for consumer in round.consumers.values() {
            self.by_id.remove(&consumer.id);
        }
        round.consumers.into_values().collect()
    }

    pub(super) fn count(&self, queue: QueueId) -> usize {
        self.by_queue
            .get(&queue)
            .map_or(0, |round| round.consumers.len())
    }

    pub(super) fn first(&self, queue: QueueId) -> Option<&Consumer> {
        self.by_queue.get(&queue)?.consumers.values().next()
    }

    pub(super) fn wake(&mut self, queue: QueueId) {
        if self.woken.insert(queue) {
            self.woken_in_order.push_back(queue);
        }
    }

    pub(super) fn wake_queue_of(&mut self, id: ConsumerId) {
        if let Some(&(queue, _)) = self.by_id.get(&id) {
            self.wake(queue);
        }
    }

    pub(super) fn next_woken(&mut self) -> Option<QueueId> {
        let queue = self.woken_in_order.pop_front()?;
        self.woken.remove(&queue);
        Some(queue)
    }

    /// Asks the queue's consumers in turn for room. Each that has none sends `Event::Room` later.
    pub(super) fn reserve(
        &mut self,
        queue: QueueId,
        size: usize,
    ) -> Option<(Arc<Client>, Reservation)> {
        let RoundRobin { consumers, next } = self.by_queue.get_mut(&queue)?;
        let in_turn = consumers.range(*next..).chain(consumers.range(..*next));
        for (position, Consumer { client, id, .. }) in in_turn {
            if let Some(room) = client.command(|connection| connection.try_reserve(*id, size)) {
                *next = position + 1;
                return Some((Arc::clone(client), room));
            }
        }
        None
    }
}
