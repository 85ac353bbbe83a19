//! Why a result is not the plain outcome of its check.

use std::fmt;

use super::{CheckResult, label};
use crate::judge::verdict::Verdict;

// Stored results have only these texts, so they must not change.
const NEEDS: &str = "needs ";
const IN_TEARDOWN_OF: &str = "in the teardown of ";
const DURING: &str = "during ";
pub(crate) const UNSUPPORTED: &str = "unsupported";
const LIMIT: &str = "a limit of the broker";
const SMALL: &str = "a heavy check runs small without --full-size";
const BARE_TCP: &str = "it needs bare TCP";
/// Begins the reason for the deviation of a check that the profile cannot know.
pub(super) const NEWER: &str = "newer than the profile, which ";

/// Its text is in what the result has `found` or `observed`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Circumstance {
    /// The check could not be set up, and the one with this name is to blame.
    Needs(String),
    /// The rule was broken in the teardown of this check.
    InTeardownOf(CaseName),
    /// The observer has seen the rule broken during this check.
    During(CaseName),
    /// The check needs what a client does not offer.
    Unsupported,
    /// The check needs more than the operator allows. The detail is the broker's text.
    Limit,
    /// A heavy check has run small.
    Small,
    /// The check cannot run over TLS.
    BareTcp,
}

/// One run of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CaseName {
    pub(crate) check: String,
    pub(crate) chopped: bool,
}

impl CaseName {
    fn of_label(label: &str) -> Self {
        let name = label.split_once(' ').map(|(name, _)| name);
        Self {
            check: name.unwrap_or(label).to_owned(),
            chopped: name.is_some(),
        }
    }
}

impl fmt::Display for CaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&label(&self.check, self.chopped))
    }
}

impl fmt::Display for Circumstance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Needs(check) => write!(f, "{NEEDS}{check}"),
            Self::InTeardownOf(case) => write!(f, "{IN_TEARDOWN_OF}{case}"),
            Self::During(case) => write!(f, "{DURING}{case}"),
            Self::Unsupported => f.write_str(UNSUPPORTED),
            Self::Limit => f.write_str(LIMIT),
            Self::Small => f.write_str(SMALL),
            Self::BareTcp => f.write_str(BARE_TCP),
        }
    }
}

impl Circumstance {
    /// What the texts of a stored result say.
    pub(super) fn read(result: &CheckResult) -> Option<Self> {
        // What is found against an expectation is the check's own text.
        let found = result
            .found
            .as_deref()
            .filter(|_| result.expected.is_none());
        let found = found.unwrap_or_default();
        let observed = result.observed.as_deref().unwrap_or_default();

        if let Some(check) = found.strip_prefix(NEEDS) {
            return Some(Self::Needs(check.to_owned()));
        }
        if let Some(label) = observed.strip_prefix(IN_TEARDOWN_OF) {
            return Some(Self::InTeardownOf(CaseName::of_label(label)));
        }
        if let Some(label) = observed.strip_prefix(DURING) {
            return Some(Self::During(CaseName::of_label(label)));
        }
        match result.verdict {
            Verdict::Unimplemented if found.starts_with(UNSUPPORTED) => Some(Self::Unsupported),
            Verdict::NotRun if found == LIMIT => Some(Self::Limit),
            Verdict::NotRun if found == BARE_TCP => Some(Self::BareTcp),
            _ => observed.ends_with(SMALL).then_some(Self::Small),
        }
    }
}
