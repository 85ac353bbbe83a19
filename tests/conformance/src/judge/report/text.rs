use std::cmp::Reverse;
use std::fmt::Write as _;

use comfy_table::{CellAlignment, Table, presets};

use super::{CheckResult, Report};
use crate::judge::check::Level;
use crate::judge::harm::Harm;
use crate::judge::verdict::Verdict;
use crate::output::escape;
use crate::output::lines::{WIDE, cut, some_of, wrapped};
use crate::wire::extension::NOT_ANNOUNCED;
use crate::wire::failure::GOES_ON;

/// Verdicts by group, then by level.
pub fn table(report: &Report) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    let mut header = vec!["group".to_owned(), "checks".to_owned()];
    header.extend(Verdict::ALL.map(|verdict| report.heading(verdict)));
    table.set_header(header);
    for name in report.groups() {
        let of_group = |result: &CheckResult| result.group() == name;
        table.add_row(row(name, report, of_group));
    }
    for level in Level::ALL {
        table.add_row(row(&level.to_string(), report, |it| it.level == level));
    }
    table.add_row(row("all", report, |_| true));
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.trim_fmt()
}

fn row(name: &str, report: &Report, wanted: impl Fn(&CheckResult) -> bool) -> Vec<String> {
    let results: Vec<&CheckResult> = report.results.iter().filter(|it| wanted(it)).collect();
    let mut row = vec![name.to_owned(), results.len().to_string()];
    row.extend(Verdict::ALL.map(|verdict| {
        match results.iter().filter(|it| it.verdict == verdict).count() {
            0 => String::new(),
            count => count.to_string(),
        }
    }));
    row
}

/// The columns of the first screen.
const NARROW: usize = 120;
/// How many causes fit the first screen.
const CAUSES: usize = 7;
/// How many lines of a transcript are shown, from its end.
const TRANSCRIPT: usize = 20;

/// Results that have the same cause.
struct Cause<'a> {
    /// The one that stands for the others comes first.
    results: Vec<&'a CheckResult>,
    /// The checks that could not be set up because of it.
    blocked: Vec<&'a CheckResult>,
    /// The worst of its results.
    harm: Harm,
}

/// What the broker does not survive comes first, then wrong behaviour, then features that are not
/// built, each by its [`Harm`]. Of equal harm, what keeps other checks from running comes first,
/// then an internal error, then what fails the run, then the most frequent.
fn by_cause<'a>(results: impl Iterator<Item = &'a CheckResult>) -> Vec<Cause<'a>> {
    let (blocked, mut own): (Vec<_>, Vec<_>) = results.partition(|it| it.needs().is_some());
    own.sort_by_cached_key(|result| result.harm());
    let mut causes: Vec<Cause<'_>> = Vec::new();
    for result in own {
        let at = causes
            .iter()
            .position(|it| same_cause(it.results[0], result));
        let at = at.unwrap_or_else(|| {
            causes.push(Cause {
                results: Vec::new(),
                blocked: Vec::new(),
                harm: result.harm(),
            });
            causes.len() - 1
        });
        let Cause {
            results,
            blocked: behind,
            ..
        } = &mut causes[at];
        let waits =
            |it: &&&CheckResult| it.needs() == Some(&result.check) && it.chopped == result.chopped;
        let first = behind.is_empty();
        behind.extend(blocked.iter().filter(waits));
        results.insert(
            if first && !behind.is_empty() {
                0
            } else {
                results.len()
            },
            result,
        );
    }
    causes.sort_by_cached_key(|it| {
        let first = it.results[0];
        Reverse((
            is_fatal(first),
            !it.results.iter().all(|result| result.is_not_built()),
            Reverse(it.harm),
            it.blocked.len(),
            first.has_internal_error(),
            first.fails(false),
            it.results.len(),
        ))
    });
    causes
}

fn is_fatal(result: &CheckResult) -> bool {
    result.expected.as_deref() == Some(GOES_ON)
}

/// Two crashes look alike, whatever their causes are.
fn same_cause(one: &CheckResult, other: &CheckResult) -> bool {
    let gist = |result| {
        let (verdict, expected, found) = cause(result);
        (verdict, expected.map(words), found.map(words))
    };
    gist(one) == gist(other) && (!is_fatal(one) || one.check == other.check)
}

