//! A map with consecutive tags as keys, for publishes and deliveries that are not settled yet.

#![expect(
    clippy::arithmetic_side_effects,
    reason = "counts are limited by memory, and every inserted tag is below `u64::MAX`"
)]

use std::collections::BTreeMap;

use super::ring::Ring;

/// A ring of up to this length is not compacted.
const COMPACTION_THRESHOLD: usize = 64;
/// The largest gap between two tags that is filled with empty entries.
const MAX_FILLED_GAP: u64 = 1024;

/// A map from tags to values, for tags that grow by one and are mostly removed in order.
///
/// The values are stored in a ring buffer, indexed by `tag - base`, so that the cost of an operation does not depend on
/// the number of values. The ring shrinks only from the front, so one long-lived tag would make it grow without limit.
/// Such tags are moved to the ordered map `stragglers`. Memory therefore grows with the number of values, not with the
/// distance between the lowest and the highest tag.
#[derive(Debug)]
pub(crate) struct TagRing<T> {
    /// The tag of the first entry of the ring, or the next tag if the ring is empty.
    base: u64,
    /// The entries for `base` and all later tags. The first entry always has a value.
    ring: Ring<T>,
    /// The number of entries in the ring that have a value.
    live: usize,
    /// The values of tags below `base`.
    stragglers: BTreeMap<u64, T>,
}

impl<T> TagRing<T> {
    /// Creates an empty map whose first tag will be 1.
    pub(crate) fn new() -> Self {
        TagRing {
            base: 1,
            ring: Ring::new(),
            live: 0,
            stragglers: BTreeMap::new(),
        }
    }

    /// The number of values.
    pub(crate) fn len(&self) -> usize {
        self.live + self.stragglers.len()
    }

