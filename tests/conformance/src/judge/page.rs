//! The report for people: the causes on one screen, their details, the table, and the sum.

use crate::judge::arguments::{Common, Plan};
use crate::judge::edition;
use crate::judge::profile::Profile;
use crate::judge::report::{self, CheckResult, Report, text};
use crate::judge::status::lost_without_cause;
use crate::judge::verdict::Verdict;
use crate::output::escape;
use crate::output::lines::{cut, wrapped};
use crate::wire::extension::SWITCHED_OFF;

/// The results that the report shows one by one.
pub(crate) fn shown<'a>(
    common: &Common,
    report: &'a Report,
) -> impl Iterator<Item = &'a CheckResult> {
    report.results.iter().filter(move |it| is_shown(common, it))
}

fn is_shown(common: &Common, result: &CheckResult) -> bool {
    match result.verdict {
        Verdict::Passed => false,
        Verdict::Unimplemented if result.found.as_deref() == Some(SWITCHED_OFF) => true,
        // Only an adapter's mistake has an expectation.
        Verdict::NotRun => result.needs().is_some() || result.expected.is_some(),
        _ => common.verbose || result.fails(common.strict) || result.is_alarming(),
    }
}

pub(crate) fn first_screen(title: &str, overview: &str) -> String {
    format!("{}\n{overview}", cut(title, 120))
}

/// The whole report, from its first screen to its last notes. `advice` is not wrapped, because it
/// has commands.
pub(crate) fn page(
    common: &Common,
    plan: &Plan,
    report: &Report,
    first_screen: String,
    repeat: impl Fn(&CheckResult) -> String,
    notes: &[String],
    advice: &[String],
) -> String {
    let mut parts = vec![first_screen];
    parts.extend(text::details(shown(common, report), repeat));
    parts.push(format!("{}\n", report::table(report)));
    let deviates =
        |it: &&CheckResult| it.expected.is_some() && !is_shown(common, it) && !it.is_newer;
    let hidden = report.results.iter().filter(deviates).count();
    if hidden > 0 {
        parts.push(format!(
            "not shown: {hidden} deviations that do not count; --verbose shows them"
        ));
    }
    let tolerated = |it: &&CheckResult| !common.verbose && !it.fails(common.strict);
    let alarming = shown(common, report).filter(tolerated).count();
    if alarming > 0 {
        parts.push(format!(
            "shown, though they do not fail the run: {alarming} checks"
        ));
    }
    parts.extend(newer(report, plan.profile.as_ref()));
    parts.extend(notes.iter().map(|line| wrapped(line)));
    parts.extend(advice.iter().map(|line| escape::line(line)));
    parts.push(wrapped(&sum(report)));
    parts.join("\n") + "\n"
}

/// The checks that are newer than the profile and do not pass, and how to adopt them.
fn newer(report: &Report, profile: Option<&Profile>) -> Vec<String> {
    let has_run = |result: &&CheckResult| result.is_newer && !result.is_limited();
    let newer: Vec<_> = report.results.iter().filter(has_run).collect();
    let Some(profile) = profile.filter(|_| !newer.is_empty()) else {
        return Vec::new();
    };
    let mut lines = vec![format!(
        "{} checks are newer than the profile and do not pass. They fail a run only with --newer-checks:",
        newer.len()
    )];
    lines.extend(newer.iter().map(|it| {
        let found = it.found.as_deref().unwrap_or_default();
        cut(&format!("  {}: {found}", it.label()), 160)
    }));
    lines.push(format!(
        "The profile {}. To adopt these checks, bring it up to edition {}:",
        profile.edition_in_words(),
        edition::LATEST
    ));
    lines.push(
        "`amqp-conformance profile RESULT` writes the new profile, with your reasons, from the output of --json.".to_owned(),
    );
    lines
}

/// A line for each reason why checks were not run.
pub(crate) fn not_run(report: &Report) -> impl Iterator<Item = String> {
    let reasons = report.not_run_by_reason().into_iter();
    reasons.map(|(why, checks)| format!("not run: {checks} checks, for this reason: {why}"))
}

fn sum(report: &Report) -> String {
    let against = match &report.profile {
        Some(profile) => format!("the profile {profile}"),
        None if report.is_of_client() => "the specification and the extensions".to_owned(),
        None => "the specification alone".to_owned(),
    };
    let not_run = report.not_run().count();
    let mut sum = format!(
        "{} checks against {against} in {:.1} s: {} do not pass",
        report.results.len(),
        report.seconds,
        report
            .failures()
            .filter(|result| result.verdict != Verdict::NotRun)
            .count()
    );
    if not_run > 0 {
        sum.push_str(&format!(", {not_run} were not run"));
    }
    // Otherwise the exit status would surprise where all checks pass.
    if lost_without_cause(report) {
        sum.push_str(
            "; the run fails because the broker was lost, and no check is known to cause that",
        );
    }
    sum
}

/// A command of this program, with the options that verdicts depend on between `first` and `further`.
pub(crate) fn command_line(first: &[&str], arguments: &Common, further: Vec<String>) -> String {
    let program = arguments.program.as_deref().unwrap_or("amqp-conformance");
    let mut words = vec![program.to_owned()];
    words.extend(first.iter().map(|&word| word.to_owned()));
    words.extend(
        arguments
            .profile
            .iter()
            .flat_map(|it| ["--profile".to_owned(), it.clone()]),
    );
    words.extend(arguments.strict.then(|| "--strict".to_owned()));
    words.extend(arguments.newer_checks.then(|| "--newer-checks".to_owned()));
    words.extend(arguments.verbose.then(|| "--verbose".to_owned()));
    if arguments.timeout_factor != 1.0 {
        words.extend([
            "--timeout-factor".to_owned(),
            arguments.timeout_factor.to_string(),
        ]);
    }
    words.extend(further);
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter
        .join(words.iter().map(String::as_str))
        .unwrap_or_default()
}