/// Without counts, tags and the numbers of steps, which are incidental. Reply codes stay.
fn words(text: &str) -> Vec<&str> {
    let before = std::iter::once("").chain(text.split(' '));
    let telling = before.zip(text.split(' ')).filter(|(before, word)| {
        let is_number = word
            .trim_end_matches(['.', ',', ';'])
            .parse::<u64>()
            .is_ok();
        !is_number || before.ends_with(".close") || *before == "code"
    });
    telling.map(|(_, word)| word).collect()
}

/// On which channel something was expected makes no difference.
fn cause(result: &CheckResult) -> (Verdict, Option<&str>, Option<&str>) {
    let expected = result.expected.as_deref();
    let expected = expected.map(|it| it.split(" on channel ").next().unwrap_or(it));
    (result.verdict, expected, result.found.as_deref())
}

/// The distinct causes on one screen: three lines for each, of which the last is what `repeat` makes of its result.
/// `unexplained` are lines of the same form about what has no result; they come first.
pub(crate) fn overview<'a>(
    unexplained: Option<[String; 3]>,
    results: impl Iterator<Item = &'a CheckResult>,
    repeat: impl Fn(&CheckResult) -> String,
) -> String {
    let causes = by_cause(results);
    let entries = causes.iter().map(|it| {
        let first = it.results[0];
        let mut title = format!("{}: {}", first.word(), first.label());
        if it.results.len() > 1 {
            let _ = write!(title, " and {} more", it.results.len() - 1);
        }
        if !it.blocked.is_empty() {
            let _ = write!(title, "; {} more need it", it.blocked.len());
        }
        let remarks = [
            (it.harm == Harm::Messages, "; messages are at risk"),
            (first.has_internal_error(), "; internal error"),
            (first.is_newer, "; newer than the profile"),
        ];
        title.extend(remarks.iter().filter(|it| it.0).map(|it| it.1));
        let what = match (cause(first), &first.observed) {
            // An announcement would not help.
            ((_, _, Some(NOT_ANNOUNCED)), _) if first.has_internal_error() => {
                "found reply code 541 when an extension was tried that is not announced".to_owned()
            }
            ((_, Some(expected), Some(found)), _) => format!("found {found}, expected {expected}"),
            (_, Some(observed)) => format!("observed {observed}"),
            _ => "it passes, against the profile".to_owned(),
        };
        [title, what, repeat(first)]
    });
    let entries: Vec<[String; 3]> = unexplained.into_iter().chain(entries).collect();
    let mut out = String::new();
    for (number, [title, what, command]) in (1..=CAUSES).zip(&entries) {
        let _ = writeln!(out, "{}", cut(&format!("{number}. {title}"), NARROW));
        let _ = writeln!(out, "{}", cut(&format!("   {what}"), NARROW));
        let _ = writeln!(out, "   {}", escape::line(command));
    }
    if entries.len() > CAUSES {
        let _ = writeln!(out, "{} more causes are below.", entries.len() - CAUSES);
        let below = causes.iter().skip(causes.len() + CAUSES - entries.len());
        let at_risk = below
            .flat_map(|cause| &cause.results)
            .filter(|result| result.harm() == Harm::Messages);
        let labels: Vec<_> = at_risk.map(|result| result.label()).collect();
        if !labels.is_empty() {
            let line = format!("Among them, messages are at risk in {}", some_of(&labels));
            let _ = writeln!(out, "{}", wrapped(&line));
        }
    }
    out
}

/// Results by what they have in common, the worst first: one line about all of them, then all about the first, with the
/// end of its transcript. Checks that could not be set up are named under the check that is to blame.
pub fn causes<'a>(results: impl Iterator<Item = &'a CheckResult>) -> Vec<String> {
    let causes = by_cause(results);
    causes.iter().map(|cause| one_cause(cause, None)).collect()
}

/// The same text as [`causes`] has, where each cause names the command that repeats it.
pub(crate) fn details<'a>(
    results: impl Iterator<Item = &'a CheckResult>,
    repeat: impl Fn(&CheckResult) -> String,
) -> Vec<String> {
    let describe = |cause: &Cause<'_>| one_cause(cause, Some(repeat(cause.results[0])));
    by_cause(results).iter().map(describe).collect()
}

