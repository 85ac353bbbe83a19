//! What a subscription shares with its owner and with the client.

use std::sync::{Arc, Weak};
use std::task::Waker;

use amqp_codec::ShortStr;
use parking_lot::Mutex;

use super::life::Phase;
use super::source::Source;
use crate::api::{Consume, Consumer};
use crate::client::session::watched::Watched;
use crate::error::{Closed, Error};

/// Why a subscription was interrupted.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Interruption {
    /// The connection ended.
    Connection(Arc<Closed>),
    /// The channel was closed, for example because an ack took too long.
    Channel(Arc<Closed>),
    /// The broker cancelled the consumer, for example because the queue was deleted or moved.
    Cancelled,
}

pub(in crate::client) struct Feed {
    pub(super) consume: Consume,
    slot: Mutex<Slot>,
    status: Watched<Status>,
}

/// What the subscription reads at each poll.
#[derive(Default)]
struct Slot {
    source: Option<Arc<Source>>,
    interrupted: Option<Interruption>,
    ended: bool,
    error: Option<Arc<Error>>,
    waker: Option<Waker>,
}

/// What other tasks can wait for.
#[derive(Clone, Copy, Default)]
pub(in crate::client) struct Status {
    /// The last session on which the subscription has tried to consume. `None` if recovery need not wait for it.
    pub(in crate::client) tried_session: Option<u64>,
    /// The prefetch limit that the application wants.
    pub(super) prefetch: u16,
    /// The consumer was cancelled to change its prefetch, and the next one is on its way or waits for its turn.
    pub(super) changing: bool,
    /// The first consumer has started.
    pub(super) started: bool,
    /// The queue has had a consumer since the subscription was made. Only then does the broker auto-delete it.
    pub(super) queue_was_used: bool,
    /// The subscription hands out no more deliveries.
    pub(super) stopped: bool,
    /// The application has dropped the subscription.
    pub(super) dropped: bool,
    /// The last consumer is cancelled, and its unread deliveries have gone back.
    pub(super) released: bool,
    /// The channel of the last consumer has closed.
    pub(super) finished: bool,
}

pub(super) enum Next {
    Source(Option<Arc<Source>>),
    Interrupted(Interruption),
    End,
}

impl Feed {
    pub(in crate::client) fn queue(&self) -> &ShortStr<'static> {
        &self.consume.method.queue
    }

    pub(super) fn status(&self) -> Status {
        *self.status.borrow()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Status)) {
        self.status.modify(change);
    }

    pub(in crate::client) async fn wait_for(&self, holds: impl Fn(&Status) -> bool) {
        self.status.wait_for(holds).await;
    }

    /// Returns what the subscription does next. `waker` is woken when that changes.
    pub(super) fn next(&self, waker: &Waker) -> Next {
        // Cloning and dropping a waker run the executor's code, so both happen outside of the lock.
        let mut spare: Option<Waker>;
        let mut slot = self.slot.lock();
        if !slot.waker.as_ref().is_some_and(|it| it.will_wake(waker)) {
            drop(slot);
            spare = Some(waker.clone());
            slot = self.slot.lock();
            std::mem::swap(&mut slot.waker, &mut spare);
        }
        match slot.interrupted.take() {
            _ if slot.ended => Next::End,
            Some(interruption) => Next::Interrupted(interruption),
            None => Next::Source(slot.source.clone()),
        }
    }

    /// Applies `change` to the slot, and wakes the subscription.
    fn change<T>(&self, change: impl FnOnce(&mut Slot) -> T) -> T {
        let (result, waker) = {
            let mut slot = self.slot.lock();
            (change(&mut slot), slot.waker.take())
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }

    /// Replaces the source, and returns the old one.
    pub(super) fn replace(&self, source: Option<Arc<Source>>) -> Option<Arc<Source>> {
        self.change(|slot| std::mem::replace(&mut slot.source, source))
    }

    pub(super) fn activate(&self, source: &Source) {
        source.advance(Phase::Active);
        self.change(|_| ());
    }

    pub(super) fn interrupt(&self, interruption: Interruption) {
        self.change(|slot| slot.interrupted.replace(interruption));
    }

    /// Hands out no more deliveries, and makes the owner end the consumer.
    pub(in crate::client) fn stop(&self) {
        let source = self.change(|slot| {
            slot.ended = true;
            slot.source.clone()
        });
        if let Some(source) = source {
            source.advance(Phase::Draining);
        }
        self.update(|status| (status.stopped, status.tried_session) = (true, None));
    }

    pub(super) fn error(&self) -> Option<Arc<Error>> {
        self.slot.lock().error.clone()
    }

    pub(super) fn replace_error(&self, error: Option<Arc<Error>>) -> Option<Arc<Error>> {
        std::mem::replace(&mut self.slot.lock().error, error)
    }

    /// Whether the application expects deliveries, but has no consumer that can get them.
    pub(in crate::client) fn lacks_consumer(&self) -> bool {
        let status = self.status();
        let is_wanted =
            status.started && !status.dropped && (!status.stopped || self.error().is_some());
        let source = self.slot.lock().source.clone();
        let is_waiting = source.is_some_and(|it| it.life(|life| life.phase()) == Phase::Waiting);
        is_wanted && !status.changing && (is_waiting || !self.has_consumer())
    }

    pub(in crate::client) fn has_consumer(&self) -> bool {
        let source = self.slot.lock().source.clone();
        let consumer = source.as_ref().and_then(|source| source.consumer.as_ref());
        consumer.is_some_and(Consumer::is_active)
    }

    /// Whether abandoned deliveries fill the prefetch limit, so that the broker sends no more.
    pub(in crate::client) fn is_stalled(&self) -> bool {
        let source = self.slot.lock().source.clone();
        source
            .is_some_and(|source| source.life(|life| life.room(source.consume.prefetch)) == Some(0))
    }
}

/// The subscriptions of a client, including the dropped ones whose consumers are still ending.
#[derive(Default)]
pub(in crate::client) struct Feeds(Mutex<Vec<Weak<Feed>>>);

impl Feeds {
    pub(super) fn add(&self, consume: Consume) -> Arc<Feed> {
        let status = Status {
            prefetch: consume.prefetch,
            ..Status::default()
        };
        let feed = Arc::new(Feed {
            consume,
            slot: Mutex::default(),
            status: Watched::new(status),
        });
        let mut feeds = self.0.lock();
        feeds.retain(|feed| feed.strong_count() > 0);
        feeds.push(Arc::downgrade(&feed));
        feed
    }

    pub(in crate::client) fn all(&self) -> Vec<Arc<Feed>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn of(&self, queue: &ShortStr<'_>) -> Vec<Arc<Feed>> {
        let mut feeds = self.all();
        feeds.retain(|feed| feed.queue() == queue);
        feeds
    }
}
