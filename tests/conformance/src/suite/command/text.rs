//! What the report for people says about a broker, and the commands that repeat its failures.

use std::rc::Rc;

use super::advice;
use super::{Ran, RunArguments};
use crate::broker::arguments::PASSWORD;
use crate::judge::arguments::Plan;
use crate::judge::check::{Check, Level};
use crate::judge::page::{command_line, first_screen, not_run, page, shown};
use crate::judge::report::{CheckResult, Report, text};
use crate::suite::checks;
use crate::wire::incident::Incident;
use crate::wire::target::Target;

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
