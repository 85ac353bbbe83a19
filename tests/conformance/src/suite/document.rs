//! The command `document`, and the parts of the manual that are made from the checks.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use serde::Deserialize;

use crate::judge::check::{Check, Source};
use crate::judge::profile::{Profile, ProfileError, SHIPPED};
use crate::output::complaint::{Complaint, write_or_print};
use crate::output::files::file;
use crate::suite::catalog;

#[derive(Debug, Args)]
pub(crate) struct DocumentArguments {
    /// The document; printed where none is named.
    #[arg(short, long, value_name = "FILE", value_parser = file())]
    output: Option<PathBuf>,
    /// Has only a line for each check, with its level and its rule.
    #[arg(long)]
    brief: bool,
}

pub(crate) fn run(
    arguments: &DocumentArguments,
    checks: &[Check],
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let text = match arguments.brief {
        true => brief(checks),
        false => document(checks).map_err(Complaint::usage)?,
    };
    write_or_print(&text, arguments.output.as_deref(), out)
}

/// `docs/conformance.md`.
fn brief(checks: &[Check]) -> String {
    let rules = must_rules(checks, |name| format!("`{name}`"));
    let mut out = format!("{BRIEF_TITLE}{INTRODUCTION}{rules}");
    for (group, checks) in by_group(checks) {
        let _ = writeln!(out, "\n## {group}\n");
        for Check {
            name, level, rule, ..
        } in checks
        {
            let _ = writeln!(out, "- `{name}` ({level}): {rule}");
        }
    }
    out
}

fn by_group(checks: &[Check]) -> BTreeMap<&str, Vec<&Check>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for check in checks {
        groups.entry(check.group()).or_default().push(check);
    }
    groups
}

/// The built-in profiles, by name.
///
/// # Errors
/// One of them is no profile of these checks.
fn profiles(checks: &[Check]) -> Result<Vec<(&'static str, Profile)>, ProfileError> {
    SHIPPED
        .iter()
        .map(|&(name, _)| Profile::load(name, checks).map(|profile| (name, profile)))
        .collect()
}

/// All checks with their rules and known deviations, as markdown.
///
/// # Errors
/// A built-in profile is none of these checks.
pub fn document(checks: &[Check]) -> Result<String, ProfileError> {
    let profiles = profiles(checks)?;
    let link = |name: &str| format!("[{name}](#{})", name.replace(['.', '/'], ""));
    let mut out = format!("{TITLE}{INTRODUCTION}{}", must_rules(checks, link));
    let mut group = "";
    for check in by_group(checks).into_values().flatten() {
        if check.group() != group {
            group = check.group();
            let _ = writeln!(out, "\n## {group}");
        }
        let _ = write!(out, "\n### {}\n\n", check.name);
        let _ = writeln!(
            out,
            "- Rule: {} ({}; {})",
            check.rule, check.level, check.source
        );
        for (label, text) in [("Sends", check.sends), ("Expects", check.expects)] {
            if !text.is_empty() {
                let _ = writeln!(out, "- {label}: {text}");
            }
        }
        if catalog::is_built_in(check.name) {
            let (harm, edition) = (check.labels.harm(), check.labels.since);
            let _ = writeln!(
                out,
                "- Since edition {edition}. If the rule is broken, {harm}"
            );
        }
        if let Some(extension) = check.labels.promised_by {
            let _ = writeln!(out, "- Capability: `{}`", extension.capability);
        }
        if check.size.is_some() {
            let _ = writeln!(out, "- Heavy: runs small without `--full-size`");
        }
        if check.hurts {
            let _ = writeln!(out, "- Hurts a shared broker: needs `--hurt`");
        }
        for (name, profile) in &profiles {
            if let Some(deviation) = profile.deviation(check.name) {
                let instead = deviation.instead.join("`, or `");
                let _ = writeln!(out, "- {name}: `{instead}`; {}", deviation.reason);
            }
        }
    }
    Ok(out)
}

/// A rule of `must_rules.toml`, which explains the fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MustRule {
    name: String,
    says: String,
    #[serde(default)]
    also: Vec<String>,
    unchecked: Option<String>,
}

impl MustRule {
    fn all() -> Vec<Self> {
        #[derive(Deserialize)]
        struct File {
            rule: Vec<MustRule>,
        }
        let file: File = toml::from_str(include_str!("must_rules.toml"))
            .expect("the file is part of the program, and a test reads it");
        file.rule
    }

