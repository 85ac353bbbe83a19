//! What is at stake when the rule of a check is broken. It orders the report.

use std::fmt;

use serde::Deserialize;

/// The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Harm {
    /// Messages are lost or duplicated, or their sender is told something false about them.
    Messages,
    /// A peer that keeps to the protocol meets the fault.
    Valid,
    /// Only invalid input shows the fault.
    Invalid,
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Messages => "messages are at risk",
            Self::Valid => "valid input shows it",
            Self::Invalid => "only invalid input shows it",
        })
    }
}
