//! Random choices that follow from a seed.

use amqp_codec::{Table, Value};
use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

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

/// A seed must give the same choices for good. ChaCha12 is a fixed algorithm, whereas the crate
/// `rand` may change its `StdRng`, and the way in which it draws from a range.
pub(super) struct Dice(ChaCha12Rng);

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Self(ChaCha12Rng::seed_from_u64(seed))
    }

    /// Canon's method: it scales a random fraction to the range, and draws more digits of that
    /// fraction only if they could carry into the result.
    pub(super) fn below(&mut self, end: usize) -> usize {
        let end = end as u32;
        let (whole, fraction) = self.scaled(end);
        let carries =
            fraction > end.wrapping_neg() && fraction.checked_add(self.scaled(end).0).is_none();
        whole as usize + usize::from(carries)
    }

    /// The high and the low half of a random number times `factor`.
    fn scaled(&mut self, factor: u32) -> (u32, u32) {
        let product = u64::from(self.0.next_u32()) * u64::from(factor);
        ((product >> 32) as u32, product as u32)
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