    fn checks(&self, checks: &[Check]) -> Vec<&'static str> {
        let tests_it = |check: &&Check| {
            matches!(check.source, Source::Spec(cited) if cited == self.name)
                || self.also.iter().any(|name| name == check.name)
        };
        checks
            .iter()
            .filter(tests_it)
            .map(|check| check.name)
            .collect()
    }
}

/// The section that lists each MUST rule with its checks.
fn must_rules(checks: &[Check], mention: impl Fn(&str) -> String) -> String {
    let rules: Vec<MustRule> = MustRule::all();
    let (mut rows, mut checked): (String, usize) = (String::new(), 0);
    for rule in &rules {
        let names: Vec<String> = rule.checks(checks).into_iter().map(&mention).collect();
        checked += usize::from(!names.is_empty());
        let cell: String = match names.is_empty() {
            true => format!("None. {}", rule.unchecked.as_deref().unwrap_or_default()),
            false => names.join(", "),
        };
        let _ = writeln!(rows, "| `{}` | {} | {cell} |", rule.name, rule.says);
    }
    format!(
        "\n## The MUST rules of the specification\n\n\
         The XML of the specification has {} named rules with a MUST, and {checked} of them have checks. Where a rule forbids\n\
         something to the client, its checks test what the broker does about it. The other checks follow from the\n\
         descriptions in the XML, from the text of the specification, or from RabbitMQ's documents.\n\n\
         | rule | what it says | checks |\n|---|---|---|\n{rows}",
        rules.len()
    )
}

const BRIEF_TITLE: &str = "\
<!-- Made by `cargo run -p amqp-conformance -- document --brief -o docs/conformance.md`; a change by hand is lost. -->
# The conformance checks

These are the checks that `amqp-conformance` runs against a broker, by group, each with its level and its rule.
`amqp-conformance document` prints the rest: the source of the rule, what is sent, what is expected, the edition that added the
check, what is at stake, and what RabbitMQ is known to do instead.
";

const TITLE: &str = "\
# The conformance checks

These are the checks that `amqp-conformance` runs against a broker, by group. Each has its rule with level and source, what is
sent, what is expected, the edition that added it, what is at stake, and what RabbitMQ is known to do instead.
";

const INTRODUCTION: &str = "\
No check tests what a broker keeps through a restart, a crash or a power cut, or whether a commit is atomic.

`cargo run -p amqp-conformance -- --url URL` runs them against your broker, except for those that need `--hurt`.
`--filter 'queue.*'` and `--level must` select a part of them. What a broken rule counts for depends on its level:

| level | its rule is | the run fails |
|---|---|---|
| must | a MUST of the specification, or follows from one | by default |
| should | recommended by the specification | with `--strict` |
| RabbitMQ | an extension or a promise of RabbitMQ's | with `--strict`, with `--profile`, or if the broker announces the capability that the check names |
| silent | left open by the specification: the answer is observed | with `--strict`, if there is no answer |

- A check that brings the broker down fails at every level.
- A deviation that the profile knows does not count. If the broker no longer deviates in that way, the run fails.
- What the broker does not implement counts only with `--strict`. That covers the reply code 540, the refusal of an optional
  feature such as transactions, and a body that is too large for the broker (311).
- A check of a later edition than the profile normally counts only with `--newer-checks`.

[Testing a broker](testing-a-broker.md) has the details, and explains the results `observer/*` and `*/in-teardown`.
";

/// How many checks each built-in profile passes, as a table in markdown: part of docs/testing-a-broker.md.
///
/// # Errors
/// A built-in profile is none of these checks.
pub fn summary(checks: &[Check]) -> Result<String, ProfileError> {
    let mut out =
        String::from("| broker | checks | pass | known deviations |\n|---|---|---|---|\n");
    for (_, profile) in profiles(checks)? {
        let (all, deviations) = (checks.len(), profile.deviations().len());
        let pass = all - deviations;
        let _ = writeln!(
            out,
            "| {} | {all} | {pass} | {deviations} |",
            profile.broker
        );
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_must_rule_has_checks_or_a_reason() {
        let (rules, all) = (MustRule::all(), crate::suite::checks::all());
        assert_eq!(rules.len(), 79);
        for rule in rules {
            let checks = rule.checks(&all);
            assert_eq!(checks.is_empty(), rule.unchecked.is_some(), "{}", rule.name);
            for name in &rule.also {
                assert!(checks.contains(&name.as_str()), "{name} is no check");
            }
        }
    }
}
