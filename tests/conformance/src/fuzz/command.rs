//! The command `fuzz`.

mod features;
#[cfg(test)]
mod pinned;
mod report;
mod results;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use amqp_codec::conversation::{Feature, Harm, Violation};
use clap::{Args, value_parser};
use futures_util::{StreamExt as _, stream};

use crate::broker::after_alarm;
use crate::broker::arguments::Generator;
use crate::broker::arguments::{BrokerUrl, factor, jobs};
use crate::broker::arguments::{PASSWORD, broker_at, target};
use crate::broker::control::Control;
use crate::broker::interrupt::interrupt;
use crate::broker::live::{Broker, Outage};
use crate::broker::policy;
use crate::broker::preflight;
use crate::broker::probe::choose_prefix;
use crate::fuzz::{Case, Cause, Finding, Findings, Fuzzer, Script};
use crate::output::complaint::{Complaint, say};
use crate::output::escape;
use crate::output::files::ResultFiles;
use crate::output::lines::cut;
use crate::output::progress::TICK;
use crate::output::under_way;
use crate::wire::incident::Lost;
use crate::wire::target::Target;
use results::{Group, LeftOut, Results};

const CONVERSATIONS: u64 = 1000;
/// `--keep-going` ends at this many causes.
const CAUSES_MAX: usize = 100;

#[derive(Debug, Args)]
pub(crate) struct FuzzArguments {
    #[command(flatten)]
    url: BrokerUrl,
    /// How many conversations to run [default: 1000, or no limit with --seconds]
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u64).range(1..))]
    conversations: Option<u64>,
    /// Begins no further conversation after this time.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// The seed of the first conversation. The others count up from it.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    seed: u64,
    #[command(flatten)]
    generator: Generator,
    /// Repeats a reduced conversation, as the report of a failure prints it. It runs once, unless
    /// --conversations or --seconds asks for more.
    #[arg(long, value_name = "HEX", conflicts_with_all = ["seed", "require", "without"])]
    choices: Option<Case>,
    /// Goes on after a failure. Groups the failures by cause, the most harmful first, and reduces
    /// one of each.
    #[arg(long)]
    keep_going: bool,
    /// Fails if the broker lacks one of these features. Other features that it lacks are left out.
    /// An extension that is named here is tried even if the broker does not announce it. A feature
    /// that is not probed counts as present.
    #[arg(long, value_name = "FEATURE,...", value_delimiter = ',', value_parser = features::feature)]
    require: Vec<Feature>,
    #[arg(help = format!("Leaves out these features: {}", features::names(Feature::ALL, ", ")))]
    #[arg(long, value_name = "FEATURE,...", value_delimiter = ',', value_parser = features::feature)]
    without: Vec<Feature>,
    /// A command for the shell that kills the broker, and starts it in the background with the same
    /// data. It runs in the midst of the work, and after a crash. Confirmed and committed persistent
    /// messages of durable queues must survive it. It has 60 seconds, and its output is discarded.
    /// Implies --require restarts, unless --without names them.
    #[arg(long, value_name = "COMMAND", value_parser = command)]
    restart: Option<String>,
    /// Each conversation breaks the protocol once, and the broker must answer with the right
    /// error. Without names, all violations take turns.
    #[arg(long, value_name = "NAME,...", num_args = 0..=1, require_equals = true)]
    #[arg(value_delimiter = ',', value_parser = violation)]
    violations: Option<Vec<Violation>>,
    #[arg(help = format!("With --violations, leaves out some of them: {}", violation_names().join(", ")))]
    #[arg(long, value_name = "NAME,...", requires = "violations")]
    #[arg(value_delimiter = ',', value_parser = violation)]
    exclude: Vec<Violation>,
    /// How many conversations run side by side.
    #[arg(long, value_name = "NUMBER", default_value_t = 8, value_parser = jobs)]
    jobs: usize,
    /// How long to look for a shorter conversation with the same failure. Raise it if a case is
    /// still long.
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    reduce_seconds: u64,
    /// Multiplies the deadlines, for a slow machine, or a broker that is far away. The command of
    /// --restart keeps its 60 seconds.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    timeout_factor: f64,
    /// Shows more than the last 60 lines of a transcript.
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    files: ResultFiles,
}

