//! Buffers the deliveries of each consumer until the program reads them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};

use super::State;
use super::overflow::{Overflow, WhenFull};
use crate::driver::later::Wakeup;
use crate::error::Closed;
use crate::proto::{ChannelId, ConsumerId, Delivery};

/// The memory that a buffered delivery needs for its queue entry and for allocator overhead. If this memory were not
/// counted, small messages could occupy several times the budget.
const DELIVERY_OVERHEAD: usize = size_of::<Delivery>() + 16;

/// The size of a batch that is taken from a long buffer. Only a batch makes room, and a broker gives
/// up on a connection that is not read for long.
const BATCH_BYTES: usize = 256 << 10;

fn buffered_size(delivery: &Delivery) -> usize {
    delivery.size() + DELIVERY_OVERHEAD
}

/// A batch of deliveries taken from a consumer's buffer. The consumer yields them without locking the state.
#[derive(Default, Clone)]
pub(crate) struct DeliveryBatch(Arc<Taken>);

#[derive(Default)]
struct Taken {
    deliveries: Mutex<VecDeque<Delivery>>,
    revoked: AtomicBool,
}

impl DeliveryBatch {
    #[inline]
    pub(crate) fn pop(&self) -> Option<Delivery> {
        self.lock().pop_front()
    }

    #[inline]
    pub(super) fn lock(&self) -> MutexGuard<'_, VecDeque<Delivery>> {
        self.0.deliveries.lock()
    }

    /// Whether the server may have requeued the deliveries, with the end of the channel or before a cancel.
    pub(crate) fn revoked(&self) -> &AtomicBool {
        &self.0.revoked
    }
}

/// The buffer and the state of one consumer.
#[derive(Default)]
pub(super) struct ConsumerSlot {
    pub(super) channel: usize,
    pub(super) queue: VecDeque<Delivery>,
    pub(super) taken: DeliveryBatch,
    /// Whether deliveries need an ack.
    pub(super) acks: bool,
    /// The highest delivery count of the messages that went back unread.
    pub(super) highest_count: Option<u64>,
    /// The memory that the deliveries in `queue` occupy, in bytes.
    pub(super) buffered: usize,
    /// The prefetch limit, or 0 if there is none. `queue` may hold this many deliveries even if they exceed `budget`.
    pub(super) prefetch: usize,
    /// At most this many deliveries in `queue` were put back by the client. They add to `prefetch`.
    pub(super) handed_back: usize,
    /// The limit for `buffered`, in bytes. It applies only while `queue` holds more than `prefetch` deliveries.
    pub(super) budget: usize,
    /// Whether the budget was raised because the consumer is about to end.
    pub(super) budget_raised: bool,
    pub(super) when_full: WhenFull,
    /// The length of `queue` when the consumer last began to stall the connection.
    pub(super) stalled_at: Option<usize>,
    /// How many deliveries without acks were dropped because nobody would read them.
    pub(super) discarded: usize,
    pub(super) waker: Option<Waker>,
    /// The task that waits for the end of the consumer, or for `queue` to reach `watched_len`.
    pub(super) watcher: Option<Waker>,
    pub(super) watched_len: usize,
    pub(super) end: Option<ConsumerEnd>,
}

impl ConsumerSlot {
    fn is_within_limits(&self) -> bool {
        self.buffered <= self.budget || self.queue.len() <= self.prefetch + self.handed_back
    }

    /// Returns the next delivery, and moves a batch of those behind it to `taken`.
    fn take_batch(&mut self) -> Option<Delivery> {
        let next: Delivery = self.queue.pop_front()?;
        let mut taken = self.taken.lock();
        if self.buffered <= BATCH_BYTES || self.queue.len() < self.prefetch {
            std::mem::swap(&mut self.queue, &mut *taken);
            self.buffered = 0;
            self.handed_back = 0;
            return Some(next);
        }
        let mut bytes: usize = buffered_size(&next);
        while bytes < BATCH_BYTES
            && let Some(delivery) = self.queue.pop_front()
        {
            bytes += buffered_size(&delivery);
            taken.push_back(delivery);
        }
        self.buffered -= bytes;
        Some(next)
    }
}

/// The limits of a consumer's delivery buffer.
pub(crate) struct Bounds {
    /// The prefetch limit, which the broker enforces. `None` for a consumer without acks.
    pub(crate) prefetch: Option<u16>,
    /// The budget in bytes; `None` means `Limits::undelivered_bytes`.
    pub(crate) budget: Option<usize>,
    pub(crate) overflow: Overflow,
}

/// Why a consumer gets no more deliveries.
#[derive(Debug, Clone)]
pub(crate) enum ConsumerEnd {
    Cancelled,
    CancelledByServer,
    ChannelClosed(Arc<Closed>),
}

