use std::fmt::Write as _;

use crate::check::Check;
use crate::profile::{BUILT_IN, Profile, ProfileError};

/// The built-in profiles, by name.
///
/// # Errors
/// One of them is no profile of these checks.
fn profiles(checks: &[Check]) -> Result<Vec<(&'static str, Profile)>, ProfileError> {
    BUILT_IN
        .into_iter()
        .map(|(name, _)| Profile::load(name, checks).map(|profile| (name, profile)))
        .collect()
}

/// All checks with their rules and known deviations, as markdown: `docs/conformance.md`.
///
/// # Errors
/// A built-in profile is none of these checks.
pub fn document(checks: &[Check]) -> Result<String, ProfileError> {
    let profiles = profiles(checks)?;
    let mut out = String::from(HEAD);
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
        let _ = writeln!(out, "- Sends: {}", check.sends);
        let _ = writeln!(out, "- Expects: {}", check.expects);
        let (harm, edition) = (check.labels.harm(), check.labels.since);
        let _ = writeln!(
            out,
            "- Since edition {edition}. If the rule is broken, {harm}"
        );
        if let Some(extension) = check.labels.promised_by {
            let _ = writeln!(out, "- Capability: `{}`", extension.capability);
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
