//! What a report says about failures that may be no news, or no fault of the broker.

use std::collections::BTreeMap;

use crate::broker::policy;
use crate::judge::profile::{Profile, SHIPPED};
use crate::judge::report::{CheckResult, Report};
use crate::judge::verdict::{IN_PART, Verdict};
use crate::suite::checks;
use crate::wire::event::SILENCE;
use crate::wire::failure::{NOT_READ, TIMEOUT};
use crate::wire::incident::Lost;

/// `repeat` makes the command for the same run with one more option.
pub(super) fn lines(
    report: &Report,
    timeout_factor: f64,
    repeat: impl Fn(String) -> String,
) -> Vec<String> {
    let built_in: Option<(&str, Profile)> = built_in_profile(report);
    let (known, others): (Vec<&CheckResult>, Vec<&CheckResult>) = report
        .failures()
        .filter(|result| result.verdict != Verdict::NotRun)
        .partition(|result| {
            built_in
                .as_ref()
                .is_some_and(|(_, profile)| is_known(profile, result))
        });

    let mut lines: Vec<String> = checked_in_part(report);
    lines.extend(
        policy::notice(&report.queue_limits)
            .lines()
            .map(str::to_owned),
    );
    // A message that a limit has dropped shows as silence too, and no wait brings it back.
    if let Some(sign) = sign_of_slowness(report, &others).filter(|_| report.queue_limits.is_empty())
    {
        let factor: f64 = (timeout_factor * 4.0).min(1000.0);
        lines.push(format!(
            "{sign}. If a machine is busy or the broker is far away, try --timeout-factor {factor}."
        ));
    }
    if let Some((name, profile)) = built_in.filter(|_| !known.is_empty()) {
        lines.push(format!(
            "{} of the {} failures are known for {}. With its profile, only other results fail the run:",
            known.len(),
            known.len() + others.len(),
            profile.broker
        ));
        lines.push(format!("  {}", repeat(format!("--profile={name}"))));
    }
    lines
}

/// The checks that have found a broken rule which no profile knows, even if that fails no run.
pub(super) fn surprises(report: &Report) -> Vec<&CheckResult> {
    let built_in: Option<(&str, Profile)> = built_in_profile(report);
    let is_surprise = |result: &&CheckResult| match result.verdict {
        Verdict::Deviation => result.is_newer,
        Verdict::NotRun | Verdict::Unimplemented => false,
        _ => !built_in
            .iter()
            .any(|(_, profile)| is_known(profile, result)),
    };
    let broken = report
        .results
        .iter()
        .filter(|result| result.expected.is_some());
    broken.filter(is_surprise).collect()
}

/// One line for each reason.
fn checked_in_part(report: &Report) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let observed = report
        .results
        .iter()
        .filter_map(|result| result.observed.as_deref());
    for note in observed.filter(|note| note.starts_with(IN_PART)) {
        *counts.entry(note).or_default() += 1;
    }
    let line = |(note, count): (&str, usize)| format!("{count} of the checks were {note}");
    counts.into_iter().map(line).collect()
}

/// What a run without a profile says before its first check, if a profile fits the broker.
pub(super) fn opening(broker: &str, profile: Option<&str>) -> String {
    match (profile, profile_for(broker)) {
        (None, Some(name)) => format!(
            "This version of RabbitMQ is known to fail some checks. With --profile={name}, only other results fail the run.\n"
        ),
        _ => String::new(),
    }
}

/// The built-in profile of the broker's version: `rabbitmq-4.3` for `RabbitMQ 4.3.6`.
fn profile_for(broker: &str) -> Option<&'static str> {
    let version = broker.to_ascii_lowercase().replace(' ', "-");
    let mut names = SHIPPED.iter().map(|(name, _)| *name);
    names.find(|name| version.starts_with(&format!("{name}.")))
}

/// For a run without a profile, that of the broker's version.
fn built_in_profile(report: &Report) -> Option<(&'static str, Profile)> {
    if report.profile.is_some() {
        return None;
    }
    let name = profile_for(&report.broker)?;
    Some((name, Profile::load(name, &checks::all()).ok()?))
}

fn is_known(profile: &Profile, result: &CheckResult) -> bool {
    profile
        .deviation(&result.check)
        .zip(result.found.as_deref())
        .is_some_and(|(deviation, found)| deviation.covers(found))
}

fn sign_of_slowness(report: &Report, failures: &[&CheckResult]) -> Option<String> {
    let waited: usize = failures
        .iter()
        .filter_map(|result| result.found.as_deref())
        // A script has a result for each step.
        .filter(|found| {
            [SILENCE, TIMEOUT, NOT_READ]
                .iter()
                .any(|sign| found.ends_with(sign))
        })
        .count();
    let stalled: bool = report
        .incidents
        .iter()
        .any(|incident| incident.lost == Lost::StoppedServing && incident.culprits.is_empty());
    match (waited, stalled) {
        (0, false) => None,
        (0, true) => Some("The broker did not answer in time".to_owned()),
        _ => Some(format!("{waited} checks got no answer in time")),
    }
}