fn command(text: &str) -> Result<String, &'static str> {
    match text.trim().is_empty() {
        true => Err("the command is empty"),
        false => Ok(text.to_owned()),
    }
}

fn violation_names() -> Vec<String> {
    Violation::OF_CLIENTS
        .iter()
        .map(|violation| format!("{violation:?}"))
        .collect()
}

fn violation(name: &str) -> Result<Violation, String> {
    let names: Vec<String> = violation_names();
    match names
        .iter()
        .position(|known| known.eq_ignore_ascii_case(name))
    {
        Some(at) => Ok(Violation::OF_CLIENTS[at]),
        None => Err(format!("the violations are {}", names.join(", "))),
    }
}

impl FuzzArguments {
    /// Whether the run must check a restart. A case of `--choices` has its own features.
    fn needs_restarts(&self) -> bool {
        self.restart.is_some()
            && self.choices.is_none()
            && !self.without.contains(&Feature::Restarts)
    }

    /// Refuses options that contradict each other.
    fn check(&self) -> Result<(), Complaint> {
        for feature in &self.require {
            if let Some(reason) = features::unwanted(self, *feature) {
                return Err(Complaint::usage(format_args!(
                    "--require names {feature}, but {reason}"
                )));
            }
        }
        if self.needs_restarts()
            && let Some(reason) = features::unwanted(self, Feature::Restarts)
        {
            return Err(Complaint::usage(format_args!(
                "--restart can check no restart: {reason}; --without restarts accepts that"
            )));
        }
        match (&self.choices, &self.restart) {
            (Some(case), None) if case.features.contains(&Feature::Restarts) => {
                Err(Complaint::usage("these choices need --restart"))
            }
            _ => Ok(()),
        }
    }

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

    fn case(&self, seed: u64, features: &[Feature]) -> Case {
        let mut case = Case::new(seed, features);
        // The probes have left out each extension that is neither announced nor required.
        let is_extension = |feature: &Feature| feature.capability().is_some();
        case.ignores_capabilities = self.require.iter().any(is_extension);
        // A violation may need any feature.
        if !seed.is_multiple_of(2) && self.violations.is_none() {
            case.thin_out();
        }
        case
    }

    /// Each with its seed. The time counts from this call.
    fn scripts(
        &self,
        turns: &[Option<Violation>],
        features: &[Feature],
    ) -> impl Iterator<Item = (u64, Script)> {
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
                let case: Case = self
                    .choices
                    .clone()
                    .unwrap_or_else(|| self.case(seed, features));
                let violation: Option<Violation> = turns[(seed % turns.len() as u64) as usize];
                (seed, Script { case, violation })
            })
    }
}

pub(crate) async fn run(
    arguments: &FuzzArguments,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    arguments.check()?;
    let turns: Vec<Option<Violation>> = arguments.turns()?;
    let target: Target = target(arguments.url.as_str())?;
    arguments.files.ensure_distinct(&[])?;
    arguments.files.prepare()?;
    let broker: String = broker_at(&target, arguments.timeout_factor).await?;
    say(out, &(cut(&format!("{broker} at {target}"), 120) + "\n"))?;
    let mut results = Results::new(broker, &target, arguments.seed);
    let restart: Option<Control> = arguments.restart.clone().map(Control::command);
    let mut broker: Broker<'_> = Broker::new(&target, arguments.timeout_factor, restart).await;
    choose_prefix(&mut broker).await;
    let fuzzer = Fuzzer::new(broker);
    let fuzzing = async {
        let status = fuzz(arguments, &turns, &fuzzer, &mut results, out).await;
        fuzzer.broker.sweep().await;
        let alarm =
            after_alarm::explain(std::slice::from_ref(&target), arguments.timeout_factor).await;
        let status = alarm.map_or(status, |alarm| Err(Complaint::unfit(alarm)));
        results.error = match &status {
            Err(complaint) => Some(complaint.text.clone()),
            Ok(_) => fuzzer
                .interrupted
                .get()
                .then(|| "the run was interrupted".to_owned()),
        };
        arguments.files.write(&results, || results.junit())?;
        status
    };
    let status: Result<ExitCode, Complaint> = tokio::select! {
        status = fuzzing => status,
        complaint = interrupt(&fuzzer.interrupted, std::slice::from_ref(&target)) => Err(complaint),
    };
    if let Some(warning) = fuzzer.broker.warning() {
        say(out, &warning)?;
    }
    status
}

