//! The form of a report in JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{CheckResult, Report};
use crate::damage::Damage;
use crate::incident::Incident;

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
