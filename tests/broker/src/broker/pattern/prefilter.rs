//! Rules out most pairs of a pattern and a name without running the pattern: `^svc-12\.` cannot
//! match a name that lacks `c-1`.

use fancy_regex::{Expr, LookAround};

/// Literal text is compared in fragments of up to this many bytes.
const FRAGMENT_MAX: usize = 3;
const HASH_BITS: u32 = 14;

/// The hashes of all fragments of a name.
pub(super) struct Fragments([u64; (1 << HASH_BITS) / 64]);

impl Fragments {
    pub(super) fn of(name: &[u8]) -> Self {
        let mut words = [0; (1 << HASH_BITS) / 64];
        for fragment in (1..=FRAGMENT_MAX).flat_map(|length| name.windows(length)) {
            let hash = usize::from(hash(fragment));
            words[hash / 64] |= 1 << (hash % 64);
        }
        Self(words)
    }

    fn contains(&self, hash: u16) -> bool {
        let hash = usize::from(hash);
        self.0[hash / 64] & (1 << (hash % 64)) != 0
    }
}

/// Ignores case, so that the filter holds under `(?i)` too.
fn hash(fragment: &[u8]) -> u16 {
    let bytes = fragment.iter().map(u8::to_ascii_lowercase);
    let number = bytes.fold(1, |number, byte| number << 8 | u32::from(byte));
    (number.wrapping_mul(0x9E37_79B1) >> (u32::BITS - HASH_BITS)) as u16
}

/// What a name must contain if the pattern matches it. The default admits every name.
#[derive(Debug, Default)]
pub(super) struct Prefilter {
    /// All of these fragments.
    hashes: Vec<u16>,
    /// One alternative of each of these.
    choices: Vec<Vec<Prefilter>>,
}

impl Prefilter {
    pub(super) fn of(expr: &Expr) -> Self {
        let mut filter = Self::default();
        let mut text = Vec::new();
        filter.require(expr, &mut text);
        filter.end_text(&mut text);

        // Sorting by hash also mixes the fragments, so a prefix that all names share costs little.
        filter.hashes.sort_unstable();
        filter.hashes.dedup();
        filter
    }

    /// `text` is the literal text that comes directly before `expr`.
    fn require(&mut self, expr: &Expr, text: &mut Vec<u8>) {
        match expr {
            Expr::Literal { val, .. } => text.extend(val.bytes()),
            Expr::LiteralBytes { bytes } => text.extend(bytes),
            Expr::Concat(parts) => parts.iter().for_each(|part| self.require(part, text)),
            Expr::Alt(alternatives) => {
                self.end_text(text);
                self.choices
                    .push(alternatives.iter().map(Self::of).collect());
            }
            Expr::Repeat { child, lo: 1.., .. }
            | Expr::LookAround(child, LookAround::LookAhead) => {
                self.end_text(text);
                self.require(child, text);
                self.end_text(text);
            }
            _ => self.end_text(text),
        }
    }

    fn end_text(&mut self, text: &mut Vec<u8>) {
        let fragments = text.windows(text.len().clamp(1, FRAGMENT_MAX));
        self.hashes.extend(fragments.map(hash));
        text.clear();
    }

    /// Whether the pattern can match the name. Adds its work to `steps`.
    pub(super) fn admits(&self, name: &Fragments, steps: &mut u64) -> bool {
        let missing = self.hashes.iter().position(|hash| !name.contains(*hash));
        *steps += 1 + missing.unwrap_or(self.hashes.len()) as u64 / 4;
        let mut choices = self.choices.iter();
        missing.is_none()
            && choices.all(|choice| choice.iter().any(|filter| filter.admits(name, steps)))
    }
}
