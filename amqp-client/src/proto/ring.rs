//! A ring buffer of optional values.

#![expect(
    clippy::arithmetic_side_effects,
    reason = "counts entries in memory, independently of what a peer sends"
)]

/// A queue in which each entry either holds a value or is empty.
///
/// Values are constructed and dropped in place. `VecDeque` would move each value in and out, which is slow for values
/// of a hundred bytes or more.
#[derive(Debug)]
pub(super) struct Ring<T> {
    /// The buffer. Its length is a power of two, or 0. Entries outside the queue are empty.
    entries: Vec<Option<T>>,
    /// The index of the first entry of the queue.
    head: usize,
    len: usize,
}

/// The initial length of the buffer.
const INITIAL_CAPACITY: usize = 4;

impl<T> Ring<T> {
    pub(super) fn new() -> Self {
        Ring {
            entries: Vec::new(),
            head: 0,
            len: 0,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The length of the buffer.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.entries.len()
    }

    /// Adds an entry, and constructs its value in the buffer.
    #[inline]
    #[expect(
        clippy::indexing_slicing,
        reason = "`position` is within the buffer, which has a free entry now"
    )]
    pub(super) fn push_with(&mut self, make: impl FnOnce() -> T) {
        if self.len == self.entries.len() {
            self.grow();
        }
        let position = self.buffer_index(self.len);
        // The old entry is `None`, so `forget` leaks nothing. A plain assignment would include code to drop the old
        // entry. That code would make the compiler construct the value elsewhere and then move it into the buffer.
        std::mem::forget(self.entries[position].replace(make()));
        self.len += 1;
    }

    /// Adds an empty entry.
    pub(super) fn push_empty(&mut self) {
        if self.len == self.entries.len() {
            self.grow();
        }
        self.len += 1;
    }

    /// Returns the entry at `index`, counted from the front of the queue, or `None` if `index` is out of bounds.
    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<&Option<T>> {
        match index < self.len {
            true => self.entries.get(self.buffer_index(index)),
            false => None,
        }
    }

    /// Like [`get`](Self::get), but returns a mutable reference.
    #[inline]
    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut Option<T>> {
        let position = self.buffer_index(index);
        match index < self.len {
            true => self.entries.get_mut(position),
            false => None,
        }
    }

    /// Removes the first `count` entries. Calls `visit` for each entry, and drops the entry's value unless `visit` has
    /// taken it.
    #[inline]
    pub(super) fn drop_front(&mut self, count: usize, mut visit: impl FnMut(&mut Option<T>)) {
        let count = count.min(self.len);
        for index in 0..count {
            let position = self.buffer_index(index);
            let Some(entry) = self.entries.get_mut(position) else {
                break;
            };
            visit(entry);
            *entry = None;
        }
        self.head = self.buffer_index(count);
        self.len -= count;
    }

    /// Iterates over the entries, skipping the first `index` entries.
    pub(super) fn iter_from(&self, index: usize) -> impl Iterator<Item = &Option<T>> {
        (index..self.len).filter_map(|index| self.get(index))
    }

    /// Converts an index in the queue to an index in the buffer.
    #[inline]
    fn buffer_index(&self, index: usize) -> usize {
        self.head.wrapping_add(index) & self.entries.len().wrapping_sub(1)
    }

    #[cold]
    fn grow(&mut self) {
        let new_len = (self.entries.len() * 2).max(INITIAL_CAPACITY);
        self.entries.rotate_left(self.head);
        self.head = 0;
        self.entries.resize_with(new_len, || None);
    }
}
