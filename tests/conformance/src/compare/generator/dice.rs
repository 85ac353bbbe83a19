//! Random choices that follow from a seed.

use amqp_codec::{Table, Value};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

/// How often something happens, in percent.
#[derive(Clone, Copy)]
pub(super) enum Chance {
    Never = 0,
    Rarely = 3,
    Seldom = 10,
    Sometimes = 25,
    Often = 40,
    Usually = 65,
    Mostly = 85,
    Always = 100,
}

pub(super) struct Dice(StdRng);

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0.random_range(0..end as u32) as usize
    }

    pub(super) fn roll(&mut self, chance: Chance) -> bool {
        self.below(Chance::Always as usize) < chance as usize
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// One of the choices with this chance, or else nothing.
    pub(super) fn maybe<T: Clone>(&mut self, chance: Chance, choices: &[T]) -> Option<T> {
        self.roll(chance).then(|| self.pick(choices))
    }

    /// With this chance, sets an entry to one of the choices.
    pub(super) fn set<'v, T: Clone + Into<Value<'v>>>(
        &mut self,
        table: &mut Table<'static>,
        key: &'v str,
        chance: Chance,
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
