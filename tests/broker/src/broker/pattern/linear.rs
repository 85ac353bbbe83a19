//! Patterns that need no backtracking, on regex-lite. Their time is linear in the length of a name.

use fancy_regex::Expr;
use regex_lite::{Regex, RegexBuilder};

use super::bounds::{PatternError, Verdict};
use super::size::{anchored_elements, elements};

/// regex-lite takes about this many bytes for a state.
const STATE_SIZE: usize = 32;
/// The size of the largest compiled pattern, in bytes.
const SIZE_MAX: usize = 4 << 20;
/// A visit of a state takes as long as this many steps.
const STEPS_PER_VISIT: u64 = 4;

#[derive(Debug, Clone)]
pub(super) struct Linear {
    pub(super) regex: Regex,
    /// An upper bound on the size of the compiled pattern, in bytes.
    size: usize,
    /// The states that a match visits at most once.
    anchored_states: u64,
    /// The states that a match can visit at each byte of the name.
    floating_states: u64,
}

impl Linear {
    /// regex-lite does not tell the size of a pattern, so this doubles a limit until it fits.
    pub(super) fn new(source: &str) -> Result<Self, PatternError> {
        let too_large = RegexBuilder::new("a").size_limit(0).build().err();
        let mut size = (source.len() / 4).max(8 * STATE_SIZE).next_power_of_two();
        while size <= SIZE_MAX {
            match RegexBuilder::new(source).size_limit(size).build() {
                Ok(regex) => {
                    return Ok(Self {
                        regex,
                        size,
                        anchored_states: 0,
                        floating_states: (size / STATE_SIZE) as u64,
                    });
                }
                Err(error) if Some(&error) == too_large.as_ref() => size *= 2,
                Err(error) => return Err(PatternError::Unsupported(error.to_string())),
            }
        }
        Err(PatternError::TooLarge)
    }

    /// Takes a closer estimate of the work from the parsed pattern.
    pub(super) fn measured(mut self, expr: &Expr) -> Self {
        self.anchored_states = anchored_elements(expr);
        self.floating_states = elements(expr).saturating_sub(self.anchored_states);
        self
    }

    /// An estimate in bytes. A match keeps the position of each group for each state.
    pub(super) fn memory(&self) -> u64 {
        self.size as u64 * (1 + self.regex.captures_len() as u64)
    }

    /// An upper bound on the work of a match.
    pub(super) fn steps(&self, name: &str) -> u64 {
        let visits = self.anchored_states + self.floating_states * (name.len() as u64 + 1);
        STEPS_PER_VISIT * visits
    }

    /// Adds its work to `spent`.
    pub(super) fn test(&self, name: &str, spent: &mut u64) -> Verdict {
        *spent += self.steps(name);
        Verdict::from(self.regex.is_match(name))
    }
}
