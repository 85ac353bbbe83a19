//! Buffers the deliveries of one consumer until the program reads them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use crate::mutex::{Mutex, MutexGuard};
use crate::proto::Delivery;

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

    pub(crate) fn push_front(&self, delivery: Delivery) {
        self.lock().push_front(delivery);
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, VecDeque<Delivery>> {
        self.0.deliveries.lock()
    }

    /// Whether the server may have requeued the deliveries, with the end of the channel or before a cancel.
    pub(crate) fn revoked(&self) -> &AtomicBool {
        &self.0.revoked
    }

    pub(crate) fn revocation(&self) -> Revocation {
        Revocation(Arc::downgrade(&self.0))
    }
}

/// Reads [`DeliveryBatch::revoked`] without a lock, and keeps neither the consumer nor its deliveries.
#[derive(Clone)]
pub(crate) struct Revocation(Weak<Taken>);

impl Revocation {
    /// A consumer that is gone counts as revoked.
    pub(crate) fn has_happened(&self) -> bool {
        let taken = self.0.upgrade();
        taken.is_none_or(|taken| taken.revoked.load(Ordering::Relaxed))
    }

    pub(crate) fn is_of(&self, batch: &DeliveryBatch) -> bool {
        std::ptr::eq(self.0.as_ptr(), Arc::as_ptr(&batch.0))
    }
}

/// The deliveries of a consumer that the program has not read.
#[derive(Debug, Default)]
pub(crate) struct Unread {
    pub(crate) count: usize,
    /// The highest delivery count among them, and among those that have gone back to the broker.
    pub(crate) highest_count: Option<u64>,
    /// How many there were when they last began to stall the connection.
    pub(crate) stalled_at: Option<usize>,
}

/// Deliveries arrive in `queue`, and move to `taken` in batches. The limits apply to `queue` alone.
#[derive(Default)]
pub(super) struct Buffer {
    queue: VecDeque<Delivery>,
    taken: DeliveryBatch,
    /// The memory that the deliveries in `queue` occupy, in bytes.
    buffered: usize,
    /// The prefetch limit: 0 if there is none, and `None` without acks. `queue` may hold this many
    /// deliveries even if they exceed `budget`.
    prefetch: Option<u16>,
    /// At most this many deliveries in `queue` were put back by the client. They add to `prefetch`.
    handed_back: usize,
    /// The limit for `buffered`, in bytes.
    budget: usize,
    /// Whether the budget was raised because the consumer is about to end.
    budget_raised: bool,
    /// What the contents no longer show: the number of discarded deliveries, the highest delivery
    /// count of those that went back, and the last stall.
    past: Unread,
}

impl Buffer {
    pub(super) fn new(prefetch: Option<u16>, budget: usize, taken: DeliveryBatch) -> Self {
        Buffer {
            taken,
            prefetch,
            budget,
            ..Buffer::default()
        }
    }

    #[inline]
    pub(super) fn push(&mut self, delivery: Delivery) {
        self.buffered += buffered_size(&delivery);
        self.queue.push_back(delivery);
    }

    /// Returns the next delivery, and moves a batch of those behind it to `taken`.
    #[inline]
    pub(super) fn take_batch(&mut self) -> Option<Delivery> {
        let next: Delivery = self.queue.pop_front()?;
        let mut taken = self.taken.lock();
        if self.buffered <= BATCH_BYTES || self.queue.len() < self.prefetch() {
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

    /// Removes all deliveries, so that they can go back to the broker.
    pub(super) fn take_all(&mut self) -> VecDeque<Delivery> {
        let mut unread = std::mem::take(&mut *self.taken.lock());
        unread.append(&mut self.queue);
        self.buffered = 0;
        let counts = unread.iter().map(Delivery::delivery_count);
        self.past.highest_count = counts.max().max(self.past.highest_count);
        unread
    }

    /// Drops deliveries without acks that nobody will read.
    pub(super) fn discard_queued(&mut self) {
        self.past.count += self.queue.drain(..).len();
        self.buffered = 0;
    }

    /// Removes the deliveries that `is_wanted` picks, and returns them in their order.
    pub(super) fn take_if(
        &mut self,
        mut is_wanted: impl FnMut(&Delivery) -> bool,
    ) -> Vec<Delivery> {
        let mut wanted = Vec::new();
        for unread in [&mut *self.taken.lock(), &mut self.queue] {
            let (picked, rest): (VecDeque<_>, _) = unread.drain(..).partition(&mut is_wanted);
            wanted.extend(picked);
            *unread = rest;
        }
        self.buffered = self.queue.iter().map(buffered_size).sum();
        wanted
    }

    pub(super) fn revoke(&self) {
        self.taken.revoked().store(true, Ordering::Relaxed);
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn batched(&self) -> usize {
        self.taken.lock().len()
    }

    pub(super) fn peek<R>(&self, read: fn(&Delivery) -> R) -> Option<R> {
        self.taken.lock().front().or(self.queue.front()).map(read)
    }

    pub(super) fn unread(&self) -> Unread {
        let taken = self.taken.lock();
        let deliveries = taken.iter().chain(&self.queue);
        let counts = deliveries.map(Delivery::delivery_count);
        Unread {
            count: taken.len() + self.queue.len() + self.past.count,
            stalled_at: self.past.stalled_at,
            highest_count: counts.max().max(self.past.highest_count),
        }
    }

    pub(super) fn needs_acks(&self) -> bool {
        self.prefetch.is_some()
    }

    fn prefetch(&self) -> usize {
        self.prefetch.unwrap_or(0).into()
    }

    pub(super) fn budget(&self) -> usize {
        self.budget
    }

    #[inline]
    pub(super) fn is_within_limits(&self) -> bool {
        self.buffered <= self.budget || self.queue.len() <= self.prefetch() + self.handed_back
    }

    pub(super) fn may_grow_for_an_answer(&self) -> bool {
        !self.budget_raised && self.buffered / 2 <= self.budget
    }

    pub(super) fn allow_one_more(&mut self) {
        self.handed_back += 1;
    }

    /// Does nothing and returns `false` if the budget was raised before.
    pub(super) fn raise_budget(&mut self, extra_bytes: usize) -> bool {
        if std::mem::replace(&mut self.budget_raised, true) {
            return false;
        }
        self.budget = self.budget.saturating_add(extra_bytes);
        true
    }

    /// Returns whether this is the consumer's first stall.
    pub(super) fn record_stall(&mut self) -> bool {
        self.past.stalled_at.replace(self.queue.len()).is_none()
    }
}
