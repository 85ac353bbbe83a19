//! A ring buffer of optional values.

#![expect(
    clippy::arithmetic_side_effects,
    reason = "counts entries in memory, independently of what a peer sends"
)]

/// A queue of entries, each with a value or empty.
///
/// A value is constructed and dropped inside the buffer. `VecDeque` would move each value, which costs time for values
/// of a hundred bytes and more.
#[derive(Debug)]
pub(super) struct Ring<T> {
    /// The buffer. Its length is a power of two, or 0. Entries outside the queue are empty.
    places: Vec<Option<T>>,
    /// The index of the first entry of the queue.
    head: usize,
    len: usize,
}

/// The initial length of the buffer.
const SMALLEST: usize = 4;

impl<T> Ring<T> {
    pub(super) fn new() -> Self {
        Ring {
            places: Vec::new(),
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
        self.places.len()
    }

    /// Adds an entry, and constructs its value in the buffer.
    #[inline]
    #[expect(
        clippy::indexing_slicing,
        reason = "`at` is within the buffer, which has a free entry now"
    )]
    pub(super) fn push_with(&mut self, make: impl FnOnce() -> T) {
        if self.len == self.places.len() {
            self.grow();
        }
        let at = self.at(self.len);
        // The old entry is `None`, so `forget` leaks nothing. An assignment would include code to drop the old entry.
        // The compiler would then construct the value elsewhere and move it here.
        std::mem::forget(self.places[at].replace(make()));
        self.len += 1;
    }

    /// Adds an empty entry.
    pub(super) fn push_empty(&mut self) {
        if self.len == self.places.len() {
            self.grow();
        }
        self.len += 1;
    }

    /// The entry at this distance from the front, if the queue has it.
    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<&Option<T>> {
        match index < self.len {
            true => self.places.get(self.at(index)),
            false => None,
        }
    }

    /// Like [`get`](Self::get), for changing the entry.
    #[inline]
    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut Option<T>> {
        let at = self.at(index);
        match index < self.len {
            true => self.places.get_mut(at),
            false => None,
        }
    }

    /// Removes the first `count` entries. Calls `visit` for each, and then drops the values that `visit` has left
    /// there.
    #[inline]
    pub(super) fn drop_front(&mut self, count: usize, mut visit: impl FnMut(&mut Option<T>)) {
        let count = count.min(self.len);
        for index in 0..count {
            let at = self.at(index);
            let Some(place) = self.places.get_mut(at) else {
                break;
            };
            visit(place);
            *place = None;
        }
        self.head = self.at(count);
        self.len -= count;
    }

    /// Iterates over the entries, skipping the first `index` entries.
    pub(super) fn iter_from(&self, index: usize) -> impl Iterator<Item = &Option<T>> {
        (index..self.len).filter_map(|index| self.get(index))
    }

    /// The index in the buffer of the entry at this distance from the front.
    #[inline]
    fn at(&self, index: usize) -> usize {
        self.head.wrapping_add(index) & self.places.len().wrapping_sub(1)
    }

    #[cold]
    fn grow(&mut self) {
        let places = (self.places.len() * 2).max(SMALLEST);
        self.places.rotate_left(self.head);
        self.head = 0;
        self.places.resize_with(places, || None);
    }
}
