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

#[derive(Default)]
pub(super) struct Consumers {
    by_queue: BTreeMap<QueueId, VecDeque<Consumer>>,
    queue_of: BTreeMap<ConsumerId, QueueId>,
    /// The queues that have gained a message, or a consumer with room.
    woken: BTreeSet<QueueId>,
}

impl Consumers {
    pub(super) fn add(&mut self, queue: QueueId, consumer: Consumer) {
        self.queue_of.insert(consumer.id, queue);
        self.by_queue.entry(queue).or_default().push_back(consumer);
        self.wake(queue);
    }

    /// Returns the queue, if this was its last consumer.
    pub(super) fn remove(&mut self, id: ConsumerId) -> Option<QueueId> {
        let queue: QueueId = self.queue_of.remove(&id)?;
        let consumers: &mut VecDeque<Consumer> = self.by_queue.get_mut(&queue)?;
        consumers.retain(|consumer| consumer.id != id);
        if !consumers.is_empty() {
            return None;
        }
        self.by_queue.remove(&queue);
        Some(queue)
    }

    pub(super) fn remove_all(&mut self, queue: QueueId) -> VecDeque<Consumer> {
        let consumers: VecDeque<Consumer> = self.by_queue.remove(&queue).unwrap_or_default();
        for consumer in &consumers {
            self.queue_of.remove(&consumer.id);
        }
        consumers
    }

    pub(super) fn count(&self, queue: QueueId) -> usize {
        self.by_queue.get(&queue).map_or(0, VecDeque::len)
    }

    pub(super) fn first(&self, queue: QueueId) -> Option<&Consumer> {
        self.by_queue.get(&queue)?.front()
    }

    pub(super) fn wake(&mut self, queue: QueueId) {
        self.woken.insert(queue);
    }

    pub(super) fn wake_queue_of(&mut self, id: ConsumerId) {
        self.woken.extend(self.queue_of.get(&id));
    }

    pub(super) fn next_woken(&mut self) -> Option<QueueId> {
        self.woken.pop_first()
    }

    /// Asks the queue's consumers in turn for room. Each that has none sends `Event::Room` later.
    pub(super) fn reserve(
        &mut self,
        queue: QueueId,
        size: usize,
    ) -> Option<(Arc<Client>, Reservation)> {
        let consumers: &mut VecDeque<Consumer> = self.by_queue.get_mut(&queue)?;
        for _ in 0..consumers.len() {
            consumers.rotate_left(1);
            let Consumer { client, id, .. } = consumers.back()?;
            if let Some(room) = client.command(|connection| connection.try_reserve(*id, size)) {
                return Some((Arc::clone(client), room));
            }
        }
        None
    }
}
