//! The view of a consumer for a task that does not read its deliveries.

use std::task::Poll;

use super::overflow::WhenFull;
use super::{ConsumerEnd, State};
use crate::driver::later::Wakeup;
use crate::proto::{ConsumerId, Delivery};

/// The deliveries of a consumer that the program has not read.
#[derive(Debug, Default)]
pub(crate) struct Unread {
    pub(crate) count: usize,
    /// The highest delivery count among them, and among those that have gone back to the broker.
    pub(crate) highest_count: Option<u64>,
    /// How many there were when they last began to stall the connection.
    pub(crate) stalled_at: Option<usize>,
}

impl State {
    pub(in crate::driver) fn is_consumer_active(&self, consumer: ConsumerId) -> bool {
        let slot = self.consumers.get(&consumer);
        slot.is_some_and(|slot| slot.end.is_none())
    }

    pub(in crate::driver) fn stalls(&self, consumer: ConsumerId) -> bool {
        self.stalling.contains(&consumer)
    }

    pub(in crate::driver) fn poll_stalled(
        &mut self,
        consumer: ConsumerId,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<()> {
        if self.stalls(consumer) {
            return Poll::Ready(());
        }
        if let Some(slot) = self.consumers.get_mut(&consumer) {
            wakeup.store(&mut slot.watcher, &mut self.later);
        }
        Poll::Pending
    }

    /// Whether a call waits for its reply, or another consumer for deliveries.
    pub(in crate::driver) fn has_others_waiting(&self, consumer: ConsumerId) -> bool {
        let mut consumers = self.consumers.iter();
        !self.requests.is_empty()
            || consumers.any(|(id, slot)| *id != consumer && slot.end.is_none())
    }

    pub(in crate::driver) fn requeue_overflow(&mut self, consumer: ConsumerId) {
        self.stall_no_more(consumer, WhenFull::RequeueTheRest);
    }

    /// Records that nobody reads the consumer any more. Returns `false` if that was known.
    pub(in crate::driver) fn stop_reading(&mut self, consumer: ConsumerId) -> bool {
        let slot = self.consumers.get(&consumer);
        let is_news: bool = slot.is_some_and(|slot| slot.when_full != WhenFull::Empty);
        self.stall_no_more(consumer, WhenFull::Empty);
        is_news
    }

    /// Puts a delivery back into the buffer. Returns `false` if the consumer has ended.
    pub(in crate::driver) fn deliver_again(
        &mut self,
        consumer: ConsumerId,
        copy: Delivery,
    ) -> bool {
        let slot = self.consumers.get_mut(&consumer);
        let Some(slot) = slot.filter(|slot| slot.end.is_none()) else {
            return false;
        };
        // The delivery may be that of an earlier consumer, and so come on top of the prefetch limit.
        slot.handed_back += 1;
        self.delivered(consumer, [copy]);
        true
    }

    pub(in crate::driver) fn poll_unread(
        &mut self,
        consumer: ConsumerId,
        count: usize,
        wakeup: &mut Wakeup<'_>,
    ) -> Poll<Result<(), ConsumerEnd>> {
        let Some(slot) = self.consumers.get_mut(&consumer) else {
            return Poll::Ready(Err(ConsumerEnd::Cancelled));
        };
        slot.watched_len = count.saturating_sub(slot.taken.lock().len());
        if slot.queue.len() >= slot.watched_len {
            return Poll::Ready(Ok(()));
        }
        if let Some(end) = &slot.end {
            return Poll::Ready(Err(end.clone()));
        }
        wakeup.store(&mut slot.watcher, &mut self.later);
        Poll::Pending
    }

    pub(in crate::driver) fn unread(&self, consumer: ConsumerId) -> Unread {
        let Some(slot) = self.consumers.get(&consumer) else {
            return Unread::default();
        };
        let taken = slot.taken.lock();
        let counts = taken
            .iter()
            .chain(&slot.queue)
            .map(Delivery::delivery_count);
        Unread {
            count: taken.len() + slot.queue.len() + slot.discarded,
            stalled_at: slot.stalled_at,
            highest_count: counts.max().max(slot.highest_count),
        }
    }

    pub(in crate::driver) fn peek<R>(
        &self,
        consumer: ConsumerId,
        read: fn(&Delivery) -> R,
    ) -> Option<R> {
        let slot = self.consumers.get(&consumer)?;
        slot.taken.lock().front().or(slot.queue.front()).map(read)
    }
}
