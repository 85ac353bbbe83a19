//! The subscriptions of a client, and what they pass on to the next one to the same queue.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use amqp_codec::ShortStr;
use parking_lot::Mutex;

use super::feed::{Acks, Feed};
use super::life::Cause;
use crate::api::Consume;

/// The number of queues for which [`Feeds::note_near_limit`] is remembered.
const MAX_NEAR_LIMIT: usize = 1024;

#[derive(Default)]
pub(in crate::client) struct Feeds {
    /// Includes the dropped subscriptions whose consumers are still ending.
    all: Mutex<Vec<Weak<Feed>>>,
    /// The queues that have a subscription, and have had a consumer. Only after a consumer does the
    /// broker auto-delete a queue.
    used: Mutex<BTreeSet<ShortStr<'static>>>,
    near_limit: Mutex<VecDeque<ShortStr<'static>>>,
}

impl Feeds {
    pub(super) fn add(&self, consume: Consume, acks: Acks) -> Arc<Feed> {
        let feed: Arc<Feed> = Feed::new(consume, acks);
        let mut feeds = self.all.lock();
        feeds.retain(|feed| feed.strong_count() > 0);
        feeds.push(Arc::downgrade(&feed));
        feed
    }

    pub(in crate::client) fn all(&self) -> Vec<Arc<Feed>> {
        self.all.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn of(&self, queue: &ShortStr<'_>) -> Vec<Arc<Feed>> {
        let mut feeds: Vec<Arc<Feed>> = self.all();
        feeds.retain(|feed| feed.queue() == queue);
        feeds
    }

    pub(super) fn note_consumer(&self, queue: &ShortStr<'static>) {
        self.used.lock().insert(queue.clone());
    }

    /// Returns whether that was the last subscription to a queue that has had a consumer.
    pub(super) fn note_drop(&self, queue: &ShortStr<'static>) -> bool {
        let is_dropped = |feed: &Arc<Feed>| feed.phase().cause() == Some(Cause::Dropped);
        self.of(queue).iter().all(is_dropped) && self.used.lock().remove(queue)
    }

    /// Tells the next subscription that messages of this queue are near their delivery limit.
    pub(super) fn note_near_limit(&self, queue: &ShortStr<'static>) {
        let mut queues = self.near_limit.lock();
        queues.push_front(queue.clone());
        queues.truncate(MAX_NEAR_LIMIT);
    }

    /// Returns `true` once for each call of [`note_near_limit`](Self::note_near_limit).
    pub(super) fn take_near_limit(&self, queue: &ShortStr<'static>) -> bool {
        let mut queues = self.near_limit.lock();
        let index: Option<usize> = queues.iter().position(|other| other == queue);
        index.and_then(|index| queues.remove(index)).is_some()
    }
}