async fn fuzz(
    arguments: &FuzzArguments,
    turns: &[Option<Violation>],
    fuzzer: &Fuzzer<'_>,
    results: &mut Results,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let Chosen { features, broken } =
        choose_features(arguments, &fuzzer.broker, results, out).await?;
    let causes: usize = if arguments.keep_going { CAUSES_MAX } else { 1 };
    let began = Instant::now();
    let searched: Result<(), Outage> = tokio::select! {
        searched = fuzzer.search(arguments.scripts(turns, &features), arguments.jobs, causes) => searched,
        never = tick(fuzzer) => match never {},
    };
    let findings: Findings = fuzzer.findings.take();
    let (restarts, took): (u64, Duration) = (fuzzer.broker.restarts.get(), began.elapsed());
    results.count(&findings, restarts, took);
    say(out, &report::sum(arguments, &findings, restarts, took))?;
    let lost_in_the_search = loss(arguments, &fuzzer.broker).await;
    // Conversations that were under way can have found more causes than were asked for.
    let (shown, further) = findings.causes.split_at(causes.min(findings.causes.len()));
    show_reduced(arguments, fuzzer, shown, results, out).await?;
    let unreduced = |cause: &Cause| Group::new(arguments, fuzzer.broker.target, cause, None);
    results.failures.extend(further.iter().map(unreduced));

    if let Err(outage @ (Outage::NotRestarted(_) | Outage::NotKilled | Outage::NotBack)) = searched
    {
        return Err(Complaint::unfit(outage));
    }
    if let Some(lost) = loss(arguments, &fuzzer.broker).await {
        if lost_in_the_search.is_none() {
            return Err(Complaint::unfit(format_args!(
                "{lost} during the reduction"
            )));
        }
        let last = findings.last.iter().flatten();
        let under_way = |finding| report::under_way(arguments, fuzzer.broker.target, finding);
        results.under_way = last.map(under_way).collect();
        say(out, &under_way::text(&results.under_way))?;
        return Err(Complaint::unfit(format_args!(
            "{lost}, which also fails innocent conversations; with --restart the run would go on"
        )));
    }
    searched.map_err(|outage| Complaint::new(1, outage))?;
    explain_losses(fuzzer, &findings.causes, results, out).await?;
    if !broken.is_empty() {
        let names: String = features::names(&broken, ",");
        return Err(Complaint::new(
            1,
            format!("the probe met a fault; --without {names} accepts that"),
        ));
    }
    if findings.failed() > 0 || fuzzer.interrupted.get() {
        return Ok(ExitCode::FAILURE);
    }
    match unchecked(arguments, &findings) {
        Some(what) => Err(Complaint::new(
            1,
            format_args!("the run proves nothing: {what}"),
        )),
        None => Ok(ExitCode::SUCCESS),
    }
}

/// With `--restart`, a broker that hangs is a failure of its conversation, and does not end the run.
async fn loss(arguments: &FuzzArguments, broker: &Broker<'_>) -> Option<Lost> {
    broker.check().await;
    match arguments.restart {
        Some(_) => preflight::lost(broker.target, arguments.timeout_factor, false).await,
        None => broker.loss(),
    }
}

struct Chosen {
    features: Vec<Feature>,
    /// Those that the broker neither has nor refuses.
    broken: Vec<Feature>,
}

