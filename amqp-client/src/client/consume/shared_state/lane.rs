//! Tells the [`Arrivals`](crate::client::consume::state::Arrivals) of a worker what one of its
//! consumers gets, and lets the task of the subscription wait for that.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use super::{SharedState, Source};
use crate::client::consume::state::reserve::Traffic;
use crate::client::consume::state::{Arrival, Event, LaneKey, Role};
use crate::driver::{Admission, Gate};
use crate::proto;

/// One consumer among the arrivals.
pub(in crate::client::consume) struct Lane {
    pub(super) key: LaneKey,
    shared: Arc<SharedState>,
}

impl Lane {
    /// The reader has taken this delivery from the consumer's buffer.
    pub(in crate::client::consume) fn taken(&self, message: &proto::Delivery) {
        let mut locked = self.shared.locked.lock();
        locked.arrivals.taken(self.key, message.tag().number());
    }

    /// Nobody reads from the consumer any more.
    pub(in crate::client::consume) fn close(&self) {
        self.shared.locked.lock().arrivals.close_lane(self.key);
    }
}

impl Gate for Lane {
    fn admit(&self, delivery: &proto::Delivery, wake: &mut dyn FnMut(Waker)) -> Admission {
        let arrival = Arrival {
            tag: delivery.tag().number(),
            size: delivery.size(),
            has_failed: delivery.delivery_count() > 0,
            has_priority: delivery.has_priority(),
        };

        let mut locked = self.shared.locked.lock();
        let before = locked.arrivals.traffic();
        // With a reserve, the reader waits only at the buffer of the first consumer.
        let may_be_awaited = !locked.reserve.is_empty() && locked.arrivals.next().is_none();
        let admission = locked.arrivals.arrive(self.key, arrival);
        let reader = locked.reader.take_if(|_| may_be_awaited);
        let is_news = before.messages == 0
            || before.forbids_reserve() != locked.arrivals.traffic().forbids_reserve();
        drop(locked);

        let task = is_news.then(|| self.shared.traffic_watcher.take());
        reader.into_iter().chain(task.flatten()).for_each(wake);
        admission
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.shared.locked.lock().arrivals.remove_lane(self.key);
    }
}

impl SharedState {
    pub(in crate::client::consume) fn add_lane(self: &Arc<Self>, role: Role) -> Arc<Lane> {
        Arc::new(Lane {
            key: self.locked.lock().arrivals.add_lane(role),
            shared: self.clone(),
        })
    }

    /// Waits for the first delivery of a window, or for traffic that forbids a reserve, whichever
    /// `holds` asks for. Only one future may wait at a time.
    pub(in crate::client::consume) async fn wait_for_traffic(&self, holds: fn(&Traffic) -> bool) {
        poll_fn(|cx| {
            self.traffic_watcher.register(cx.waker());
            let traffic = self.locked.lock().arrivals.traffic();
            match holds(&traffic) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
        .await;
    }

    pub(in crate::client::consume) fn take_traffic(&self) -> Traffic {
        self.locked.lock().arrivals.take_traffic()
    }

    /// The consumers of the reserve.
    pub(in crate::client::consume) fn reserve(&self) -> Vec<Arc<Source>> {
        self.locked.lock().reserve.clone()
    }

    pub(in crate::client::consume) fn add_to_reserve(&self, source: Arc<Source>) {
        self.change(|locked| {
            let _ = locked.state.handle(Event::ReserveGrown(source.key));
            locked.reserve.push(source);
        });
    }

    /// Hands out no more deliveries of the reserve.
    pub(in crate::client::consume) fn dismiss_reserve(&self) {
        self.change(|locked| {
            let _ = locked.state.handle(Event::ReserveDismissed);
            for lane in locked.reserve.iter().flat_map(|source| &source.lane) {
                locked.arrivals.close_lane(lane.key);
            }
        });
    }

    /// Gives up the consumers of the reserve, and returns them.
    pub(in crate::client::consume) fn take_reserve(&self) -> Vec<Arc<Source>> {
        self.dismiss_reserve();
        self.change(|locked| std::mem::take(&mut locked.reserve))
    }
}
