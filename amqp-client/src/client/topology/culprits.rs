//! The items of failed calls that have cost a connection. If the application repeats such a call, it goes to the spare
//! connection at once.

use std::collections::VecDeque;

use super::description::Item;
use super::key::Key;
use crate::client::broker_errors::refuses_transient_queues;
use crate::error::Closed;

/// The number of items that are remembered.
const MEMORY: usize = 64;

#[derive(Default)]
pub(super) struct Culprits {
    keys: VecDeque<Key>,
    all_transient_queues: bool,
}

impl Culprits {
    pub(super) fn contains(&self, key: &Key, item: &Item) -> bool {
        self.all_transient_queues && item.is_transient_and_shared() || self.keys.contains(key)
    }

    pub(super) fn add(&mut self, key: &Key, closed: &Closed) {
        if refuses_transient_queues(closed) {
            self.all_transient_queues = true;
        } else if !self.keys.contains(key) {
            self.keys.truncate(MEMORY - 1);
            self.keys.push_front(key.clone());
        }
    }

    /// The broker has accepted the item.
    pub(super) fn remove(&mut self, key: &Key, item: &Item) {
        self.all_transient_queues &= !item.is_transient_and_shared();
        self.keys.retain(|it| it != key);
    }
}
