use std::collections::BTreeMap;

use super::{CheckResult, Report};
use crate::judge::profile::{Deviation, Profile};
use crate::judge::verdict::Verdict;
use crate::output::escape;

/// A first profile of the broker, as TOML: all that it does not pass, to be gone through by a person. Against it the same
/// run passes. It has the edition of the report.
///
/// # Errors
/// It cannot be written as TOML.
pub fn first_profile(report: &Report) -> Result<String, toml::ser::Error> {
    let mut checks: BTreeMap<&str, Vec<&CheckResult>> = BTreeMap::new();
    for result in &report.results {
        checks.entry(&result.check).or_default().push(result);
    }
    // A check that passes in one way and fails in the other has no deviation that would hold for both.
    let deviations = checks
        .into_values()
        .filter(|results| results.iter().all(|it| deviates(it)))
        .map(|results| deviation(&results));
    let profile = Profile::new(escape::line(&report.broker), deviations.collect());
    let mut text = toml::to_string(&profile.with_edition(report.edition))?;
    if report.results.iter().any(CheckResult::is_small) {
        text += "\n# The heavy checks ran small, so the deviations that need --full-size are missing.\n";
    }
    Ok(text)
}

fn deviates(result: &CheckResult) -> bool {
    let was_run = result.verdict != Verdict::NotRun && !result.is_unsupported();
    result.found.is_some() && was_run && result.needs().is_none()
}

fn deviation(results: &[&CheckResult]) -> Deviation {
    let mut instead: Vec<String> = results
        .iter()
        .filter_map(|it| it.found.as_deref().map(escape::line))
        .collect();
    instead.sort();
    instead.dedup();
    let first = results[0];
    let expected = first.expected.as_deref().unwrap_or("something else");
    Deviation {
        check: first.check.clone(),
        instead,
        reason: match first.reason.as_ref().filter(|_| !first.is_newer) {
            Some(known) => escape::lines(known),
            None => escape::line(&format!("to be looked into; expected {expected}")),
        },
    }
}
