//! Random choices that follow from a seed.

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

pub(crate) struct Dice(StdRng);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0.random_range(0..end as u32) as usize
    }

    pub(crate) fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    pub(crate) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// One of the choices with this chance in percent, or else nothing.
    pub(crate) fn maybe<T: Clone>(&mut self, chance: usize, choices: &[T]) -> Option<T> {
        self.percent(chance).then(|| self.pick(choices))
    }
}
