use std::collections::{BTreeMap, BTreeSet};

use maud::{DOCTYPE, Html, html};

use super::{CheckResult, Report, failure};
use crate::judge::verdict::Verdict;
use crate::output::escape;

/// The results of one run, by check. A check that was chopped too has two.
type Column<'a> = BTreeMap<&'a str, Vec<&'a CheckResult>>;

/// The page shows the end of a transcript, where a check fails. The results have more.
const TRANSCRIPT_LINES: usize = 20;
const LINE_CHARS: usize = 300;

/// Brokers by checks, as one page without anything from elsewhere. The checks in which they differ come first. Each cell
/// leads to what was found, and to the end of the transcript unless the check passes in all runs alike.
pub fn matrix(reports: &[Report]) -> String {
    let columns: Vec<Column<'_>> = reports.iter().map(by_check).collect();
    let groups: Vec<(&str, Vec<&str>)> = groups(reports);
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                title { "AMQP 0-9-1 conformance" }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                main {
                    h1 { "AMQP 0-9-1 conformance" }
                    (brokers(reports))
                    @if reports.len() > 1 {
                        (differences(reports, &columns, &groups))
                    }
                    (legend(reports))
                    h2 { "All checks" }
                    (checks(reports, &columns, &groups))
                }
                @for (at, (report, column)) in reports.iter().zip(&columns).enumerate() {
                    @for (check, results) in column {
                        (details(at, report, check, results, differs(check, &columns)))
                    }
                }
            }
        }
    };
    escape::lines(&page.into_string())
}

