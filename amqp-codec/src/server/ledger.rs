//! Counts the memory of messages that are in the hands of the broker.

use std::collections::BTreeMap;

/// What a message or frame of this size counts for, so that a limit in bytes bounds empty ones too.
pub(super) fn cost(size: usize) -> usize {
    size.saturating_add(256)
}

/// Sizes in bytes, each under an owner and a serial number, and their sum.
#[derive(Debug)]
pub(super) struct Ledger<Owner> {
    entries: BTreeMap<(Owner, u64), usize>,
    bytes: usize,
}

impl<Owner: Ord + Copy> Ledger<Owner> {
    pub(super) fn new() -> Self {
        Ledger {
            entries: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Whether nothing more fits. An empty ledger takes one entry, however low the limit is.
    pub(super) fn reaches(&self, limit: usize) -> bool {
        self.bytes >= limit.max(1)
    }

    pub(super) fn add(&mut self, owner: Owner, serial: u64, bytes: usize) {
        let entry: &mut usize = self.entries.entry((owner, serial)).or_default();
        *entry = entry.saturating_add(bytes);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Returns whether the entry was there.
    pub(super) fn remove(&mut self, owner: Owner, serial: u64) -> bool {
        let removed: Option<usize> = self.entries.remove(&(owner, serial));
        self.bytes = self.bytes.saturating_sub(removed.unwrap_or(0));
        removed.is_some()
    }

    /// Returns how many entries the owner had.
    pub(super) fn remove_all(&mut self, owner: Owner) -> usize {
        let mut count: usize = 0;
        while let Some(serial) = self.first(owner) {
            self.remove(owner, serial);
            count = count.saturating_add(1);
        }
        count
    }

    /// The lowest serial number of the owner.
    pub(super) fn first(&self, owner: Owner) -> Option<u64> {
        let ((_, serial), _) = self.entries.range((owner, 0)..=(owner, u64::MAX)).next()?;
        Some(*serial)
    }
}
