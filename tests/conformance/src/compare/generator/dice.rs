//! Random choices that follow from a seed.

use amqp_codec::{Table, Value};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

pub(super) struct Dice(StdRng);

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0.random_range(0..end as u32) as usize
    }

    pub(super) fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// One of the choices with this chance in percent, or else nothing.
    pub(super) fn maybe<T: Clone>(&mut self, chance: usize, choices: &[T]) -> Option<T> {
        self.percent(chance).then(|| self.pick(choices))
    }

    /// With this chance in percent, sets an entry to one of the choices.
    pub(super) fn set<'v, T: Clone + Into<Value<'v>>>(
        &mut self,
        table: &mut Table<'static>,
        key: &'v str,
        chance: usize,
        choices: &[T],
    ) {
        if let Some(value) = self.maybe(chance, choices) {
            set(table, key, value);
        }
    }
}

pub(super) fn set<'v>(table: &mut Table<'static>, key: &'v str, value: impl Into<Value<'v>>) {
    table.remove(key);
    table.insert(key, value).expect("the key is short");
}
