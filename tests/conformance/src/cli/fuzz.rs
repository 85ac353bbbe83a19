//! The command `fuzz`.

use std::convert::Infallible;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use amqp_codec::conversation::{self, Violation};
use bytes::Bytes;
use clap::{Args, value_parser};

use super::common::{factor, interrupt, jobs};
use super::progress::TICK;
use super::{Complaint, PASSWORD, broker_at, say, target};
use crate::escape;
use crate::fuzz::{Finding, Fuzzer, Script};
use crate::preflight;
use crate::report::text::{cut, some_of};
use crate::target::Target;

const CONVERSATIONS: u64 = 1000;
/// How many lines of a transcript are shown, from its end.
const LINES: usize = 60;

#[derive(Debug, Args)]
pub(super) struct FuzzArguments {
    /// The broker. Without a password in the URL, it is that in the variable
    /// AMQP_CONFORMANCE_PASSWORD, or guest.
    url: String,
    /// How many conversations to run [default: 1000, or no limit with --seconds]
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u64).range(1..))]
    conversations: Option<u64>,
    /// Begins no further conversation after this time.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// The seed of the first conversation. The others count up from it.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    seed: u64,
    /// Repeats a reduced conversation, once unless --conversations or --seconds asks for more.
    #[arg(long, value_name = "HEX", conflicts_with = "seed", value_parser = choices)]
    choices: Option<Bytes>,
    /// Each conversation breaks the protocol once, and the broker must answer with the right
    /// error. Without names, all violations take turns.
    #[arg(long, value_name = "NAME,...", num_args = 0..=1, require_equals = true)]
    #[arg(value_delimiter = ',', value_parser = violation)]
    violations: Option<Vec<Violation>>,
    /// Leaves out these violations.
    #[arg(long, value_name = "NAME,...", requires = "violations")]
    #[arg(value_delimiter = ',', value_parser = violation)]
    exclude: Vec<Violation>,
    /// How many conversations run side by side.
    #[arg(long, value_name = "NUMBER", default_value_t = 8, value_parser = jobs)]
    jobs: usize,
    /// How long to look for a shorter conversation with the same failure.
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    reduce_seconds: u64,
    /// Multiplies every deadline, for a slow machine, or a broker that is far away.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    timeout_factor: f64,
    /// Shows more than the last 60 lines of a transcript.
    #[arg(long)]
    verbose: bool,
}

fn choices(digits: &str) -> Result<Bytes, hex::FromHexError> {
    hex::decode(digits).map(Bytes::from)
}

fn violation(name: &str) -> Result<Violation, String> {
    let names: Vec<String> = Violation::OF_CLIENTS
        .iter()
        .map(|violation| format!("{violation:?}"))
        .collect();
    match names
        .iter()
        .position(|known| known.eq_ignore_ascii_case(name))
    {
        Some(at) => Ok(Violation::OF_CLIENTS[at]),
        None => Err(format!("the violations are {}", names.join(", "))),
    }
}

impl FuzzArguments {
    /// What the conversations commit in turn. This is never empty.
    fn turns(&self) -> Result<Vec<Option<Violation>>, Complaint> {
        let named: &[Violation] = match self.violations.as_deref() {
            None => return Ok(vec![None]),
            Some([]) => Violation::OF_CLIENTS,
            Some(named) => named,
        };
        let turns: Vec<Option<Violation>> = named
            .iter()
            .copied()
            .filter(|violation| !self.exclude.contains(violation))
            .map(Some)
            .collect();
        match turns.is_empty() {
            true => Err(Complaint::usage("no violation is left")),
            false => Ok(turns),
        }
    }

    /// Each with its seed. The time counts from this call.
    fn scripts(&self, turns: &[Option<Violation>]) -> impl Iterator<Item = (u64, Script)> {
        let began = Instant::now();
        let count: u64 = match (self.conversations, self.seconds, &self.choices) {
            (Some(count), _, _) => count,
            (None, Some(_), _) => u64::MAX,
            (None, None, Some(_)) => 1,
            (None, None, None) => CONVERSATIONS,
        };
        (0..count)
            .take_while(move |_| {
                self.seconds
                    .is_none_or(|limit| began.elapsed().as_secs() < limit)
            })
            .map(|index| {
                let seed: u64 = self.seed.wrapping_add(index);
                let choices: Vec<u8> = match &self.choices {
                    Some(choices) => choices.to_vec(),
                    None => conversation::seed(seed),
                };
                let violation: Option<Violation> = turns[(seed % turns.len() as u64) as usize];
                (seed, Script { choices, violation })
            })
    }
}

