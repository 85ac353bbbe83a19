//! The waiting publishes of one lane, in the order of their numbers.

use std::collections::{BTreeMap, VecDeque};

/// A map from which the lowest number is taken first. Nearly all publishes come in order, and for
/// those a list is much cheaper than a tree.
pub(super) struct Lane<T> {
    /// Sorted by number.
    list: VecDeque<(u64, T)>,
    tree: BTreeMap<u64, T>,
}

impl<T> Lane<T> {
    pub(super) fn new() -> Self {
        Lane {
            list: VecDeque::new(),
            tree: BTreeMap::new(),
        }
    }

    pub(super) fn insert(&mut self, number: u64, entry: T) {
        match self.list.back() {
            Some((last, _)) if *last > number => drop(self.tree.insert(number, entry)),
            Some(_) | None => self.list.push_back((number, entry)),
        }
    }

    pub(super) fn first(&self) -> Option<u64> {
        let in_list: Option<u64> = self.list.front().map(|(number, _)| *number);
        match self.tree.first_key_value() {
            Some((in_tree, _)) if in_list.is_none_or(|in_list| *in_tree < in_list) => {
                Some(*in_tree)
            }
            Some(_) | None => in_list,
        }
    }

    pub(super) fn take_first(&mut self) -> Option<T> {
        let first: u64 = self.first()?;
        match self.list.front() {
            Some((number, _)) if *number == first => self.list.pop_front().map(|(_, entry)| entry),
            Some(_) | None => self.tree.remove(&first),
        }
    }

    /// In no particular order.
    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        let in_list = self.list.iter().map(|(_, entry)| entry);
        in_list.chain(self.tree.values())
    }

    /// Returns all entries as a map. Each one moves there at most once.
    pub(super) fn as_map(&mut self) -> &mut BTreeMap<u64, T> {
        self.tree.extend(self.list.drain(..));
        &mut self.tree
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_an_ordered_map(steps in prop::collection::vec((0..8_u8, 0..60_u64), 0..200)) {
            let (mut lane, mut map) = (Lane::new(), BTreeMap::new());
            for (step, number) in steps {
                match step {
                    0 => assert_eq!(lane.as_map().remove(&number), map.remove(&number)),
                    1..3 => assert_eq!(lane.take_first(), map.pop_first().map(|(_, entry)| entry)),
                    _ if map.insert(number, number).is_none() => lane.insert(number, number),
                    _ => {}
                }
                assert_eq!(lane.first(), map.keys().next().copied());
            }
        }
    }
}
