//! The option `--generator` of `compare` and `fuzz`.

use std::fmt;

use clap::ValueEnum;

/// What makes steps from a seed, by the release that brought it.
///
/// Saved commands rely on these steps, so a generator never changes, and neither does the default.
#[derive(Debug, Clone, Copy, Default, ValueEnum)]
pub(super) enum Generator {
    #[default]
    #[value(name = "0.1.7")]
    V0_1_7,
}

impl fmt::Display for Generator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V0_1_7 => "0.1.7",
        })
    }
}
