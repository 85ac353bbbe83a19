//! The command `document`, and the parts of the manual that are made from the checks.

use std::fmt::Write as _;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use serde::Deserialize;

use crate::judge::check::{Check, Source};
use crate::judge::profile::{Profile, ProfileError, SHIPPED};
use crate::output::complaint::{Complaint, write_or_print};
use crate::suite::catalog;

pub(crate) fn run(
    checks: &[Check],
    output: Option<&Path>,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let document = document(checks).map_err(Complaint::usage)?;
    write_or_print(&document, output, out)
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

/// All checks with their rules and known deviations, as markdown: `docs/conformance.md`.
///
/// # Errors
/// A built-in profile is none of these checks.
pub fn document(checks: &[Check]) -> Result<String, ProfileError> {
    let profiles = profiles(checks)?;
    let mut out = String::from(HEAD);
    out.push_str(&must_rules(checks));
    let mut group = "";
    let mut checks: Vec<&Check> = checks.iter().collect();
    checks.sort_by_key(|check| check.group());
    for check in checks {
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
fn must_rules(checks: &[Check]) -> String {
    let rules: Vec<MustRule> = MustRule::all();
    let (mut rows, mut checked): (String, usize) = (String::new(), 0);
    for rule in &rules {
        let link = |name: &&str| format!("[{name}](#{})", name.replace(['.', '/'], ""));
        let links: Vec<String> = rule.checks(checks).iter().map(link).collect();
        checked += usize::from(!links.is_empty());
        let cell: String = match links.is_empty() {
            true => format!("None. {}", rule.unchecked.as_deref().unwrap_or_default()),
            false => links.join(", "),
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

const HEAD: &str = "\
<!-- Made by `cargo run -p amqp-conformance -- document -o docs/conformance.md`; a change by hand is lost. -->
# The conformance checks

These are the checks that `amqp-conformance` runs against a broker, by group. Each has its rule with level and source, what is
sent, what is expected, the edition that added it, what is at stake, and what RabbitMQ is known to do instead.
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
