//! Deliveries that the client has to settle.

use std::collections::BTreeMap;
use std::vec::Vec;

/// The unsettled deliveries of a channel by their tags. All operations take logarithmic time, whatever order a client
/// settles in.
#[derive(Debug)]
pub(super) struct Unsettled<D> {
    by_tag: BTreeMap<u64, Delivery<D>>,
    pub(super) last_tag: u64,
}

#[derive(Debug)]
pub(super) struct Delivery<D> {
    /// The consumer that received the delivery; `None` for basic.get.
    pub(super) consumer: Option<u64>,
    /// What the broker keeps for the delivery.
    pub(super) kept: D,
}

/// Deliveries that were taken out, with their tags.
pub(super) type Taken<D> = Vec<(u64, Delivery<D>)>;

impl<D> Unsettled<D> {
    pub(super) fn new() -> Self {
        Unsettled {
            by_tag: BTreeMap::new(),
            last_tag: 0,
        }
    }

    /// The tag of the next delivery. Deliveries without acknowledgement have tags, too.
    pub(super) fn next_tag(&mut self) -> u64 {
        self.last_tag = self.last_tag.saturating_add(1);
        self.last_tag
    }

    pub(super) fn insert(&mut self, tag: u64, delivery: Delivery<D>) {
        self.by_tag.insert(tag, delivery);
    }

    /// Takes out the deliveries that an acknowledgement covers. `None` if the tag is unknown or has been settled
    /// before. Tag 0 with `multiple` covers all deliveries, even if there are none.
    pub(super) fn take(&mut self, tag: u64, multiple: bool) -> Option<Taken<D>> {
        if (tag, multiple) == (0, true) {
            return Some(self.take_all());
        }
        let last = self.by_tag.remove(&tag)?;
        let mut taken = match multiple {
            true => {
                let after = self.by_tag.split_off(&tag);
                let before = std::mem::replace(&mut self.by_tag, after);
                before.into_iter().collect()
            }
            false => Vec::with_capacity(1),
        };
        taken.push((tag, last));
        Some(taken)
    }

    pub(super) fn take_all(&mut self) -> Taken<D> {
        std::mem::take(&mut self.by_tag).into_iter().collect()
    }

    /// Puts deliveries back, for a rollback.
    pub(super) fn put_back(&mut self, taken: Taken<D>) {
        self.by_tag.extend(taken);
    }
}
