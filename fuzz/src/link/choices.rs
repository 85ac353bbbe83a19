//! Reads the fuzzer's bytes as choices. After the last byte, each choice is the first alternative.

use arbitrary::{Arbitrary, Unstructured};

pub struct Choices<'a>(Unstructured<'a>);

impl<'a> Choices<'a> {
    pub fn new(data: &'a [u8]) -> Self {
        Choices(Unstructured::new(data))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn any<T: Arbitrary<'a> + Default>(&mut self) -> T {
        self.0.arbitrary().unwrap_or_default()
    }

    /// A number below `count`, which is at most 256.
    pub fn below(&mut self, count: usize) -> usize {
        usize::from(self.any::<u8>()) % count
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == count - 1
    }

    pub fn pick<T: Clone>(&mut self, alternatives: &[T]) -> T {
        alternatives[self.below(alternatives.len())].clone()
    }

    /// One of the bounds, or a number next to it.
    pub fn near(&mut self, bounds: &[usize]) -> usize {
        let bound: usize = self.pick(bounds);
        self.pick(&[bound, bound.saturating_sub(1), bound.saturating_add(1)])
    }

    /// A field of a method: mostly near one of the bounds. Below 0 lies the largest value.
    pub fn field(&mut self, bounds: &[u32]) -> u32 {
        if self.one_in(8) {
            return self.any();
        }
        let bound: u32 = self.pick(bounds);
        bound.wrapping_add_signed(self.pick(&[0, -1, 1]))
    }

    /// A few bytes of the input.
    pub fn bytes(&mut self) -> &'a [u8] {
        let len: usize = self.below(8);
        self.0.bytes(len).unwrap_or_default()
    }
}
