//! The form of a report in JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::circumstance::{Circumstance, NEWER};
use super::{CheckResult, Report};
use crate::judge::check::Level;
use crate::judge::labels::Labels;
use crate::judge::verdict::Verdict;
use crate::wire::damage::Damage;
use crate::wire::ending::Ended;
use crate::wire::incident::Incident;

/// The fields of [`Report`], and the damage of its results.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredReport {
    broker: String,
    target: String,
    profile: Option<String>,
    strict: bool,
    seconds: f64,
    results: Vec<CheckResult>,
    #[serde(default)]
    incidents: Vec<Incident>,
    edition: Option<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    queue_limits: Vec<String>,
    /// By the labels of the results.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    damage: BTreeMap<String, Damage>,
}

impl From<Report> for StoredReport {
    fn from(report: Report) -> Self {
        let damage = |result: &CheckResult| Some((result.label(), result.damage?));
        Self {
            damage: report.results.iter().filter_map(damage).collect(),
            broker: report.broker,
            target: report.target,
            profile: report.profile,
            strict: report.strict,
            seconds: report.seconds,
            results: report.results,
            incidents: report.incidents,
            edition: report.edition,
            queue_limits: report.queue_limits,
        }
    }
}

impl From<StoredReport> for Report {
    fn from(mut stored: StoredReport) -> Self {
        for result in &mut stored.results {
            result.damage = stored.damage.get(&result.label()).copied();
        }
        Self {
            broker: stored.broker,
            target: stored.target,
            profile: stored.profile,
            strict: stored.strict,
            seconds: stored.seconds,
            results: stored.results,
            incidents: stored.incidents,
            edition: stored.edition,
            queue_limits: stored.queue_limits,
        }
    }
}

/// The fields of [`CheckResult`] that are written. The others follow from their texts.
#[derive(Deserialize)]
pub(super) struct StoredResult {
    check: String,
    chopped: bool,
    level: Level,
    source: String,
    rule: String,
    verdict: Verdict,
    expected: Option<String>,
    found: Option<String>,
    detail: Option<String>,
    observed: Option<String>,
    reason: Option<String>,
    instead: Option<Vec<String>>,
    endings: Vec<Ended>,
    seconds: f64,
    transcript: String,
}

impl From<StoredResult> for CheckResult {
    fn from(stored: StoredResult) -> Self {
        let says_newer = stored
            .reason
            .as_ref()
            .is_some_and(|reason| reason.starts_with(NEWER));
        let mut result = Self {
            order: 0,
            damage: None,
            labels: Labels::default(),
            circumstance: None,
            is_newer: says_newer && stored.instead.is_none(),
            check: stored.check,
            chopped: stored.chopped,
            level: stored.level,
            source: stored.source,
            rule: stored.rule,
            verdict: stored.verdict,
            expected: stored.expected,
            found: stored.found,
            detail: stored.detail,
            observed: stored.observed,
            reason: stored.reason,
            instead: stored.instead,
            endings: stored.endings,
            seconds: stored.seconds,
            transcript: stored.transcript,
        };
        result.circumstance = Circumstance::read(&result);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::check::{Source, check};
    use crate::judge::profile::Profile;
    use crate::judge::report::CaseName;
    use crate::wire::failure::Failure;

    #[test]
    fn a_stored_result_keeps_its_circumstance() {
        let check = check("x/a").must(Source::Own("none"), "made up");
        let check = check.run(async |_| Ok(()));
        // This text must not be taken for a circumstance.
        let failure = Failure::new("an answer", "needs time");
        let failed = CheckResult::unexcused(0, &check, Some(failure), None, None);
        let changed = |change: &dyn Fn(&mut CheckResult)| {
            let mut result = failed.clone();
            change(&mut result);
            result
        };
        let case = |chopped| CaseName {
            check: "x/b".to_owned(),
            chopped,
        };
        let results = [
            failed.clone(),
            changed(&|result| result.blame(&failed)),
            changed(&|result| result.blame_limit("too many".to_owned())),
            changed(&CheckResult::mark_as_small),
            changed(&CheckResult::skip_over_tls),
            failed.clone().seen(Circumstance::InTeardownOf(case(true))),
            failed.clone().seen(Circumstance::During(case(false))),
            CheckResult::unsupported(0, &check, "unsupported: confirms"),
        ];

        let older = Profile::new("B".to_owned(), Vec::new());
        for result in results {
            for result in [result.clone(), result.excused(Some(&older))] {
                let json = serde_json::to_string(&result).expect("JSON");
                let read: CheckResult = serde_json::from_str(&json).expect("a result");
                assert_eq!(read, result);
            }
        }
    }
}
