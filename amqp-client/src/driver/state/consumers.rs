//! Passes deliveries to the buffers of their consumers, and wakes the tasks that read them.

use std::sync::Arc;
use std::task::{Poll, Waker};

use super::State;
use super::buffer::{Buffer, DeliveryBatch};
use super::overflow::{Overflow, WhenFull};
use crate::driver::later::Wakeup;
use crate::error::Closed;
use crate::proto::{ChannelId, ConsumerId, Delivery};

/// The buffer of one consumer, the tasks that wait for it, and how it has ended.
pub(super) struct ConsumerSlot {
    pub(super) channel: usize,
    pub(super) buffer: Buffer,
    pub(super) when_full: WhenFull,
    pub(super) waker: Option<Waker>,
    /// The task that waits for the end of the consumer, or for the buffer's queue to reach `watched_len`.
    pub(super) watcher: Option<Waker>,
    pub(super) watched_len: usize,
    pub(super) end: Option<ConsumerEnd>,
    gate: Option<Arc<dyn Gate>>,
}

/// The limits of a consumer's delivery buffer.
pub(crate) struct Bounds {
    /// The prefetch limit, which the broker enforces. `None` for a consumer without acks.
    pub(crate) prefetch: Option<u16>,
    /// The budget in bytes; `None` means `Limits::undelivered_bytes`.
    pub(crate) budget: Option<usize>,
    pub(crate) overflow: Overflow,
    pub(crate) gate: Option<Arc<dyn Gate>>,
}

/// Sees each delivery of a consumer when it arrives, whether or not anybody reads.
pub(crate) trait Gate: Send + Sync {
    /// Runs under the connection's lock, and so leaves the wakers to its caller.
    fn admit(&self, delivery: &Delivery, wake: &mut dyn FnMut(Waker)) -> Admission;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Buffer,
    Requeue,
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
        let budget: usize = bounds.budget.unwrap_or(default_budget);
        let new = ConsumerSlot {
            channel: slot,
            buffer: Buffer::new(bounds.prefetch, budget, taken.clone()),
            when_full: bounds.overflow.into(),
            waker: None,
            watcher: None,
            watched_len: 0,
            end: None,
            gate: bounds.gate.clone(),
        };
        self.consumers.insert(consumer, new);
        self.channels[slot].consumers.insert(consumer);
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
            let wake = &mut |waker| self.later.wake([waker]);
            let gate = slot.gate.as_ref();
            if gate.is_none_or(|gate| gate.admit(&delivery, wake) == Admission::Buffer) {
                slot.buffer.push(delivery);
            } else if let Ok(mut view) = self.conn.channel(delivery.tag().channel()) {
                view.requeue_dropped(&delivery);
            }
        }
        self.later.wake(slot.waker.take());
        if slot.watcher.is_some() && slot.buffer.queued() >= slot.watched_len {
            self.later.wake(slot.watcher.take());
        }
        if !slot.buffer.is_within_limits() {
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
            if !slot.buffer.needs_acks() {
                continue;
            }
            slot.buffer
                .take_if(|delivery| tags.binary_search(&delivery.tag().number()).is_ok());
            if slot.buffer.is_within_limits() {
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
        if let Some(next) = slot.buffer.take_batch() {
            // Even above the budget, there may be room to read on for an answer.
            self.wake_to_read |= !self.stalling.is_empty();
            if slot.buffer.is_within_limits() {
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
