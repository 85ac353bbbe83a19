//! Unique ids. They come from the operating system, so that no seed can make two clients share one.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use amqp_codec::ShortStr;

use crate::message::ID_PREFIX_LEN;

/// A generator of unique ids, each made of 84 random bits and a counter. An id has 22 characters, so that it fits in a
/// [`ShortStr`] without an allocation.
pub(super) struct Ids {
    prefix: [u8; ID_PREFIX_LEN],
    next: AtomicU64,
}

const ID_LEN: usize = 22;
const DIGITS: &[u8; 64] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz-";

impl Ids {
    pub(super) fn new() -> Self {
        let mut prefix: [u8; ID_PREFIX_LEN] = [0; ID_PREFIX_LEN];
        if getrandom::fill(&mut prefix).is_err() {
            // The standard library has its own ways to get a key from the system.
            prefix = prefix.map(|_| RandomState::new().hash_one(()) as u8);
        }
        Ids {
            prefix: prefix.map(|byte| DIGITS[usize::from(byte % 64)]),
            next: AtomicU64::new(0),
        }
    }

    #[inline]
    pub(super) fn next(&self) -> ShortStr<'static> {
        let mut id = [0; ID_LEN];
        let (prefix, counter) = id.split_at_mut(ID_PREFIX_LEN);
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
}