/// Probes the broker, and says what the run leaves out.
async fn choose_features(
    arguments: &FuzzArguments,
    broker: &Broker<'_>,
    results: &mut Results,
    out: &mut impl Write,
) -> Result<Chosen, Complaint> {
    if let Some(case) = &arguments.choices {
        return Ok(Chosen {
            features: case.features.clone(),
            broken: Vec::new(),
        });
    }
    let mut features: Vec<Feature> = Feature::ALL.to_vec();
    let mut broken: Vec<Feature> = Vec::new();
    for (absent, lack) in features::left_out(arguments, broker).await {
        broken.extend(lack.is_fault.then_some(absent));
        features.retain(|feature| *feature != absent);
        say(
            out,
            &format!("left out {absent}: {}\n", escape::line(&lack.reason)),
        )?;
        results.left_out.push(LeftOut {
            feature: absent.to_string(),
            reason: lack.reason,
        });
    }
    let mut missing: Vec<Feature> = arguments.require.clone();
    missing.retain(|feature| !features.contains(feature));
    match missing.is_empty() {
        true if arguments.needs_restarts() && !features.contains(&Feature::Restarts) => {
            Err(Complaint::new(
                1,
                "--restart can check no restart; --without restarts accepts that",
            ))
        }
        true => Ok(Chosen { features, broken }),
        false => Err(Complaint::new(
            1,
            format!(
                "required, but left out: {}",
                features::names(&missing, ", ")
            ),
        )),
    }
}

async fn show_reduced(
    arguments: &FuzzArguments,
    fuzzer: &Fuzzer<'_>,
    causes: &[Cause],
    results: &mut Results,
    out: &mut impl Write,
) -> Result<(), Complaint> {
    let time: Duration = match arguments.choices {
        Some(_) => Duration::ZERO,
        None => Duration::from_secs(arguments.reduce_seconds),
    };
    if !time.is_zero() && !causes.is_empty() {
        let _ = writeln!(io::stderr(), "progress: reducing for up to {time:?}");
    }
    let mut reductions = stream::iter(causes)
        .map(async |cause| (cause, fuzzer.reduce(&cause.examples, time).await))
        .buffered(arguments.jobs);
    while let Some((cause, reduced)) = reductions.next().await {
        let shorter: Option<&Finding> = reduced.as_ref().ok().and_then(Option::as_ref);
        let group = Group::new(arguments, fuzzer.broker.target, cause, shorter);
        say(out, &group.page)?;
        results.failures.push(group);
        match reduced {
            Err(outage) => say(out, &format!("not reduced: {outage}\n"))?,
            Ok(None) if !time.is_zero() && !fuzzer.interrupted.get() => say(
                out,
                "No shorter conversation failed again. The failure may depend on timing.\n",
            )?,
            Ok(_) => {}
        }
    }
    Ok(())
}

/// Says so if a policy may have dropped the messages that are missing.
async fn explain_losses(
    fuzzer: &Fuzzer<'_>,
    causes: &[Cause],
    results: &mut Results,
    out: &mut impl Write,
) -> Result<(), Complaint> {
    let is_loss = |cause: &Cause| cause.failure().harm() == Harm::Lost;
    if causes.iter().any(is_loss) && !fuzzer.interrupted.get() {
        results.queue_limits = fuzzer.broker.queue_limits().await;
    }
    say(out, &policy::notice(&results.queue_limits))
}

/// Why a run without a failure does not pass.
fn unchecked(arguments: &FuzzArguments, findings: &Findings) -> Option<&'static str> {
    if arguments.choices.is_some() {
        // A reduced case checks its own failure, which may need no message.
        None
    } else if arguments.violations.is_some() {
        (findings.answered == 0).then_some("no conversation got to break the protocol")
    } else if findings.deliveries == 0 {
        Some("no delivery was checked")
    } else {
        (arguments.needs_restarts() && findings.after_restart == 0)
            .then_some("no confirmed or committed message met a restart")
    }
}

async fn tick(fuzzer: &Fuzzer<'_>) -> ! {
    loop {
        tokio::time::sleep(TICK).await;
        let findings = fuzzer.findings.borrow();
        // The run goes on if nobody reads this.
        let _ = writeln!(
            io::stderr(),
            "progress: {} conversations passed, {} failed",
            findings.passed,
            findings.failed()
        );
    }
}