fn one_cause(
    Cause {
        results, blocked, ..
    }: &Cause<'_>,
    command: Option<String>,
) -> String {
    let labels = |results: &[&CheckResult]| {
        some_of(&results.iter().map(|it| it.label()).collect::<Vec<_>>())
    };
    let first = results[0];
    let mut lines = Vec::new();
    if results.len() > 1 {
        let mut what = match cause(first) {
            (_, Some(expected), Some(found)) => format!(" expected {expected}, found {found}"),
            (_, None, Some(why)) => format!(", {why}"),
            (Verdict::StaleDeviation, ..) => {
                " pass, though the profile lists a deviation".to_owned()
            }
            _ => String::new(),
        };
        if results.iter().any(|it| cause(it) != cause(first)) {
            what.push_str(", or the same with other numbers");
        }
        let (verdict, count, names) = (first.word(), results.len(), labels(results));
        lines.push(format!("{verdict}: {count} checks{what}: {names}"));
    }
    lines.extend(facts(first));
    if let Some(damage) = first.damage {
        lines.push(format!("  damage    {damage}"));
    }
    if !blocked.is_empty() {
        lines.push(format!("  needed by {}", labels(blocked)));
    }
    let mut out: String = lines.iter().map(|line| wrapped(line) + "\n").collect();
    if let Some(command) = command {
        let _ = writeln!(out, "  repeat    {}", escape::line(&command));
    }
    let left_out = first.transcript.lines().count().saturating_sub(TRANSCRIPT);
    if left_out > 0 {
        let _ = writeln!(
            out,
            "  | {left_out} lines left out; --transcripts DIRECTORY writes them"
        );
    }
    for line in first.transcript.lines().skip(left_out) {
        let _ = writeln!(out, "{}", cut(&format!("  | {line}"), WIDE));
    }
    out
}

/// All about one result: rule, expectation, what came, transcript. Control characters are escaped.
pub fn failure(result: &CheckResult) -> String {
    let transcript = result.transcript.lines().map(|line| format!("  | {line}"));
    let lines = facts(result).into_iter().chain(transcript);
    lines.map(|line| escape::line(&line) + "\n").collect()
}

fn facts(result: &CheckResult) -> Vec<String> {
    let mut lines = vec![
        format!("{}: {}", result.word(), result.label()),
        format!(
            "  rule      {} [{}; {}]",
            result.rule, result.level, result.source
        ),
    ];
    let fields = [
        ("expected", &result.expected),
        ("found", &result.found),
        ("detail", &result.detail),
        ("observed", &result.observed),
        ("reason", &result.reason),
    ];
    for (name, value) in fields {
        lines.extend(value.iter().map(|value| format!("  {name:9} {value}")));
    }
    if let (Some(instead), Verdict::StaleDeviation) = (&result.instead, result.verdict) {
        lines.push(format!("  profile   {}", instead.join(", or ")));
    }
    if !result.endings.is_empty() {
        let endings: Vec<String> = result.endings.iter().map(ToString::to_string).collect();
        lines.push(format!("  ended     {}", endings.join("; ")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::checks;
    use crate::wire::damage::Damage;
    use crate::wire::failure::Failure;

    fn failed(name: &str, expected: &str, found: &str) -> CheckResult {
        let check = checks::all().into_iter().find(|check| check.name == name);
        let failure = Some(Failure::new(expected, found));
        CheckResult::judge(0, &check.expect(name), failure, None, None)
    }

    #[test]
    fn a_loss_is_named_even_if_other_causes_fill_the_first_screen() {
        const LOSS: &str = "queue.quorum/at-least-once-dead-letters";
        let others = ('a'..).take(CAUSES);
        let mut results: Vec<_> = others
            .map(|found| failed("basic.get/empty", "z", &found.to_string()))
            .collect();
        let mut loss = failed(LOSS, "a", "nothing");
        loss.damage = Some(Damage::Missing);
        results.push(loss);

        let screen = overview(None, results.iter(), |_| String::new());
        let end = format!("1 more causes are below.\nAmong them, messages are at risk in {LOSS}\n");
        assert!(screen.ends_with(&end), "{screen}");
    }
}
