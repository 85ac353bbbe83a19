//! What a run has found, for people and for programs.

mod breaches;
mod circumstance;
mod html;
mod junit;
mod profile;
mod result;
mod risk;
mod stored;
pub(crate) mod text;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::judge::edition;
use crate::judge::verdict::Verdict;
use crate::wire::ending::Ending;
use crate::wire::incident::Incident;

pub(crate) use breaches::Breaches;
pub(crate) use circumstance::{CaseName, Circumstance, UNSUPPORTED};
pub use html::matrix;
pub use junit::junit;
pub use profile::first_profile;
pub use result::CheckResult;
pub(crate) use result::label;
use stored::StoredReport;
pub use text::{causes, failure, table};

/// The target of a run with a client.
pub(crate) const ADAPTER: &str = "adapter";

/// How many of these results there are for each thing that was found.
pub(crate) fn count_by_found<'a>(
    results: impl Iterator<Item = &'a CheckResult>,
) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for result in results {
        *counts
            .entry(result.found.as_deref().unwrap_or_default())
            .or_default() += 1;
    }
    counts
}

/// A whole run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredReport", into = "StoredReport")]
#[non_exhaustive]
pub struct Report {
    /// What the broker, or the client, calls itself: product and version.
    pub broker: String,
    /// Where the broker is, without the password. For a client it is `adapter`.
    pub target: String,
    /// The profile it was held against.
    pub profile: Option<String>,
    /// Whether everything counts, and not only what binds.
    pub strict: bool,
    /// How long the run took.
    pub seconds: f64,
    /// What became of each check.
    pub results: Vec<CheckResult>,
    /// The times that the broker was lost.
    pub incidents: Vec<Incident>,
    /// The edition of the suite that ran. A stored result of edition 1 or 2 does not name it.
    pub edition: Option<u32>,
    /// What the broker's queues have shown of limits that the run did not ask for.
    pub queue_limits: Vec<String>,
}

impl Report {
    /// A report of this edition of the suite, of a run that had no profile and was not strict.
    pub fn new(broker: String, target: String, results: Vec<CheckResult>) -> Self {
        Self {
            broker,
            target,
            profile: None,
            strict: false,
            seconds: 0.0,
            results,
            incidents: Vec::new(),
            edition: Some(edition::LATEST),
            queue_limits: Vec::new(),
        }
    }

    /// Whether a client was checked, and not a broker.
    pub(crate) fn is_of_client(&self) -> bool {
        self.target == ADAPTER
    }

    /// The heading of the column with this verdict.
    pub(crate) fn heading(&self, verdict: Verdict) -> String {
        match verdict == Verdict::Unimplemented && self.is_of_client() {
            true => UNSUPPORTED.to_owned(),
            false => verdict.to_string(),
        }
    }

    /// How many checks have this verdict.
    pub fn count(&self, verdict: Verdict) -> usize {
        let has = |result: &&CheckResult| result.verdict == verdict;
        self.results.iter().filter(has).count()
    }

    /// The results that make the run fail.
    pub fn failures(&self) -> impl Iterator<Item = &CheckResult> {
        let strict = self.strict;
        self.results
            .iter()
            .filter(move |result| result.fails(strict))
    }

    /// The checks that were not run; what is found says why.
    pub fn not_run(&self) -> impl Iterator<Item = &CheckResult> {
        let results = self.results.iter();
        results.filter(|result| result.verdict == Verdict::NotRun)
    }

    /// Why checks were not run, and how many for each reason.
    pub fn not_run_by_reason(&self) -> BTreeMap<&str, usize> {
        count_by_found(self.not_run())
    }

    /// The groups, in the order of the checks.
    pub fn groups(&self) -> Vec<&str> {
        let mut groups = Vec::new();
        for result in &self.results {
            if !groups.contains(&result.group()) {
                groups.push(result.group());
            }
        }
        groups
    }

    /// How the connections and channels of all checks ended, by kind: `40 as asked, 12 right code`.
    pub fn closings(&self) -> String {
        let mut kinds: BTreeMap<usize, (&str, usize)> = BTreeMap::new();
        for ended in self.results.iter().flat_map(|result| &result.endings) {
            let (at, name) = match ended.ending {
                Ending::AsAsked => (0, "as asked"),
                Ending::RightCode(_) => (1, "right code"),
                Ending::WrongCode(_) => (2, "wrong code"),
                Ending::Unclean => (3, "unclean"),
                Ending::Reset => (4, "reset"),
                Ending::NotEnded => (5, "not ended"),
            };
            kinds.entry(at).or_insert((name, 0)).1 += 1;
        }
        let kinds: Vec<String> = kinds
            .into_values()
            .map(|(name, count)| format!("{count} {name}"))
            .collect();
        kinds.join(", ")
    }
}
