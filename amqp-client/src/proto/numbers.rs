//! Sets of numbers that are mostly removed in the order in which they were inserted.

#![expect(
    clippy::arithmetic_side_effects,
    reason = "numbers of publishes do not reach 2^64"
)]

use std::collections::BTreeMap;

/// A set of numbers, stored as ranges. A run of consecutive numbers takes as much memory as a single number.
#[derive(Debug)]
pub(super) struct Numbers {
    /// The start of the current range, `first..end`. `first` is the number most likely to be removed next.
    first: u64,
    end: u64,
    /// All other ranges. Maps the start of each range to its exclusive end.
    others: BTreeMap<u64, u64>,
}

impl Numbers {
    pub(super) fn new() -> Self {
        Numbers {
            first: 0,
            end: 0,
            others: BTreeMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first == self.end && self.others.is_empty()
    }

    /// Adds a number that is not in the set.
    #[inline]
    pub(super) fn insert(&mut self, number: u64) {
        match number == self.end {
            true => self.end += 1,
            false => self.insert_slow(number),
        }
    }

    /// Inserts a number that does not extend the current range.
    #[cold]
    fn insert_slow(&mut self, number: u64) {
        if self.first == self.end {
            (self.first, self.end) = (number, number + 1);
            return;
        }
        // The number extends the range before it, or begins a new range.
        let before = self.others.range_mut(..number).next_back();
        match before.filter(|(_, end)| **end == number) {
            Some((_, end)) => *end += 1,
            None => {
                self.others.insert(number, number + 1);
            }
        }
    }

    /// Removes a number. Returns whether it was in the set.
    #[inline]
    pub(super) fn remove(&mut self, number: u64) -> bool {
        if number == self.first && number < self.end {
            self.first += 1;
            return true;
        }
        self.remove_slow(number)
    }

    #[cold]
    fn remove_slow(&mut self, number: u64) -> bool {
        if (self.first..self.end).contains(&number) {
            // The higher numbers become a separate range.
            self.add_other_range(number + 1, self.end);
            self.end = number;
            return true;
        }
        let run = self.others.range(..=number).next_back();
        let Some((&first, &end)) = run.filter(|(_, end)| number < **end) else {
            return false;
        };
        self.others.remove(&first);
        self.add_other_range(first, number);
        // `number + 1` is likely to be removed next, so the range that starts there becomes the current range.
        let (old_first, old_end) = (self.first, self.end);
        (self.first, self.end) = (number + 1, end);
        self.add_other_range(old_first, old_end);
        true
    }

    fn add_other_range(&mut self, first: u64, end: u64) {
        if first < end {
            self.others.insert(first, end);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Inserts each number once, and removes it at most once.
        #[test]
        fn behaves_like_a_set(order in Just((1..200_u64).collect::<Vec<_>>()).prop_shuffle(), sorted: bool, removals in prop::collection::vec(0..210_u64, 0..400)) {
            let (mut numbers, mut model) = (Numbers::new(), BTreeSet::new());
            let mut order = order;
            if sorted {
                order.sort_unstable();
            }
            let mut order = order.into_iter();
            for (step, number) in removals.into_iter().enumerate() {
                if step % 2 == 0 && let Some(new) = order.next() {
                    numbers.insert(new);
                    model.insert(new);
                }
                prop_assert_eq!(numbers.remove(number), model.remove(&number));
                prop_assert_eq!(numbers.is_empty(), model.is_empty());
            }
            for number in model {
                prop_assert!(numbers.remove(number));
            }
            prop_assert!(numbers.is_empty());
        }
    }

    #[test]
    fn consecutive_numbers_are_one_range() {
        let mut numbers = Numbers::new();
        for number in 1..=100_000 {
            numbers.insert(number);
        }
        assert!(numbers.others.is_empty());
        assert!((1..=100_000).all(|number| numbers.remove(number)));
        assert!(numbers.is_empty());
    }
}
