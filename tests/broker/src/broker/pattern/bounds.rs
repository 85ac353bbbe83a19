//! The limits on patterns, and the answers that say that one was reached. The README lists them.

/// The length of the longest pattern, in bytes.
pub(super) const TEXT_MAX: usize = 128 << 10;
/// The estimated memory of all compiled patterns of a broker or an export, in bytes.
pub(super) const MEMORY_MAX: u64 = 256 << 20;
/// The length of the longest name of a queue or exchange, in bytes.
pub(super) const NAME_MAX: usize = 255;
/// The most work of one attempt to match a name against a pattern.
pub(super) const MATCH_STEPS_MAX: u64 = 1 << 25;
/// After this much work on one name, no further pattern runs.
pub(super) const NAME_STEPS_MAX: u64 = 1 << 27;
/// The most work on all names of the definitions. Steps are an upper estimate, of which an ordinary
/// match takes a small part, so this limit is far above what a file is expected to need.
pub(crate) const FILE_STEPS_MAX: u64 = 1 << 40;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PatternError {
    /// The pattern is too large, alone or together with those before it.
    TooLarge,
    /// With the reason.
    Unsupported(String),
}

/// Whether a pattern matches a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Match,
    NoMatch,
    /// Finding out would take too long.
    Undecided,
}

impl From<bool> for Verdict {
    fn from(is_match: bool) -> Self {
        if is_match { Self::Match } else { Self::NoMatch }
    }
}