    /// The number of entries in memory, with or without a value.
    #[cfg(test)]
    pub(super) fn footprint(&self) -> usize {
        self.ring.capacity() + self.stragglers.len()
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The tag that the next [`push_with`](Self::push_with) assigns.
    pub(crate) fn next_tag(&self) -> u64 {
        self.base + self.ring.len() as u64
    }

    /// The lowest tag that has a value.
    pub(crate) fn first(&self) -> Option<u64> {
        match self.stragglers.first_key_value() {
            Some((tag, _)) => Some(*tag),
            None => (self.live > 0).then_some(self.base),
        }
    }

    /// Adds a value under the next tag, and returns that tag.
    #[inline]
    pub(crate) fn push_with(&mut self, make: impl FnOnce() -> T) -> u64 {
        let tag = self.next_tag();
        self.ring.push_with(make);
        self.live += 1;
        tag
    }

    /// Adds a value with a tag chosen by the peer. Returns `false`, and adds nothing, if the tag is not above all
    /// earlier tags.
    #[inline]
    pub(crate) fn insert(&mut self, tag: u64, value: T) -> bool {
        let is_possible: bool = (tag == self.next_tag() || self.skip_to(tag)) && tag != u64::MAX;
        if is_possible {
            self.push_with(|| value);
            self.compact();
        }
        is_possible
    }

    /// Makes `tag` the next one, unless it is too low or too high.
    #[cold]
    fn skip_to(&mut self, tag: u64) -> bool {
        let Some(gap) = tag.checked_sub(self.next_tag()) else {
            return false;
        };
        if tag == u64::MAX {
            return false;
        }
        if self.ring.is_empty() {
            self.base = tag;
        } else if gap > MAX_FILLED_GAP {
            self.move_ring_to_stragglers();
            self.base = tag;
        } else {
            (0..gap).for_each(|_| self.ring.push_empty());
        }
        true
    }

    /// Inserts a value under a tag that was removed earlier.
    pub(crate) fn restore(&mut self, tag: u64, value: T) {
        match self.entry_mut(tag) {
            Some(entry) => {
                let had_value = entry.replace(value).is_some();
                self.live += usize::from(!had_value);
            }
            None => {
                self.stragglers.insert(tag, value);
            }
        }
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self, tag: u64) -> Option<&mut T> {
        // Compare with `base` instead of matching on the result of `entry_mut`. That result would keep `self` borrowed
        // for the rest of the function.
        if tag >= self.base {
            return self.entry_mut(tag)?.as_mut();
        }
        match self.stragglers.is_empty() {
            true => None,
            false => self.straggler_mut(tag),
        }
    }

    #[cold]
    fn straggler_mut(&mut self, tag: u64) -> Option<&mut T> {
        self.stragglers.get_mut(&tag)
    }

    pub(crate) fn contains(&self, tag: u64) -> bool {
        self.get(tag).is_some()
    }

    pub(crate) fn get(&self, tag: u64) -> Option<&T> {
        match self.index(tag).and_then(|index| self.ring.get(index)) {
            Some(entry) => entry.as_ref(),
            None => self.stragglers.get(&tag),
        }
    }

    /// Removes one tag, and returns its value.
    #[inline]
    pub(crate) fn remove(&mut self, tag: u64) -> Option<T> {
        let Some(entry) = self.entry_mut(tag) else {
            return self.stragglers.remove(&tag);
        };
        let value = entry.take();
        if value.is_some() {
            self.live -= 1;
            self.trim_front();
            self.compact();
        }
        value
    }

    /// Removes all tags up to and including `tag`, lowest first. The cost is proportional to the number of tags
    /// removed.
    #[inline]
    pub(crate) fn remove_through(&mut self, tag: u64, mut visit: impl FnMut(u64, T)) {
        self.remove_through_in_place(tag, |tag, entry| {
            if let Some(value) = entry.take() {
                visit(tag, value);
            }
        });
    }

    /// Like [`remove_through`](Self::remove_through), but `visit` borrows each entry. A value that `visit` does not
    /// take is dropped in place. This avoids moving large values.
    #[inline]
    pub(crate) fn remove_through_in_place(
        &mut self,
        tag: u64,
        mut visit: impl FnMut(u64, &mut Option<T>),
    ) {
        while let Some(entry) = self.stragglers.first_entry() {
            if *entry.key() > tag {
                return;
            }
            let (tag, value) = entry.remove_entry();
            visit(tag, &mut Some(value));
        }
        let count = (tag + 1).saturating_sub(self.base);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let mut current = self.base;
        self.ring.drop_front(count, |entry| {
            if entry.is_some() {
                visit(current, entry);
                self.live -= 1;
            }
            current += 1;
        });
        self.base = current;
        self.trim_front();
        self.compact();
    }

    /// Removes all tags, lowest first.
    pub(crate) fn remove_all(&mut self, visit: impl FnMut(u64, T)) {
        self.remove_through(u64::MAX - 1, visit);
    }

    /// Iterates over the tags above `after` and their values, lowest tag first.
    pub(crate) fn iter_after(&self, after: u64) -> impl Iterator<Item = (u64, &T)> {
        let skip = usize::try_from((after + 1).saturating_sub(self.base)).unwrap_or(usize::MAX);
        let ring = self.ring.iter_from(skip).zip(self.base + skip as u64..);
        let ring = ring.filter_map(|(entry, tag)| Some((tag, entry.as_ref()?)));
        let old = self
            .stragglers
            .range(after.saturating_add(1)..)
            .map(|(tag, value)| (*tag, value));
        old.chain(ring)
    }

    /// Returns the tag's index in the ring, or `None` for a tag below `base`.
    #[inline]
    fn index(&self, tag: u64) -> Option<usize> {
        usize::try_from(tag.checked_sub(self.base)?).ok()
    }

    /// Returns the tag's entry in the ring, or `None` if the tag is outside the ring.
    #[inline]
    fn entry_mut(&mut self, tag: u64) -> Option<&mut Option<T>> {
        self.ring.get_mut(self.index(tag)?)
    }

    #[inline]
    fn drop_front(&mut self) {
        self.ring.drop_front(1, |_| {});
        self.base += 1;
    }

    #[inline]
    fn trim_front(&mut self) {
        while let Some(None) = self.ring.get(0) {
            self.drop_front();
        }
    }

    /// Moves values from the front of the ring to `stragglers` until the ring is short or at least a quarter full.
    #[inline]
    fn compact(&mut self) {
        while self.ring.len() > COMPACTION_THRESHOLD && self.live * 4 < self.ring.len() {
            self.move_front_to_stragglers();
        }
    }

    fn move_ring_to_stragglers(&mut self) {
        while !self.ring.is_empty() {
            self.move_front_to_stragglers();
        }
    }

    #[cold]
    fn move_front_to_stragglers(&mut self) {
        if let Some(value) = self.ring.get_mut(0).and_then(Option::take) {
            self.live -= 1;
            self.stragglers.insert(self.base, value);
        }
        self.drop_front();
        self.trim_front();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn one_long_lived_tag_does_not_make_the_ring_grow() {
        let mut ring = TagRing::new();
        let pinned = ring.push_with(|| 0);
        for _ in 0..100_000 {
            let tag = ring.push_with(|| 1);
            assert_eq!(ring.remove(tag), Some(1));
        }
        assert!(
            ring.ring.len() <= COMPACTION_THRESHOLD
                && ring.ring.capacity() <= 4 * COMPACTION_THRESHOLD,
            "{}",
            ring.ring.capacity()
        );
        assert_eq!(ring.first(), Some(pinned));
        assert_eq!(ring.remove(pinned), Some(0));
        assert!(ring.is_empty());
        assert_eq!(ring.next_tag(), 100_002);
    }

    #[test]
    fn a_huge_gap_in_tags_needs_no_memory() {
        let mut ring = TagRing::new();
        assert!(ring.insert(3, 'a'));
        assert!(ring.insert(1 << 60, 'b'));
        assert!(
            !ring.insert(u64::MAX, 'c'),
            "the tag after `u64::MAX` would overflow"
        );
        assert!(!ring.insert(5, 'd'), "tags only grow");
        assert_eq!(ring.remove(3), Some('a'));
        assert_eq!(ring.remove(1 << 60), Some('b'));
    }

    #[test]
    fn tags_in_a_gap_have_no_value() {
        for gap in [1, 2, MAX_FILLED_GAP, MAX_FILLED_GAP + 1] {
            let mut ring = TagRing::new();
            let first = ring.push_with(|| 'a');
            let second = first + gap + 1;
            assert!(ring.insert(second, 'b'));
            assert_eq!(ring.next_tag(), second + 1);
            for tag in [first + 1, second - 1] {
                assert!(!ring.contains(tag));
                assert_eq!(ring.get_mut(tag), None);
                assert_eq!(ring.remove(tag), None);
            }
            assert_eq!((ring.len(), ring.get_mut(second)), (2, Some(&mut 'b')));
            assert_eq!(ring.remove(first), Some('a'));
            assert_eq!(ring.first(), Some(second));
        }
    }

    #[test]
    fn a_short_or_quarter_full_ring_is_not_compacted() {
        for (pushed, removed) in [(COMPACTION_THRESHOLD as u64, 2..=63), (128, 2..=97)] {
            let mut ring = TagRing::new();
            (0..pushed).for_each(|_| _ = ring.push_with(|| ()));
            for tag in removed {
                assert!(ring.remove(tag).is_some());
            }
            assert!(ring.stragglers.is_empty(), "{pushed}");
            // Make the ring one entry longer, with the same number of values.
            let tag = ring.push_with(|| ());
            assert!(ring.remove(tag - 1).is_some());
            assert_eq!(ring.stragglers.len(), 1, "{pushed}");
            assert_eq!((ring.first(), ring.contains(1)), (Some(1), true));
        }
    }

    /// One operation on the map. A step identifies a tag by its distance from the next tag.
    #[derive(Debug, Clone)]
    enum Step {
        Push,
        Insert(u64),
        Restore(u64),
        Remove(u64),
        RemoveThrough(u64),
        RemoveAll,
    }

    proptest! {
        /// Compares the ring with an ordered map.
        #[test]
        fn behaves_like_an_ordered_map(steps in prop::collection::vec(
            prop_oneof![
                60 => Just(Step::Push),
                5 => (0u64..8).prop_map(Step::Insert),
                1 => (0u64..2 * MAX_FILLED_GAP).prop_map(Step::Insert),
                5 => (0u64..400).prop_map(Step::Restore),
                30 => (0u64..400).prop_map(Step::Remove),
                10 => (0u64..400).prop_map(Step::RemoveThrough),
                1 => Just(Step::RemoveAll),
            ],
            0..600,
        )) {
            let mut ring = TagRing::new();
            let mut model = BTreeMap::new();
            let mut next = 1;
            for step in steps {
                match step {
                    Step::Push => {
                        prop_assert_eq!(ring.push_with(|| next * 10), next);
                        model.insert(next, next * 10);
                        next += 1;
                    }
                    Step::Insert(gap) => {
                        let tag = next + gap;
                        prop_assert!(ring.insert(tag, tag * 10));
                        prop_assert!(!ring.insert(tag, 0), "tags only grow");
                        model.insert(tag, tag * 10);
                        next = tag + 1;
                    }
                    Step::Restore(back) => {
                        if let Some(tag) = next.checked_sub(back + 1).filter(|tag| *tag > 0) {
                            ring.restore(tag, tag * 10 + 1);
                            model.insert(tag, tag * 10 + 1);
                        }
                    }
                    Step::Remove(back) => {
                        let tag = next.saturating_sub(back);
                        prop_assert_eq!(ring.remove(tag), model.remove(&tag));
                        prop_assert!(!ring.contains(tag));
                    }
                    Step::RemoveThrough(back) => {
                        let through = next.saturating_sub(back);
                        let mut taken = Vec::new();
                        ring.remove_through(through, |tag, value| taken.push((tag, value)));
                        let rest = model.split_off(&(through + 1));
                        prop_assert_eq!(taken, model.into_iter().collect::<Vec<_>>());
                        model = rest;
                    }
                    Step::RemoveAll => {
                        let mut taken = Vec::new();
                        ring.remove_all(|tag, value| taken.push((tag, value)));
                        prop_assert_eq!(taken, model.into_iter().collect::<Vec<_>>());
                        model = BTreeMap::new();
                    }
                }
                prop_assert_eq!(ring.len(), model.len());
                prop_assert_eq!(ring.is_empty(), model.is_empty());
                prop_assert_eq!(ring.next_tag(), next);
                prop_assert_eq!(ring.first(), model.keys().next().copied());
                prop_assert!(ring.ring.len() <= COMPACTION_THRESHOLD + 4 * ring.live);
                for after in [0, next / 2, next.saturating_sub(100), next - 1, next] {
                    prop_assert_eq!(
                        ring.iter_after(after).map(|(tag, value)| (tag, *value)).collect::<Vec<_>>(),
                        model.range(after + 1..).map(|(tag, value)| (*tag, *value)).collect::<Vec<_>>()
                    );
                    prop_assert_eq!(ring.contains(after), model.contains_key(&after));
                    prop_assert_eq!(ring.get_mut(after), model.get_mut(&after));
                }
            }
        }
    }
}
