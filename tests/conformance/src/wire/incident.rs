//! The broker went down during a run, or stopped serving: what is known of it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::output::lines::some_of;

/// How a broker is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lost {
    /// It accepts no connection any more, or ends each at once.
    WentDown,
    /// It accepts connections, but does not declare, route and give out messages any more, as it did before.
    StoppedServing,
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WentDown => "the broker went down",
            Self::StoppedServing => "the broker stopped serving",
        })
    }
}

/// One time that the broker was lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// How.
    pub lost: Lost,
    /// The checks that were under way at its last sign of life.
    pub under_way: Vec<String>,
    /// The checks that began after it and were connected. One of these can have done it, too.
    #[serde(default)]
    pub later: Vec<String>,
    /// All these checks ran again, each by itself, and the broker went on.
    #[serde(default)]
    pub cleared: bool,
    /// Those of the checks that did it again when each ran by itself.
    pub culprits: Vec<String>,
    /// Why the broker could not be restarted, if that was tried and failed.
    pub not_restarted: Option<String>,
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.lost)?;
        let suspects = [
            ("under way", &self.under_way),
            ("begun after its last sign of life", &self.later),
        ];
        for (when, checks) in suspects {
            if !checks.is_empty() {
                write!(f, "; {when}: {}", some_of(checks))?;
            }
        }
        match self.culprits.as_slice() {
            [] if self.cleared => write!(f, "; by itself none of these does it")?,
            [] => {}
            culprits => write!(
                f,
                "; by itself each of these does it: {}",
                some_of(culprits)
            )?,
        }
        match &self.not_restarted {
            Some(why) => write!(f, "; it was not restarted: {why}"),
            None => Ok(()),
        }
    }
}
