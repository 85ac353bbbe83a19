//! The subscriptions of a client, and what they pass on to the next one to the same queue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use amqp_codec::ShortStr;

use super::SharedState;
use crate::client::consume::got::Got;
use crate::mutex::Mutex;

/// The number of queues for which [`Registry::note_near_limit`] is remembered.
const MAX_NEAR_LIMIT: usize = 1024;

#[derive(Default)]
pub(in crate::client) struct Registry {
    /// Includes the dropped subscriptions whose consumers are still ending.
    all: Mutex<Vec<Weak<SharedState>>>,
    /// Those of `all` that are dropped. Mostly there is none, and a start need not search `all`.
    dropped: Mutex<Vec<Weak<SharedState>>>,
    /// The gets whose dropped deliveries are being saved.
    saving: Mutex<Vec<Weak<Got>>>,
    /// For each queue, the addresses of the subscriptions that are not dropped.
    subscribed: Mutex<BTreeMap<ShortStr<'static>, BTreeSet<usize>>>,
    /// The queues that have a subscription, and have had a consumer. Only after a consumer does the
    /// broker auto-delete a queue.
    used: Mutex<BTreeSet<ShortStr<'static>>>,
    near_limit: Mutex<VecDeque<ShortStr<'static>>>,
}

impl Registry {
    pub(in crate::client) fn add(&self, shared: &Arc<SharedState>) {
        let (queue, address) = (shared.queue().clone(), Arc::as_ptr(shared).addr());
        let (mut subscribed, mut states) = (self.subscribed.lock(), self.all.lock());
        subscribed.entry(queue).or_default().insert(address);
        // Only in place of growing, so that starting many subscriptions takes linear time.
        if states.len() == states.capacity() {
            states.retain(|shared| shared.strong_count() > 0);
        }
        states.push(Arc::downgrade(shared));
    }

    pub(in crate::client) fn all(&self) -> Vec<Arc<SharedState>> {
        self.all.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// The dropped subscriptions to a queue. Another thread may not have stopped them yet.
    pub(in crate::client) fn dropped(&self, queue: &ShortStr<'_>) -> Vec<Arc<SharedState>> {
        let mut states = alive(&self.dropped);
        states.retain(|shared| shared.queue() == queue);
        states
    }

    /// The gets from a queue whose dropped deliveries are being saved.
    pub(in crate::client::consume) fn saving(&self, queue: &ShortStr<'_>) -> Vec<Arc<Got>> {
        let mut gets = alive(&self.saving);
        gets.retain(|got| got.queue == *queue);
        gets
    }

    pub(in crate::client) fn note_consumer(&self, queue: &ShortStr<'static>) {
        self.used.lock().insert(queue.clone());
    }

    /// Lets the next reader of the queue wait for the copy.
    pub(in crate::client::consume) fn note_saving(&self, got: &Arc<Got>) {
        self.saving.lock().push(Arc::downgrade(got));
    }

    /// Returns whether that was the last subscription to a queue that has had a consumer.
    pub(in crate::client) fn note_drop(&self, shared: &Arc<SharedState>) -> bool {
        let (queue, mut subscribed) = (shared.queue(), self.subscribed.lock());
        let addresses = subscribed.entry(queue.clone()).or_default();
        if addresses.remove(&Arc::as_ptr(shared).addr()) {
            self.dropped.lock().push(Arc::downgrade(shared));
        }
        addresses.is_empty() && subscribed.remove(queue).is_some() && self.used.lock().remove(queue)
    }

    /// Tells the next subscription that messages of this queue are near their delivery limit.
    pub(in crate::client) fn note_near_limit(&self, queue: &ShortStr<'static>) {
        let mut queues = self.near_limit.lock();
        queues.push_front(queue.clone());
        queues.truncate(MAX_NEAR_LIMIT);
    }

    /// Returns `true` once for each call of [`note_near_limit`](Self::note_near_limit).
    pub(in crate::client) fn take_near_limit(&self, queue: &ShortStr<'static>) -> bool {
        let mut queues = self.near_limit.lock();
        let index: Option<usize> = queues.iter().position(|other| other == queue);
        index.and_then(|index| queues.remove(index)).is_some()
    }
}

/// Returns the entries of a list that still exist, and forgets the others.
fn alive<T>(list: &Mutex<Vec<Weak<T>>>) -> Vec<Arc<T>> {
    let mut list = list.lock();
    list.retain(|entry| entry.strong_count() > 0);
    list.iter().filter_map(Weak::upgrade).collect()
}
