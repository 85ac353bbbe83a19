//! What a check's outcome counts as.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::judge::check::{Check, Level};
use crate::judge::profile::Profile;
use crate::wire::failure::{Failure, FailureKind};

/// What a check observes begins with this if the broker's setting has cut it short. The reason follows.
pub(crate) const IN_PART: &str = "not checked in full: ";

/// A profile lists this beside a fault that shows only in some runs.
const PASSES: &str = "passes";

/// What a check's outcome counts as.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// As the rule says.
    Passed,
    /// The specification is silent, and this is what the broker does.
    Informational,
    /// A known deviation: the profile says what the broker does instead, and why.
    Deviation,
    /// The broker says that it does not do this.
    Unimplemented,
    /// A SHOULD is not kept; or the broker has no answer where the specification leaves the answer open.
    NonStrict,
    /// An extension or a promise of RabbitMQ that the broker does not have. It counts for a broker that has a profile.
    /// In a run, an extension that the broker announces has [`Failed`](Self::Failed) instead.
    Extension,
    /// Nothing is known: the broker went away before, or the user asked for the end.
    NotRun,
    /// A rule is broken. In a run, a check of any level has this verdict if it finds damage to a message.
    Failed,
    /// The profile knows a deviation, but the broker passes, or deviates in another way.
    StaleDeviation,
}

impl Verdict {
    /// All of them, the best first.
    pub const ALL: [Self; 9] = [
        Self::Passed,
        Self::Informational,
        Self::Deviation,
        Self::Unimplemented,
        Self::NonStrict,
        Self::Extension,
        Self::NotRun,
        Self::Failed,
        Self::StaleDeviation,
    ];

    /// Whether it makes the run fail.
    pub fn fails(self, strict: bool) -> bool {
        match self {
            Self::Passed | Self::Informational | Self::Deviation => false,
            Self::Unimplemented | Self::NonStrict | Self::Extension => strict,
            Self::NotRun | Self::Failed | Self::StaleDeviation => true,
        }
    }

    /// What it is that a check failed in this way, or did not fail. `observed` is what the check told where the
    /// specification is silent. Without a profile the specification alone decides.
    pub fn of(
        check: &Check,
        failure: Option<&Failure>,
        observed: bool,
        profile: Option<&Profile>,
    ) -> Self {
        let deviation = profile.and_then(|profile| profile.deviation(check.name));
        match (failure, deviation) {
            (Some(failure), Some(deviation)) if deviation.covers(&failure.found) => Self::Deviation,
            (None, Some(deviation)) if deviation.covers(PASSES) => Self::Passed,
            (_, Some(_)) => Self::StaleDeviation,
            (None, None) if observed => Self::Informational,
            (None, None) => Self::Passed,
            (Some(failure), None) => match (failure.kind, check.level) {
                (FailureKind::Fatal, _) | (FailureKind::Broken, Level::Must) => Self::Failed,
                (FailureKind::Unimplemented, _) => Self::Unimplemented,
                (FailureKind::NotStrict, _)
                | (FailureKind::Broken, Level::Should | Level::Silent) => Self::NonStrict,
                (FailureKind::Broken, Level::RabbitMq) => match profile {
                    Some(_) => Self::Failed,
                    None => Self::Extension,
                },
            },
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Passed => "passed",
            Self::Informational => "informational",
            Self::Deviation => "deviation",
            Self::Unimplemented => "unimplemented",
            Self::NonStrict => "non-strict",
            Self::Extension => "extension",
            Self::NotRun => "not run",
            Self::Failed => "failed",
            Self::StaleDeviation => "stale deviation",
        })
    }
}