const STYLE: &str = "
body { font: 14px/1.4 system-ui, sans-serif; margin: 1.5em; color: #222; }
table { border-collapse: collapse; margin-bottom: 2em; }
th, td { border: 1px solid #ccc; padding: 2px 8px; text-align: left; vertical-align: top; }
thead th { position: sticky; top: 0; background: #fff; }
tr.group th { background: #eee; }
td.number { text-align: right; }
td a { color: inherit; }
td small { display: block; max-width: 36em; overflow-wrap: anywhere; }
.passed, .informational { background: #d9f2d9; }
.deviation { background: #fdf3cd; }
.unimplemented, .non-strict, .extension, .not-run { background: #fde0c4; }
.failed, .stale-deviation { background: #f8c9c9; }
section { display: none; }
section:target { display: block; position: fixed; top: 0; right: 0; bottom: 0; width: min(60em, 90%);
  overflow: auto; background: #fff; border-left: 2px solid #888; padding: 1em; }
pre { white-space: pre-wrap; overflow-wrap: anywhere; font-size: 12px; }
";

/// A line for each broker or client.
fn brokers(reports: &[Report]) -> Html {
    let client = reports.first().filter(|it| it.is_of_client());
    let heading = |verdict: Verdict| client.map_or(verdict.to_string(), |it| it.heading(verdict));
    html! {
        table {
            thead { tr {
                th { (client.map_or("broker", |_| "client")) } th { "profile" } th { "checks" }
                @for verdict in Verdict::ALL { th { (heading(verdict)) } }
                @if client.is_none() { th { "closings" } }
            } }
            tbody { @for report in reports { tr {
                td { (report.broker) }
                td { (report.profile.as_deref().unwrap_or("none")) }
                td class="number" { (report.results.len()) }
                @for verdict in Verdict::ALL { td class="number" { (report.count(verdict)) } }
                @if client.is_none() { td { (report.closings()) } }
            } } }
        }
    }
}

/// The checks in which the runs differ, with what each has found.
fn differences(reports: &[Report], columns: &[Column<'_>], groups: &[(&str, Vec<&str>)]) -> Html {
    let all: Vec<&str> = groups
        .iter()
        .flat_map(|(_, names)| names)
        .copied()
        .collect();
    let different: Vec<&str> = all
        .iter()
        .copied()
        .filter(|name| differs(name, columns))
        .collect();
    let is_missing = |name: &str| columns.iter().any(|column| !column.contains_key(name));
    let missing: usize = all.iter().filter(|name| is_missing(name)).count();
    html! {
        h2 { "Differences" }
        p {
            "The runs differ in " (different.len()) " of " (all.len()) " checks. "
            "This compares what was found, so another profile alone makes no difference."
            @if missing > 0 { " Checks that are not in every run: " (missing) "." }
        }
        @if !different.is_empty() { table {
            (heads(reports))
            tbody { @for name in different { tr {
                td {
                    (name)
                    @if let Some(result) = columns.iter().find_map(|column| worst(column, name)) {
                        small { (result.rule) }
                    }
                }
                @for (at, column) in columns.iter().enumerate() {
                    @match worst(column, name) {
                        None => td {},
                        Some(result) => td class=(class(result.verdict)) {
                            (link(at, result))
                            @for found in findings(&column[name]) { small { (escape::line(found)) } }
                            @if let Some(reason) = &result.reason { small { i { (reason) } } }
                        },
                    }
                }
            } } }
        } }
    }
}

/// Whether the runs that have this check have found different things.
fn differs(check: &str, columns: &[Column<'_>]) -> bool {
    let results = columns.iter().filter_map(|column| column.get(check));
    let distinct: BTreeSet<BTreeSet<&str>> = results.map(|results| findings(results)).collect();
    distinct.len() > 1
}

/// What was found or observed. A check that simply passes has nothing.
fn findings<'a>(results: &[&'a CheckResult]) -> BTreeSet<&'a str> {
    let finding = |result: &&'a CheckResult| result.found.as_deref().or(result.observed.as_deref());
    results.iter().filter_map(finding).collect()
}

fn legend(reports: &[Report]) -> Html {
    let heading = |verdict: Verdict| {
        reports
            .first()
            .map_or(verdict.to_string(), |report| report.heading(verdict))
    };
    html! {
        h2 { "Legend" }
        table { tbody {
            @for verdict in Verdict::ALL { tr {
                td class=(class(verdict)) { (heading(verdict)) }
                td { (meaning(verdict)) }
            } }
            tr { td {} td { "The run does not have this check." } }
        } }
        p { "Click on a result to see the rule and what was found." }
    }
}

fn meaning(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Passed => "The rule is kept.",
        Verdict::Informational => {
            "The specification leaves the answer open, and the check records it."
        }
        Verdict::Deviation => {
            "The rule is broken as the profile says, or the check is newer than the profile."
        }
        Verdict::Unimplemented => "The feature is not offered.",
        Verdict::NonStrict => {
            "A recommendation is not followed, or a rule is not kept in the preferred way."
        }
        Verdict::Extension => {
            "An extension or a guarantee of RabbitMQ is missing, and was not announced."
        }
        Verdict::NotRun => "The check could not run, so nothing is known about its rule.",
        Verdict::Failed => "The rule is broken.",
        Verdict::StaleDeviation => {
            "The profile lists a deviation, but the check passes or finds something else."
        }
    }
}

fn heads(reports: &[Report]) -> Html {
    html! {
        thead { tr {
            th { "check" }
            @for report in reports { th { (report.broker) } }
        } }
    }
}

/// Checks by brokers.
fn checks(reports: &[Report], columns: &[Column<'_>], groups: &[(&str, Vec<&str>)]) -> Html {
    html! {
        table {
            (heads(reports))
            tbody { @for (group, names) in groups {
                tr class="group" { th colspan=(reports.len() + 1) { (group) } }
                @for name in names { tr {
                    td { (name) }
                    @for (column, results) in columns.iter().enumerate() {
                        (cell(column, worst(results, name)))
                    }
                } }
            } }
        }
    }
}

/// The groups with their checks, in the order of the reports.
fn groups(reports: &[Report]) -> Vec<(&str, Vec<&str>)> {
    let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
    for result in reports.iter().flat_map(|report| &report.results) {
        let at = groups
            .iter()
            .position(|(group, _)| *group == result.group());
        let at = at.unwrap_or_else(|| {
            groups.push((result.group(), Vec::new()));
            groups.len() - 1
        });
        let names = &mut groups[at].1;
        if !names.contains(&result.check.as_str()) {
            names.push(&result.check);
        }
    }
    groups
}

fn worst<'a>(column: &Column<'a>, check: &str) -> Option<&'a CheckResult> {
    // The verdicts are in the order of their weight.
    column
        .get(check)?
        .iter()
        .copied()
        .max_by_key(|result| result.verdict)
}

fn cell(column: usize, result: Option<&CheckResult>) -> Html {
    html! {
        @match result {
            None => td {},
            Some(result) => td class=(class(result.verdict)) { (link(column, result)) },
        }
    }
}

fn link(column: usize, result: &CheckResult) -> Html {
    html! {
        a href=(format!("#{}", anchor(column, &result.check))) title=(result.summary()) { (result.word()) }
    }
}

fn details(
    column: usize,
    report: &Report,
    check: &str,
    results: &[&CheckResult],
    differs: bool,
) -> Html {
    html! {
        section id=(anchor(column, check)) {
            // A browser stays where it is for an anchor that does not exist, and goes to the top for `#`.
            p { a href="#closed" { "close" } }
            h2 { (check) }
            p { (report.broker) }
            @for result in results {
                pre class=(class(result.verdict)) { (failure(&shortened(result, differs))) }
            }
        }
    }
}

/// Transcripts are most of a result, so only those stay that somebody may want to read.
fn shortened(result: &CheckResult, differs: bool) -> CheckResult {
    let lines: Vec<&str> = result.transcript.lines().collect();
    let mut transcript: String = String::new();
    if differs || result.found.is_some() {
        let omitted: usize = lines.len().saturating_sub(TRANSCRIPT_LINES);
        if omitted > 0 {
            transcript = format!("(the first {omitted} lines are in the JSON result)\n");
        }
        for line in &lines[omitted..] {
            let mut chars = line.chars();
            transcript.extend(chars.by_ref().take(LINE_CHARS));
            transcript.push_str(chars.next().map_or("\n", |_| "…\n"));
        }
    }
    CheckResult {
        transcript,
        ..result.clone()
    }
}

fn anchor(column: usize, check: &str) -> String {
    format!("{column}/{check}")
}

fn class(verdict: Verdict) -> String {
    verdict.to_string().replace(' ', "-")
}

fn by_check(report: &Report) -> Column<'_> {
    let mut checks: Column<'_> = BTreeMap::new();
    for result in &report.results {
        checks.entry(&result.check).or_default().push(result);
    }
    checks
}
