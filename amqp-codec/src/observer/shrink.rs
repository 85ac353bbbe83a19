//! Gives back the room of entries that are gone, so that the number of entries bounds the memory.
//!
//! For the same reason, maps keep messages in boxes: a node has room for eleven values.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

pub(super) trait Shrink {
    /// Takes constant time on average, so it can follow each frame.
    fn shrink(&mut self);
}

impl<T> Shrink for VecDeque<T> {
    fn shrink(&mut self) {
        if self.capacity() > self.len().saturating_mul(4) {
            self.shrink_to_fit();
        }
    }
}

/// A tree frees its nodes by itself, except for the last one.
impl<K, V> Shrink for BTreeMap<K, V> {
    fn shrink(&mut self) {
        if self.is_empty() {
            *self = Self::new();
        }
    }
}

impl<T> Shrink for BTreeSet<T> {
    fn shrink(&mut self) {
        if self.is_empty() {
            *self = Self::new();
        }
    }
}