pub(super) async fn run(
    arguments: &FuzzArguments,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let turns: Vec<Option<Violation>> = arguments.turns()?;
    let target: Target = target(&arguments.url)?;
    let broker: String = broker_at(&target, arguments.timeout_factor).await?;
    say(out, &(cut(&format!("{broker} at {target}"), 120) + "\n"))?;
    let fuzzer = Fuzzer::new(&target, arguments.timeout_factor);
    let status: Result<ExitCode, Complaint> = tokio::select! {
        status = fuzz(arguments, &turns, &target, &fuzzer, out) => status,
        complaint = interrupt(&fuzzer.interrupted) => Err(complaint),
    };
    if fuzzer.has_leftovers.get() {
        say(
            out,
            "A clean-up failed. Queues and exchanges whose names begin with `fuzz.` may be left.\n",
        )?;
    }
    status
}

async fn fuzz(
    arguments: &FuzzArguments,
    turns: &[Option<Violation>],
    target: &Target,
    fuzzer: &Fuzzer<'_>,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let began = Instant::now();
    let searched: io::Result<Vec<Finding>> = tokio::select! {
        searched = fuzzer.search(arguments.scripts(turns), arguments.jobs) => searched,
        never = tick(fuzzer) => match never {},
    };
    let findings: &[Finding] = searched.as_deref().unwrap_or_default();
    say(out, &sum(arguments, fuzzer, findings, began.elapsed()))?;
    if let Some(first) = findings.first() {
        let time: Duration = match arguments.choices {
            Some(_) => Duration::ZERO,
            None => Duration::from_secs(arguments.reduce_seconds),
        };
        if !time.is_zero() {
            let _ = writeln!(io::stderr(), "progress: reducing for up to {time:?}");
        }
        let reduced: Option<Finding> = fuzzer.reduce(findings, time).await;
        if reduced.is_none() && !time.is_zero() {
            say(
                out,
                "No shorter conversation failed again. The failure may depend on timing.\n",
            )?;
        }
        say(
            out,
            &page(arguments, target, reduced.as_ref().unwrap_or(first)),
        )?;
    }
    if let Some(lost) = preflight::lost(target, arguments.timeout_factor, false).await {
        return Err(Complaint::unfit(format_args!(
            "{lost}; --jobs 1 shows at which conversation"
        )));
    }
    match searched {
        Err(error) => Err(Complaint::new(
            1,
            format_args!("a connection could not be made: {error}"),
        )),
        Ok(findings) if findings.is_empty() && !fuzzer.interrupted.get() => Ok(ExitCode::SUCCESS),
        Ok(_) => Ok(ExitCode::FAILURE),
    }
}

async fn tick(fuzzer: &Fuzzer<'_>) -> Infallible {
    loop {
        tokio::time::sleep(TICK).await;
        // The run goes on if nobody reads this.
        let _ = writeln!(
            io::stderr(),
            "progress: {} conversations passed",
            fuzzer.passed.get()
        );
    }
}

fn sum(
    arguments: &FuzzArguments,
    fuzzer: &Fuzzer<'_>,
    findings: &[Finding],
    took: Duration,
) -> String {
    let mut line: String = format!(
        "conversations in {:.1} s: {} passed, {} failed",
        took.as_secs_f64(),
        fuzzer.passed.get(),
        findings.len()
    );
    if !findings.is_empty() && arguments.choices.is_none() {
        let seeds: Vec<String> = findings
            .iter()
            .map(|finding| finding.seed.to_string())
            .collect();
        line.push_str(&format!(" (seed {})", some_of(&seeds)));
    }
    if arguments.violations.is_some() {
        line.push_str(&format!(
            "; violations answered correctly: {}",
            fuzzer.answered.get()
        ));
    }
    line + "\n"
}

/// The reason, the transcript, and the command that repeats it.
fn page(arguments: &FuzzArguments, target: &Target, finding: &Finding) -> String {
    let reason: &str = finding.failure.reason();
    let whole: String = finding.failure.to_string();
    let transcript: &str = whole.strip_prefix(reason).unwrap_or(&whole).trim();
    let left_out: usize = match arguments.verbose {
        true => 0,
        false => transcript.lines().count().saturating_sub(LINES),
    };
    let mut lines: Vec<String> = vec![String::new(), format!("failed: {reason}")];
    if left_out > 0 {
        lines.push(format!(
            "  | {left_out} lines left out; --verbose shows them"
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
    if !target.has_default_password() {
        lines.push(format!(
            "This command takes the password from the variable {PASSWORD}."
        ));
    }
    lines.iter().map(|line| escape::line(line) + "\n").collect()
}

fn repeat(arguments: &FuzzArguments, target: &Target, finding: &Finding) -> String {
    let Script { choices, violation } = &finding.script;
    let url: String = target.url();
    let mut words: Vec<String> = vec![shlex::try_quote(&url).unwrap_or_default().into_owned()];
    words.push(match *choices == conversation::seed(finding.seed) {
        true => format!("--seed={} --conversations=1", finding.seed),
        false => format!("--choices={}", hex::encode(choices)),
    });
    words.extend(violation.map(|violation| format!("--violations={violation:?}")));
    if arguments.timeout_factor != 1.0 {
        words.push(format!("--timeout-factor={}", arguments.timeout_factor));
    }
    format!("amqp-conformance fuzz {}", words.join(" "))
}
