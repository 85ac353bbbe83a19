use alloc::vec;
use alloc::vec::Vec;

use super::array::ArrayIter;
use super::table::TableIter;
use super::{Table, Value};
use crate::ShortStr;

impl Table<'_> {
    /// Whether both tables are equal when treated as maps. The order of entries does not matter, and only the first
    /// entry of a repeated key is compared. Integers are compared by value, regardless of their types. Floats are equal
    /// if their types and bits are equal. The order of array elements does matter.
    ///
    /// RabbitMQ 4.0 and later re-encode headers. The re-encoded table can have different bytes, but this function still
    /// considers it equal to the original.
    pub fn eq_as_map(&self, other: &Table<'_>) -> bool {
        all_equal(vec![Pair::Tables(self.as_bytes(), other.as_bytes())])
    }

    /// Whether this table contains all entries of `subset`, ignoring the keys in `except`. Entries are compared as in
    /// [`eq_as_map`](Self::eq_as_map). This table may have more entries than `subset`.
    pub fn contains_as_map(&self, subset: &Table<'_>, except: &[&str]) -> bool {
        self == subset || self.to_map().count_extra_keys(subset, except).is_some()
    }

    /// Returns the entries sorted by key, which makes repeated comparisons with other tables cheaper.
    pub fn to_map(&self) -> TableMap<'_> {
        TableMap {
            entries: first_entries(self.as_bytes()),
        }
    }
}

/// A table sorted by key, for repeated comparisons. If a key repeats, only its first entry is kept.
#[derive(Debug, Clone, Default)]
pub struct TableMap<'t> {
    /// The entries, sorted by key.
    entries: Vec<(ShortStr<'t>, Value<'t>)>,
}

impl TableMap<'_> {
    /// Returns the number of keys in this map that are not in `subset`. Returns `None` if an entry of `subset` is
    /// missing from this map or has a different value. That check skips the keys in `except`, like
    /// [`Table::contains_as_map`].
    pub fn count_extra_keys(&self, subset: &Table<'_>, except: &[&str]) -> Option<usize> {
        let mut pending = Vec::new();
        let mut common_keys = 0_usize;
        for (key, value) in first_entries(subset.as_bytes()) {
            let found = self.entries.binary_search_by(|(name, _)| name.cmp(&key));
            let own = found.ok().and_then(|index| self.entries.get(index));
            common_keys = common_keys.saturating_add(usize::from(own.is_some()));
            if except.iter().any(|name| key == *name) {
                continue;
            }
            let (_, own) = own?;
            if !shallow_eq(value, own.clone(), &mut pending) {
                return None;
            }
        }
        all_equal(pending).then(|| self.entries.len().saturating_sub(common_keys))
    }
}

/// Two encoded tables or arrays that have yet to be compared.
enum Pair<'t> {
    Tables(&'t [u8], &'t [u8]),
    Arrays(&'t [u8], &'t [u8]),
}

/// Whether both sides of every pair are equal, including nested tables and arrays. Uses `pending` as a work list,
/// because recursion would overflow the stack for deeply nested tables.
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
                            left_key == right_key && shallow_eq(left, right, &mut pending)
                        })
            }
            Pair::Arrays(left, right) => {
                let mut right = ArrayIter::over(right);
                ArrayIter::over(left).all(|left| {
                    right
                        .next()
                        .is_some_and(|right| shallow_eq(left, right, &mut pending))
                }) && right.next().is_none()
            }
        };
        if !equal {
            return false;
        }
    }
    true
}

/// Returns the entries sorted by key. If a key repeats, only its first entry is kept.
fn first_entries(content: &[u8]) -> Vec<(ShortStr<'_>, Value<'_>)> {
    let mut entries: Vec<_> = TableIter::over(content).collect();
    entries.sort_by(|(left, _), (right, _)| left.cmp(right));
    entries.dedup_by(|(later, _), (first, _)| later == first);
    entries
}

/// Whether two values are equal. Two tables or two arrays count as equal for now, and are added to `pending` to be
/// compared later.
fn shallow_eq<'t>(left: Value<'t>, right: Value<'t>, pending: &mut Vec<Pair<'t>>) -> bool {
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
