//! The report for people: the causes on one screen, their details, the table, and the sum.

use super::{Common, PASSWORD, RunArguments, lost_without_cause};
use crate::check::Level;
use crate::checks;
use crate::incident::Incident;
use crate::report::{self, CheckResult, Report, text};
use crate::target::Target;
use crate::verdict::Verdict;

pub(super) fn text(
    arguments: &RunArguments,
    target: &Target,
    report: &Report,
    left_out: usize,
) -> String {
    let repeat = |result: &CheckResult| repeat(arguments, target, result);
    let unexplained = report
        .incidents
        .iter()
        .find(|it| it.culprits.is_empty())
        .map(|it| {
            let suspects = it.under_way.len() + it.later.len();
            let what = format!("no check is known to cause that; {suspects} can have done it");
            [
                it.lost.to_string(),
                what,
                repeat_one_by_one(arguments, target),
            ]
        });
    let common = &arguments.common;
    let mut overview = text::overview(unexplained, shown(common, report), repeat);
    if !overview.is_empty() && !target.has_default_password() {
        overview.push_str(&format!(
            "These commands take the password from the variable {PASSWORD}.\n"
        ));
    }
    let title = format!("{} at {}", report.broker, report.target);
    let notes = notes(arguments, report, left_out);
    page(common, report, &title, &overview, repeat, &notes)
}

/// The results that the report shows one by one.
pub(super) fn shown<'a>(
    common: &Common,
    report: &'a Report,
) -> impl Iterator<Item = &'a CheckResult> {
    report.results.iter().filter(|it| is_shown(common, it))
}

fn is_shown(common: &Common, result: &CheckResult) -> bool {
    match result.verdict {
        Verdict::Passed => false,
        // Only an adapter's mistake has an expectation.
        Verdict::NotRun => result.needs().is_some() || result.expected.is_some(),
        _ => common.verbose || result.fails(common.strict),
    }
}

/// The whole report, from its first screen to its last notes.
pub(super) fn page(
    common: &Common,
    report: &Report,
    title: &str,
    overview: &str,
    repeat: impl Fn(&CheckResult) -> String,
    notes: &[String],
) -> String {
    let mut parts = vec![format!("{}\n{overview}", text::cut(title, 120))];
    parts.extend(text::causes_with(shown(common, report), |it| {
        Some(repeat(it))
    }));
    parts.push(format!("{}\n", report::table(report)));
    let deviates = |it: &&CheckResult| it.expected.is_some() && !is_shown(common, it);
    let hidden = report.results.iter().filter(deviates).count();
    if hidden > 0 {
        parts.push(format!(
            "not shown: {hidden} deviations that do not count; --verbose shows them"
        ));
    }
    parts.extend(notes.iter().map(|line| text::wrapped(line)));
    parts.push(text::wrapped(&sum(report)));
    parts.join("\n") + "\n"
}

fn notes(arguments: &RunArguments, report: &Report, left_out: usize) -> Vec<String> {
    let mut lines: Vec<String> = report.incidents.iter().map(Incident::to_string).collect();
    let unknown = |it: &Incident| it.culprits.is_empty() && !it.cleared;
    if report.incidents.iter().any(unknown) {
        if arguments.restart.is_none() {
            lines.push("--restart COMMAND finds out which check it was".to_owned());
        }
        if arguments.common.jobs > 1 {
            lines.push("--jobs 1 leaves fewer checks that can have done it".to_owned());
        }
    }
    let reasons = report.not_run_by_reason().into_iter();
    lines.extend(
        reasons.map(|(why, checks)| format!("not run: {checks} checks, for this reason: {why}")),
    );
    if left_out > 0 {
        lines.push(format!(
            "left out: {left_out} checks that hurt a broker which others use; --hurt runs them"
        ));
    }
    lines.push(format!(
        "connections and channels ended: {}",
        report.closings()
    ));
    lines
}

fn sum(report: &Report) -> String {
    let against = match &report.profile {
        Some(profile) => format!("the profile {profile}"),
        None => "the specification alone".to_owned(),
    };
    let not_run = report.not_run().count();
    let mut sum = format!(
        "{} checks against {against} in {:.1} s: {} do not pass",
        report.results.len(),
        report.seconds,
        report.failures().count() - not_run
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

/// The command that runs the check of this result again.
fn repeat(arguments: &RunArguments, target: &Target, result: &CheckResult) -> String {
    let (name, chopped) = result.repeated_by();
    let hurts = arguments.hurt && checks::all().iter().any(|it| it.name == name && it.hurts);
    let mut words = vec!["--filter".to_owned(), name.to_owned()];
    words.extend(chopped.then(|| "--chop".to_owned()));
    words.extend(hurting(arguments).filter(|_| hurts));
    command(arguments, target, words)
}

/// The command that runs the same checks again, one at a time.
fn repeat_one_by_one(arguments: &RunArguments, target: &Target) -> String {
    let mut words = vec!["--jobs=1".to_owned()];
    words.extend(
        arguments
            .common
            .filter
            .iter()
            .map(|glob| format!("--filter={glob}")),
    );
    words.extend(
        arguments
            .common
            .exclude
            .iter()
            .map(|glob| format!("--exclude={glob}")),
    );
    words.extend(
        arguments
            .common
            .level
            .iter()
            .map(|level: &Level| format!("--level={level}")),
    );
    words.extend(arguments.chop.then(|| "--chop".to_owned()));
    words.extend(hurting(arguments).filter(|_| arguments.hurt));
    command(arguments, target, words)
}

fn hurting(arguments: &RunArguments) -> impl Iterator<Item = String> {
    let control = arguments.control.iter().flat_map(|it| ["--control", it]);
    std::iter::once("--hurt").chain(control).map(str::to_owned)
}

/// `--restart` is left out, because its command may have secrets.
fn command(arguments: &RunArguments, target: &Target, further: Vec<String>) -> String {
    command_line(&["--url", &target.url()], &arguments.common, further)
}

/// A command of this program, with the options that verdicts depend on between `first` and `further`.
pub(super) fn command_line(first: &[&str], arguments: &Common, further: Vec<String>) -> String {
    let mut words = vec!["amqp-conformance".to_owned()];
    words.extend(first.iter().map(|&word| word.to_owned()));
    words.extend(
        arguments
            .profile
            .iter()
            .flat_map(|it| ["--profile".to_owned(), it.clone()]),
    );
    words.extend(arguments.strict.then(|| "--strict".to_owned()));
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
