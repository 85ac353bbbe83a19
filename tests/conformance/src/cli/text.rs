//! The report for people: the causes on one screen, their details, the table, and the sum.

use std::rc::Rc;

use super::{Common, PASSWORD, Plan, Ran, RunArguments, advice, lost_without_cause};
use crate::check::{Check, Level};
use crate::checks;
use crate::edition;
use crate::escape;
use crate::extension::SWITCHED_OFF;
use crate::incident::Incident;
use crate::profile::Profile;
use crate::report::{self, CheckResult, Report, text};
use crate::target::Target;
use crate::verdict::Verdict;

pub(super) fn text(
    arguments: &RunArguments,
    plan: &Plan,
    target: &Target,
    ran: &Ran,
    left_out: usize,
) -> String {
    let Ran {
        report,
        unannounced,
        checks,
        ..
    } = ran;
    let repeat = |result: &CheckResult| repeat(arguments, plan, target, checks, result);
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
                repeat_all(arguments, target, "--jobs=1".to_owned()),
            ]
        });
    let common = &arguments.common;
    let mut overview = text::overview(unexplained, shown(common, report), repeat);
    if !overview.is_empty() && !target.has_default_password() {
        overview.push_str(&format!(
            "These commands take the password from the variable {PASSWORD}.\n"
        ));
    }
    if !overview.is_empty() && !report.queue_limits.is_empty() {
        overview.insert_str(0, "This broker limits its queues, so a policy may be the cause of what follows. See the last lines.\n");
    }
    let title = format!("{} at {}", report.broker, report.target);
    let mut notes = notes(arguments, report, left_out);
    if !unannounced.is_empty() {
        let capabilities = unannounced.join(", ");
        notes.insert(0, format!("not announced: {capabilities}; the broker has these extensions, but clients that read its capabilities will not use them"));
    }
    let advice: Vec<String> = advice::lines(report, common.timeout_factor, |option| {
        repeat_all(arguments, target, option)
    });
    let screen = first_screen(&title, &overview);
    page(common, plan, report, screen, repeat, &notes, &advice)
}

/// The results that the report shows one by one.
pub(super) fn shown<'a>(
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

pub(super) fn first_screen(title: &str, overview: &str) -> String {
    format!("{}\n{overview}", text::cut(title, 120))
}

/// The whole report, from its first screen to its last notes. `advice` is not wrapped, because it
/// has commands.
pub(super) fn page(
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
    parts.extend(notes.iter().map(|line| text::wrapped(line)));
    parts.extend(advice.iter().map(|line| escape::line(line)));
    parts.push(text::wrapped(&sum(report)));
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
        text::cut(&format!("  {}: {found}", it.label()), 160)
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
    lines.extend(not_run(report));
    lines.extend(limited(report));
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

/// A line for each reason why checks were not run.
pub(super) fn not_run(report: &Report) -> impl Iterator<Item = String> {
    let reasons = report.not_run_by_reason().into_iter();
    reasons.map(|(why, checks)| format!("not run: {checks} checks, for this reason: {why}"))
}

/// The checks that a limit has kept from running, each with the broker's text.
fn limited(report: &Report) -> Vec<String> {
    const SHOWN: usize = 20;
    let mut lines: Vec<String> = report
        .not_run()
        .filter(|result| result.is_limited())
        .map(|result| {
            let text: &str = result.detail.as_deref().unwrap_or_default();
            format!("  {}: {text}", result.label())
        })
        .collect();
    if lines.len() > SHOWN {
        let more: usize = lines.split_off(SHOWN).len();
        lines.push(format!("  and {more} more, which --json has"));
    }
    lines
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

/// The command that runs the check of this result again.
fn repeat(
    arguments: &RunArguments,
    plan: &Plan,
    target: &Target,
    checks: &[Rc<Check>],
    result: &CheckResult,
) -> String {
    let (name, chopped) = result.repeated_by();
    let check = checks.iter().find(|check| check.name == name);
    let hurts = arguments.hurt && check.is_some_and(|check| check.hurts);
    let is_heavy = check.is_some_and(|check| check.size.is_some());
    let filter = match is_heavy && !arguments.wants_full_size(name) {
        // The exact name would ask for the full size.
        true => format!("*{name}"),
        false => name.to_owned(),
    };
    let mut words = vec!["--filter".to_owned(), filter];
    words.extend(chopped.then(|| "--chop".to_owned()));
    // A newer check fails the run if an older one needs it, and that one does not run again.
    let newer = plan.profile.as_ref().is_some_and(|it| {
        checks::all()
            .iter()
            .any(|check| check.name == name && it.predates(check))
    });
    words.extend((newer && result.fails(false)).then(|| "--newer-checks".to_owned()));
    words.extend(hurting(arguments).filter(|_| hurts));
    command(arguments, target, words)
}

/// The command that runs the same checks again, with one more option.
fn repeat_all(arguments: &RunArguments, target: &Target, option: String) -> String {
    let mut words = vec![option];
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
    words.extend(arguments.full_size.then(|| "--full-size".to_owned()));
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
