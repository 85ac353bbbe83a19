use alloc::vec;
use alloc::vec::Vec;

use super::array::ArrayIter;
use super::table::TableIter;
use super::{Table, Value};
use crate::ShortStr;

impl Table<'_> {
    /// Whether both tables have the same meaning. The order of entries does not matter, and only the first entry of a
    /// repeated key counts. Integers are equal if their numbers are equal, whatever their types. Floats are equal if
    /// their types and bits are equal. Arrays keep their order.
    ///
    /// From version 4.0 on, RabbitMQ re-encodes headers. This can change their bytes, but not their meaning in this
    /// sense.
    pub fn eq_as_map(&self, other: &Table<'_>) -> bool {
        all_equal(vec![Pair::Tables(self.as_bytes(), other.as_bytes())])
    }

    /// Whether this table has all entries of `sent`, compared as by [`eq_as_map`](Self::eq_as_map). Ignores the keys in
    /// `except`. The table may have more entries than `sent`.
    pub fn contains_as_map(&self, sent: &Table<'_>, except: &[&str]) -> bool {
        self == sent || self.to_map().count_extra_keys(sent, except).is_some()
    }

    /// The table as a map, to compare it with many tables.
    pub fn to_map(&self) -> TableMap<'_> {
        TableMap {
            entries: first_entries(self.as_bytes()),
        }
    }
}

/// A table sorted by key, for repeated comparisons. If a key repeats, only its first entry is kept.
#[derive(Debug, Clone, Default)]
pub struct TableMap<'t> {
    /// Sorted by key.
    entries: Vec<(ShortStr<'t>, Value<'t>)>,
}

impl TableMap<'_> {
    /// The number of keys in this map that are not in `sent`. `None` if the map does not have all entries of `sent`,
    /// compared as by [`Table::contains_as_map`].
    pub fn count_extra_keys(&self, sent: &Table<'_>, except: &[&str]) -> Option<usize> {
        let mut pending = Vec::new();
        let mut shared = 0_usize;
        for (key, value) in first_entries(sent.as_bytes()) {
            let found = self.entries.binary_search_by(|(name, _)| name.cmp(&key));
            let own = found.ok().and_then(|index| self.entries.get(index));
            shared = shared.saturating_add(usize::from(own.is_some()));
            if except.iter().any(|name| key == *name) {
                continue;
            }
            let (_, own) = own?;
            if !same(value, own.clone(), &mut pending) {
                return None;
            }
        }
        all_equal(pending).then(|| self.entries.len().saturating_sub(shared))
    }
}

/// Two tables or arrays that must be equal.
enum Pair<'t> {
    Tables(&'t [u8], &'t [u8]),
    Arrays(&'t [u8], &'t [u8]),
}

/// Compares the pairs and what is nested in them. A list replaces recursion, which would overflow the stack for deep
/// tables.
fn all_equal(mut pending: Vec<Pair<'_>>) -> bool {
    while let Some(pair) = pending.pop() {
        let equal = match pair {
            Pair::Tables(left, right) if left == right => true,
            Pair::Tables(left, right) => {
                let (left, right) = (first_entries(left), first_entries(right));
                left.len() == right.len()
                    && left
                        .into_iter()
                        .zip(right)
                        .all(|((left_key, left), (right_key, right))| {
                            left_key == right_key && same(left, right, &mut pending)
                        })
            }
            Pair::Arrays(left, right) => {
                let mut right = ArrayIter::over(right);
                ArrayIter::over(left).all(|left| {
                    right
                        .next()
                        .is_some_and(|right| same(left, right, &mut pending))
                }) && right.next().is_none()
            }
        };
        if !equal {
            return false;
        }
    }
    true
}

/// The first entry of each key, sorted by key.
fn first_entries(content: &[u8]) -> Vec<(ShortStr<'_>, Value<'_>)> {
    let mut entries: Vec<_> = TableIter::over(content).collect();
    entries.sort_by(|(left, _), (right, _)| left.cmp(right));
    entries.dedup_by(|(later, _), (first, _)| later == first);
    entries
}

/// Whether two values are equal. Adds nested tables and arrays to `pending` instead of comparing them.
fn same<'t>(left: Value<'t>, right: Value<'t>, pending: &mut Vec<Pair<'t>>) -> bool {
    match (left, right) {
        (Value::Table(left), Value::Table(right)) => {
            let pair = left.into_borrowed().zip(right.into_borrowed());
            pending.extend(pair.map(|(left, right)| Pair::Tables(left, right)));
            pair.is_some()
        }
        (Value::Array(left), Value::Array(right)) => {
            let pair = left.into_borrowed().zip(right.into_borrowed());
            pending.extend(pair.map(|(left, right)| Pair::Arrays(left, right)));
            pair.is_some()
        }
        (Value::F32(left), Value::F32(right)) => left.to_bits() == right.to_bits(),
        (Value::F64(left), Value::F64(right)) => left.to_bits() == right.to_bits(),
        (left, right) => match (left.as_i64(), right.as_i64()) {
            (Some(left), Some(right)) => left == right,
            _ => left == right,
        },
    }
}
