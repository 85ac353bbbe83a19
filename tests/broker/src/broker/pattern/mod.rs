//! Matches the patterns of policies and permissions as RabbitMQ does, in bounded time and memory.
//!
//! The README lists the limits.

mod budget;
mod cost;
mod longest_path;
mod syntax;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pcre2::bytes::Regex;

pub(crate) use budget::{Budget, OutOfTime, Work};
pub use syntax::PatternError;
pub(crate) use syntax::{Source, check_size};

/// The memory of all compiled patterns of the policies of a broker or an export, in bytes.
const MEMORY_MAX: usize = 256 << 20;
/// After this time on one name, no further pattern runs.
const NAME_TIME_MAX: Duration = Duration::from_secs(10);
/// The error code of `pcre2.h` for a match that has used up its steps.
const MATCH_LIMIT: i32 = -47;

/// Whether a pattern matches a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Match,
    NoMatch,
    /// Finding out would take too long. RabbitMQ takes this for no match, but its limit depends on
    /// its version.
    Undecided,
    /// The match has used up its steps, and got fewer than on RabbitMQ because each is so long.
    TooSlow,
}

/// A compiled pattern.
#[derive(Debug, Clone)]
pub(crate) struct Pattern {
    regex: Arc<Regex>,
    /// The limit on the steps from each position in a name.
    steps: usize,
}

impl Pattern {
    pub(crate) fn new(source: &Source) -> Self {
        let steps = cost::steps(source.as_str());
        let regex = Arc::new(source.compile(steps));
        Self { regex, steps }
    }

    pub(crate) fn test(&self, name: &[u8]) -> Verdict {
        // The steps are too many for a longer text, as `x-dead-letter-exchange` can be.
        if name.len() > cost::NAME_MAX {
            return Verdict::Undecided;
        }

        // With `is_match`, each pattern would keep the memory of its longest match.
        let mut scratch = self.regex.capture_locations();
        match self.regex.captures_read(&mut scratch, name) {
            Ok(Some(_)) => Verdict::Match,
            Ok(None) => Verdict::NoMatch,
            Err(error) if error.code() == MATCH_LIMIT && self.steps < cost::STEPS_MAX => {
                Verdict::TooSlow
            }
            Err(_) => Verdict::Undecided,
        }
    }
}

/// Compiles the patterns of policies within one limit on their memory. Equal patterns share it.
#[derive(Clone, Default)]
pub(crate) struct Compiler {
    known: HashMap<String, Pattern>,
    memory: usize,
}

impl Compiler {
    pub(crate) fn policy(&mut self, text: &str) -> Result<Pattern, PatternError> {
        if let Some(known) = self.known.get(text) {
            return Ok(known.clone());
        }

        let source = Source::new(text)?;
        self.memory += cost::memory(source.as_str());
        if self.memory > MEMORY_MAX {
            return Err(PatternError::TooLarge);
        }

        let pattern = Pattern::new(&source);
        self.known.insert(text.to_owned(), pattern.clone());
        Ok(pattern)
    }
}

/// Tests one name against patterns, within one limit on their time.
pub(crate) struct Matcher<'n> {
    name: &'n [u8],
    deadline: Instant,
}

impl<'n> Matcher<'n> {
    pub(crate) fn new(name: &'n [u8]) -> Self {
        let deadline = Instant::now() + NAME_TIME_MAX;
        Self { name, deadline }
    }

    pub(crate) fn test(&self, pattern: &Pattern) -> Verdict {
        match Instant::now() < self.deadline {
            true => pattern.test(self.name),
            false => Verdict::Undecided,
        }
    }
}
