//! The text that the command prints.

use std::time::Duration;

use amqp_codec::conversation::{self, Feature};

use super::{FuzzArguments, PASSWORD, features};
use crate::fuzz::{Cause, Finding, Findings, Script};
use crate::output::escape;
use crate::output::under_way::UnderWay;
use crate::wire::target::Target;

/// How many lines of a transcript are shown, from its end.
const LINES: usize = 60;

pub(super) fn sum(
    arguments: &FuzzArguments,
    findings: &Findings,
    restarts: u64,
    took: Duration,
) -> String {
    let mut text: String = format!(
        "conversations in {:.1} s: {} passed, {} failed",
        took.as_secs_f64(),
        findings.passed,
        findings.failed()
    );
    if let ([cause], None) = (findings.causes.as_slice(), &arguments.choices) {
        text.push_str(&seeds(cause));
    }
    if arguments.violations.is_some() {
        text.push_str(&format!(
            "; violations answered correctly: {}",
            findings.answered
        ));
    }
    text.push_str(&format!("\ndeliveries checked: {}", findings.deliveries));
    if arguments.restart.is_some() {
        text.push_str(&format!(
            ", of which {} had to survive a restart; restarts: {restarts}",
            findings.after_restart
        ));
    }
    text.push('\n');
    if arguments.keep_going || findings.causes.len() > 1 {
        for (cause, number) in findings.causes.iter().zip(1..) {
            let seeds: String = if arguments.choices.is_none() {
                seeds(cause)
            } else {
                String::new()
            };
            text.push_str(&format!(
                "{number}. {}; {} failed{seeds}\n",
                escape::line(&kind(cause)),
                cause.count
            ));
        }
    }
    text
}

/// The harm, and the reason without its details.
pub(super) fn kind(cause: &Cause) -> String {
    let reason: &str = cause.failure().reason();
    let general: &str = reason
        .split_once(':')
        .map_or(reason, |(general, _)| general);
    format!("{}: {general}", cause.failure().harm())
}

fn seeds(cause: &Cause) -> String {
    let mut seeds: Vec<String> = cause
        .examples
        .iter()
        .map(|finding| finding.seed.to_string())
        .collect();
    if cause.count > seeds.len() as u64 {
        seeds.push("...".to_owned());
    }
    format!(" (seed {})", seeds.join(", "))
}

/// The reason, the transcript, and the command that repeats it.
pub(super) fn page(arguments: &FuzzArguments, target: &Target, finding: &Finding) -> String {
    let reason: &str = finding.failure.reason();
    let transcript: String = transcript(finding);
    let left_out: usize = match arguments.verbose {
        true => 0,
        false => transcript.lines().count().saturating_sub(LINES),
    };
    let mut lines: Vec<String> = vec![String::new(), format!("failed: {reason}")];
    if left_out > 0 {
        let history: Vec<&str> = history(reason, transcript.lines().take(left_out));
        lines.extend(history.iter().map(|line| format!("  | {line}")));
        lines.push(format!(
            "  | {} lines left out; --verbose shows them",
            left_out - history.len()
        ));
    }
    lines.extend(
        transcript
            .lines()
            .skip(left_out)
            .map(|line| format!("  | {line}")),
    );
    if finding.timed_out {
        lines.push("The client gave up waiting, and ended the stream itself. --timeout-factor gives a slow broker more time.".to_owned());
    }
    lines.push(format!("repeat: {}", repeat(arguments, target, finding)));
    if finding.script.case.features.contains(&Feature::Restarts) {
        // That command may have secrets.
        lines.push("Add your --restart to this command.".to_owned());
    }
    if !target.has_default_password() {
        lines.push(format!(
            "This command takes the password from the variable {PASSWORD}."
        ));
    }
    lines.iter().map(|line| escape::line(line) + "\n").collect()
}

pub(super) fn under_way(arguments: &FuzzArguments, target: &Target, finding: &Finding) -> UnderWay {
    let transcript = transcript(finding);
    let steps = transcript.lines().filter(|line| line.starts_with("client"));
    let repeat = repeat(arguments, target, finding);
    UnderWay::new(finding.seed, steps.map(str::to_owned).collect(), repeat)
}

pub(super) fn transcript(finding: &Finding) -> String {
    let whole: String = finding.failure.to_string();
    let after_reason: Option<&str> = whole.strip_prefix(finding.failure.reason());
    after_reason.unwrap_or(&whole).trim().to_owned()
}

/// The lines about the message that the reason names, and the cuts and restarts since its publish.
fn history<'a>(reason: &str, lines: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let Some(id) = reason.split('"').nth(1) else {
        return Vec::new();
    };
    let header: String = format!("message_id={id:?}");
    let marks: [&str; 3] = [
        &header,
        ": cuts the connection",
        ": has the broker restarted",
    ];
    lines
        .skip_while(|line| !line.contains(&header))
        .filter(|line| marks.iter().any(|mark| line.contains(mark)))
        .take(LINES / 3)
        .collect()
}

pub(super) fn repeat(arguments: &FuzzArguments, target: &Target, finding: &Finding) -> String {
    let Script { case, violation } = &finding.script;
    let url: String = target.url();
    let mut words: Vec<String> = vec![shlex::try_quote(&url).unwrap_or_default().into_owned()];
    if case.choices == conversation::seed(finding.seed) {
        words.push(format!("--seed={} --conversations=1", finding.seed));
        if case.ignores_capabilities {
            let required = features::names(&arguments.require, ",");
            words.push(format!("--require={required}"));
        }
        if !arguments.without.is_empty() {
            words.push(format!(
                "--without={}",
                features::names(&arguments.without, ",")
            ));
        }
    } else {
        words.push(format!("--choices={case}"));
    }
    words.extend(violation.map(|violation| format!("--violations={violation:?}")));
    if arguments.timeout_factor != 1.0 {
        words.push(format!("--timeout-factor={}", arguments.timeout_factor));
    }
    format!("amqp-conformance fuzz {}", words.join(" "))
}