impl State {
    /// Registers a consumer before its consume-ok arrives, because the first delivery may arrive together with that
    /// reply.
    pub(in crate::driver) fn add_consumer(
        &mut self,
        slot: usize,
        consumer: ConsumerId,
        bounds: &Bounds,
        taken: &DeliveryBatch,
    ) {
        let default_budget = self.conn.limits().undelivered_bytes;
        let new = ConsumerSlot {
            channel: slot,
            taken: taken.clone(),
            acks: bounds.prefetch.is_some(),
            prefetch: bounds.prefetch.unwrap_or(0).into(),
            budget: bounds.budget.unwrap_or(default_budget),
            when_full: bounds.overflow.into(),
            ..ConsumerSlot::default()
        };
        self.consumers.insert(consumer, new);
        self.channels[slot].consumers.push(consumer);
    }

    pub(super) fn hand_out_delivered(&mut self) {
        if self.delivered.is_empty() {
            return;
        }
        let mut delivered = std::mem::take(&mut self.delivered);
        while let Some((consumer, _)) = delivered.front() {
            let consumer = *consumer;
            let batch = std::iter::from_fn(|| match delivered.front() {
                Some((other, _)) if *other == consumer => delivered.pop_front(),
                Some(_) | None => None,
            });
            self.delivered(consumer, batch.map(|(_, delivery)| delivery));
        }
        self.delivered = delivered;
    }

    /// Adds deliveries to the queue of their consumer.
    pub(super) fn delivered(
        &mut self,
        consumer: ConsumerId,
        deliveries: impl IntoIterator<Item = Delivery>,
    ) {
        let Some(slot) = self.consumers.get_mut(&consumer) else {
            // The consumer was dropped, and its cancel-ok has not arrived yet.
            for delivery in deliveries {
                if let Ok(mut view) = self.conn.channel(delivery.tag().channel()) {
                    view.requeue_dropped(&delivery);
                }
            }
            return;
        };
        for delivery in deliveries {
            slot.buffered += buffered_size(&delivery);
            slot.queue.push_back(delivery);
        }
        self.later.wake(slot.waker.take());
        if slot.watcher.is_some() && slot.queue.len() >= slot.watched_len {
            self.later.wake(slot.watcher.take());
        }
        if !slot.is_within_limits() {
            self.overflow(consumer);
        }
    }

    /// Drops each unread delivery whose tag is in `tags`, which must be sorted. The broker redelivers these messages.
    #[cold]
    pub(super) fn drop_unread(&mut self, channel: ChannelId, tags: &[u64]) {
        let Some(slot) = self.slot_of(channel) else {
            return;
        };
        for consumer in self.channels[slot].consumers.clone() {
            let Some(slot) = self.consumers.get_mut(&consumer) else {
                continue;
            };
            // Before RabbitMQ 4.3, a direct reply shares its tag with the next delivery.
            if !slot.acks {
                continue;
            }
            let find_tag = |delivery: &Delivery| tags.binary_search(&delivery.tag().number());
            for unread in [&mut slot.queue, &mut *slot.taken.lock()] {
                unread.retain(|delivery| find_tag(delivery).is_err());
            }
            slot.buffered = slot.queue.iter().map(buffered_size).sum();
            if slot.is_within_limits() {
                self.unstall(consumer);
            }
        }
    }

    /// Returns whether the client or the server has cancelled the consumer.
    pub(in crate::driver) fn is_cancelled(&self, consumer: ConsumerId) -> bool {
        use ConsumerEnd::{Cancelled, CancelledByServer};
        let slot = self.consumers.get(&consumer);
        slot.is_none_or(|slot| matches!(slot.end, Some(Cancelled | CancelledByServer)))
    }

    pub(super) fn end_consumer(&mut self, consumer: ConsumerId, end: ConsumerEnd) {
        self.unstall(consumer);
        if let Some(slot) = self.consumers.get_mut(&consumer) {
            slot.end.get_or_insert(end);
            self.later.wake(slot.watcher.take());
            self.later.wake(slot.waker.take());
        }
    }

    /// Returns the next delivery, and moves further deliveries to the consumer's [`DeliveryBatch`] buffer,
    /// which must be empty. Fails if no delivery is buffered and the consumer has ended.
    pub(in crate::driver) fn poll_deliveries(
        &mut self,
        consumer: ConsumerId,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<Result<Delivery, ConsumerEnd>> {
        let Some(slot) = self.consumers.get_mut(&consumer) else {
            return Poll::Ready(Err(ConsumerEnd::Cancelled));
        };
        if let Some(next) = slot.take_batch() {
            // Even above the budget, there may be room to read on for an answer.
            self.wake_to_read |= !self.stalling.is_empty();
            if slot.is_within_limits() {
                self.unstall(consumer);
            }
            return Poll::Ready(Ok(next));
        }
        if let Some(end) = &slot.end {
            return Poll::Ready(Err(end.clone()));
        }
        wakeup.store(&mut slot.waker, &mut self.later);
        Poll::Pending
    }

    /// Removes a consumer after its handle has told the program that the consumer has ended.
    pub(in crate::driver) fn forget_consumer(&mut self, consumer: ConsumerId) {
        if let Some(consumer) = self.consumers.remove(&consumer) {
            self.later.drop(consumer.waker);
            self.later.drop(consumer.watcher);
        }
    }
}
