//! The time that all patterns of the definitions may take together.
//!
//! This needs a clock. PCRE2 does not tell how many steps a match took, and the worst case of an
//! ordinary pattern is thousands of times its real cost.

use std::time::{Duration, Instant};

/// The time that even the smallest definitions have.
const TIME_MIN: Duration = Duration::from_secs(20);
const TIME_MAX: Duration = Duration::from_mins(5);
/// One piece of work counts for no more than this, because the process may have been paused.
const CHARGE_MAX: Duration = Duration::from_secs(5);

/// Each piece of work adds far more time than it usually takes, even in a debug build. So large
/// definitions load on a busy machine, and slow patterns are refused early.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Work {
    Compile {
        bytes: usize,
    },
    /// One of the matches for a name, which meets so many `patterns`. This one has so many `bytes`.
    Match {
        patterns: usize,
        bytes: usize,
    },
}

/// The budget is used up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OutOfTime;

#[derive(Debug, Clone)]
pub(crate) struct Budget {
    allowed: Duration,
    spent: Duration,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            allowed: TIME_MIN,
            spent: Duration::ZERO,
        }
    }
}

impl Budget {
    #[cfg(test)]
    pub(crate) const USED_UP: Self = Self {
        allowed: TIME_MAX,
        spent: TIME_MAX,
    };

    /// Nothing can interrupt `run`, so its own time must be bounded.
    pub(crate) fn spend<T>(&mut self, work: Work, run: impl FnOnce() -> T) -> Result<T, OutOfTime> {
        let began = Instant::now();
        let result = run();
        self.charge(work, began.elapsed())?;
        Ok(result)
    }

    pub(super) fn charge(&mut self, work: Work, time: Duration) -> Result<(), OutOfTime> {
        self.allowed = TIME_MAX.min(self.allowed + work.allowance());
        self.spent += time.min(CHARGE_MAX);
        match self.spent < self.allowed {
            true => Ok(()),
            false => Err(OutOfTime),
        }
    }
}

impl Work {
    fn allowance(self) -> Duration {
        let microseconds = match self {
            Self::Compile { bytes } => 1000 + bytes,
            // The matches share a millisecond for their name, in case one of them backtracks.
            Self::Match { patterns, bytes } => 20 + bytes + 1000 / patterns.max(1),
        };
        Duration::from_micros(microseconds as u64)
    }
}
