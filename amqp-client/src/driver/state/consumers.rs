//! Buffers the deliveries of each consumer until the program reads them.
//!
//! A consumer's *budget* is the limit of its buffer in bytes. A consumer *stalls* the connection if it keeps the
//! connection's task from reading the socket, because its buffer exceeds the budget.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Poll, Waker};

use amqp_codec::ReplyCode;
use parking_lot::{Mutex, MutexGuard};

use super::State;
use crate::driver::later::Wakeup;
use crate::error::{CloseCause, Closed};
use crate::proto::{ChannelId, ConsumerId, Delivery};

/// The memory that a buffered delivery needs for its queue entry and for allocator overhead. If this memory were not
/// counted, small messages could occupy several times the budget.
const DELIVERY_OVERHEAD: usize = size_of::<Delivery>() + 16;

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
    pub(super) highest_count: u64,
    /// The memory that the deliveries in `queue` occupy, in bytes.
    pub(super) buffered: usize,
    /// The prefetch limit, or 0 if there is none. `queue` may hold this many deliveries even if they exceed `budget`.
    pub(super) prefetch: usize,
    /// The limit for `buffered`, in bytes. It applies only while `queue` holds more than `prefetch` deliveries.
    pub(super) budget: usize,
    /// Whether the budget was raised because the consumer is about to end.
    pub(super) budget_raised: bool,
    pub(super) overflow: Overflow,
    /// Whether the consumer is counted in [`State::stalled`].
    pub(super) stalls: bool,
    pub(super) waker: Option<Waker>,
    /// The task that waits for the end of the consumer, or for `queue` to reach `watched_len`.
    pub(super) watcher: Option<Waker>,
    pub(super) watched_len: usize,
    pub(super) end: Option<ConsumerEnd>,
}

/// What happens when a consumer's unread deliveries exceed its memory limit (its budget).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Overflow {
    /// Closes the channel of the consumer, with
    /// [`CloseCause::ConsumerOverflow`](crate::error::CloseCause::ConsumerOverflow). The connection and its other
    /// channels stay open.
    #[default]
    CloseChannel,
    /// Stops reading from the socket until the program takes the buffered deliveries. All channels have to wait. The
    /// client does not see heartbeats meanwhile, so the connection ends if the stall lasts two heartbeat intervals.
    StallConnection,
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
            overflow: bounds.overflow,
            ..ConsumerSlot::default()
        };
        self.consumers.insert(consumer, new);
        self.channels[slot].consumers.push(consumer);
    }

    /// Whether a consumer keeps the task from reading.
    pub(in crate::driver) fn is_stalled(&self) -> bool {
        self.stalled > 0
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
        if slot.buffered <= slot.budget || slot.queue.len() <= slot.prefetch {
            return;
        }
        match slot.overflow {
            Overflow::StallConnection if !slot.stalls => {
                slot.stalls = true;
                self.stalled += 1;
            }
            Overflow::StallConnection => {}
            Overflow::CloseChannel => {
                let cause = CloseCause::ConsumerOverflow {
                    budget: slot.budget,
                };
                if let Some(channel) = self.channels.get(slot.channel)
                    && let Ok(mut view) = self.conn.channel(channel.id)
                {
                    view.close_because(ReplyCode::RESOURCE_ERROR, cause);
                }
            }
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
            let find_tag = |delivery: &Delivery| tags.binary_search(&delivery.tag().number());
            for unread in [&mut slot.queue, &mut *slot.taken.lock()] {
                unread.retain(|delivery| find_tag(delivery).is_err());
            }
            slot.buffered = slot.queue.iter().map(buffered_size).sum();
            if slot.buffered <= slot.budget {
                self.unstall(consumer);
            }
        }
    }

    /// Records that the consumer no longer stalls the connection. The task reads from the socket again when no consumer
    /// stalls the connection.
    pub(super) fn unstall(&mut self, consumer: ConsumerId) {
        if let Some(slot) = self.consumers.get_mut(&consumer)
            && std::mem::take(&mut slot.stalls)
        {
            self.stalled -= 1;
            self.wake_to_read = true;
        }
    }

    /// Adds `Limits::undelivered_bytes` to the budget of a consumer that is about to end, because deliveries may still
    /// arrive before cancel-ok or close-ok. After this call an overflow always closes the channel, because a stalled
    /// connection would never read the cancel-ok or close-ok.
    pub(super) fn raise_consumer_budget(&mut self, consumer: ConsumerId) {
        let extra_bytes = self.conn.limits().undelivered_bytes;
        if let Some(slot) = self.consumers.get_mut(&consumer)
            && !std::mem::replace(&mut slot.budget_raised, true)
        {
            slot.budget = slot.budget.saturating_add(extra_bytes);
            slot.overflow = Overflow::CloseChannel;
        }
        self.unstall(consumer);
    }

    /// Raises the budgets of all consumers of a channel that is about to close.
    pub(in crate::driver) fn raise_consumer_budgets(&mut self, slot: usize) {
        for consumer in self.channels[slot].consumers.clone() {
            self.raise_consumer_budget(consumer);
        }
    }

    /// Raises the budgets of all consumers of a connection that is about to close.
    pub(in crate::driver) fn raise_all_consumer_budgets(&mut self) {
        let slots: Vec<_> = self.channels.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            self.raise_consumer_budgets(slot);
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

    /// Returns the next delivery, and moves all other buffered deliveries to the consumer's [`DeliveryBatch`] buffer,
    /// which must be empty. Fails if no delivery is buffered and the consumer has ended.
    pub(in crate::driver) fn poll_deliveries(
        &mut self,
        consumer: ConsumerId,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<Result<Delivery, ConsumerEnd>> {
        let Some(slot) = self.consumers.get_mut(&consumer) else {
            return Poll::Ready(Err(ConsumerEnd::Cancelled));
        };
        if let Some(next) = slot.queue.pop_front() {
            std::mem::swap(&mut slot.queue, &mut *slot.taken.lock());
            slot.buffered = 0;
            self.unstall(consumer);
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
