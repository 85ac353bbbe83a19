//! Random numbers from the standard library, seeded by the system. They are good enough for retry jitter, for shuffling
//! addresses and for unique ids.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use amqp_codec::ShortStr;

pub(in crate::client) fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// Shuffles the items.
pub(in crate::client) fn shuffle<T>(items: &mut [T]) {
    for last in (1..items.len()).rev() {
        items.swap(last, (random() % (last as u64 + 1)) as usize);
    }
}

/// A generator of unique ids, each made of 84 random bits and a counter. An id has 22 characters, so that it fits in a
/// [`ShortStr`] without an allocation.
pub(in crate::client) struct Ids {
    prefix: [u8; PREFIX_LEN],
    next: AtomicU64,
}

const ID_LEN: usize = 22;
const PREFIX_LEN: usize = 14;
const DIGITS: &[u8; 64] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz-";

impl Ids {
    pub(in crate::client) fn new() -> Self {
        let mut prefix = [0; PREFIX_LEN];
        // The prefix needs 84 random bits, but `random` returns only 64. So each half gets its own random number.
        for part in prefix.chunks_mut(PREFIX_LEN / 2) {
            write_digits(random(), part);
        }
        Ids {
            prefix,
            next: AtomicU64::new(0),
        }
    }

    #[inline]
    pub(in crate::client) fn next(&self) -> ShortStr<'static> {
        let mut id = [0; ID_LEN];
        let (prefix, counter) = id.split_at_mut(PREFIX_LEN);
        prefix.copy_from_slice(&self.prefix);
        write_digits(self.next.fetch_add(1, Ordering::Relaxed), counter);
        ShortStr::try_from(&id).unwrap_or_default().into_owned()
    }
}

/// Fills `digits` with the lowest base-64 digits of `number`, most significant first.
#[inline]
fn write_digits(mut number: u64, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = DIGITS[(number % 64) as usize];
        number /= 64;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn ids_differ_within_and_between_clients() {
        let (one, other) = (Ids::new(), Ids::new());
        let ids: HashSet<_> = (0..1000).flat_map(|_| [one.next(), other.next()]).collect();
        assert_eq!(ids.len(), 2000);
        assert!(ids.iter().all(|id| id.len() == ID_LEN));
    }

    #[test]
    fn a_shuffle_keeps_every_item_and_gives_every_order() {
        let mut orders = HashSet::new();
        for _ in 0..1000 {
            let mut items = [1, 2, 3];
            shuffle(&mut items);
            orders.insert(items);
        }
        assert_eq!(orders.len(), 6);
    }
}
