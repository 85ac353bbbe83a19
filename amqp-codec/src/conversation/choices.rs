//! Turns a fuzzer's bytes into decisions.

use alloc::vec::{IntoIter, Vec};

/// A client takes this many bytes for each step, so that a step can be left out without changing
/// the others.
pub(super) const STEP_LEN: usize = 4;

/// Expands a number into the choices for a [`Peer`](super::Peer): 1,024 pseudo-random bytes.
pub fn seed(seed: u64) -> Vec<u8> {
    (0..128)
        .flat_map(|index| mix(mix(seed).wrapping_add(index)).to_le_bytes())
        .collect()
}

/// One step of the generator SplitMix64.
pub(super) fn mix(state: u64) -> u64 {
    let bits = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Each decision takes one byte. When the bytes are used up, each decision is the plainest one.
pub(super) struct Choices(IntoIter<u8>);

impl Choices {
    pub(super) fn new(bytes: &[u8]) -> Self {
        Self(Vec::from(bytes).into_iter())
    }

    /// The choices for one step of a client.
    pub(super) fn step(&mut self) -> Self {
        let bytes: [u8; STEP_LEN] = core::array::from_fn(|_| self.byte());
        match u32::from_le_bytes(bytes) {
            0 => Self::new(&[]),
            number => Self(seed(number.into()).into_iter()),
        }
    }

    pub(super) fn are_used_up(&self) -> bool {
        self.0.as_slice().is_empty()
    }

    pub(super) fn byte(&mut self) -> u8 {
        self.0.next().unwrap_or(0)
    }

    pub(super) fn below(&mut self, count: usize) -> usize {
        usize::from(self.byte()) % count.max(1)
    }

    /// Takes eight bytes.
    pub(super) fn number(&mut self) -> u64 {
        u64::from_le_bytes(core::array::from_fn(|_| self.byte()))
    }

    /// For ranges that one byte does not cover.
    pub(super) fn up_to(&mut self, most: usize) -> usize {
        usize::try_from(self.number() % (most as u64 + 1)).unwrap_or(most)
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == count - 1
    }

    pub(super) fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let items: Vec<T> = items.into_iter().collect();
        let index = self.below(items.len());
        items.into_iter().nth(index)
    }

    pub(super) fn of<T: Default, const N: usize>(&mut self, items: [T; N]) -> T {
        self.pick(items).unwrap_or_default()
    }
}
