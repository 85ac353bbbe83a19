//! Random choices that depend on one seed.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A source of choices. Each part of a simulation has its own, so that its choices do not depend on those of other
/// parts.
pub(crate) struct Random(SmallRng);

impl Random {
    /// The source of one part, by its name and number.
    pub(crate) fn of(seed: u64, part: &str, number: u64) -> Self {
        let mut mixed = seed ^ 0x51ED_270B_7F4A_7C15;
        for byte in part.bytes().map(u64::from).chain([number]) {
            mixed = (mixed ^ byte)
                .wrapping_mul(0x9E37_79B9_7F4A_7C15)
                .rotate_left(29);
        }
        Random(SmallRng::seed_from_u64(mixed))
    }

    /// A source for another part.
    pub(crate) fn fork(&mut self) -> Self {
        Random(SmallRng::seed_from_u64(self.0.random()))
    }

    /// From `least` to `most`, both included.
    pub(crate) fn between(&mut self, least: u64, most: u64) -> u64 {
        self.0.random_range(least..=most)
    }

    /// An index for this many items.
    pub(crate) fn index(&mut self, len: usize) -> usize {
        self.0.random_range(0..len)
    }

    /// True in this many of a thousand cases.
    pub(crate) fn chance(&mut self, per_mille: u32) -> bool {
        per_mille > 0 && self.0.random_range(0..1000) < per_mille
    }

    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }

    /// A duration of up to this many milliseconds.
    pub(crate) fn millis(&mut self, most: u64) -> Duration {
        Duration::from_millis(self.between(0, most))
    }
}
