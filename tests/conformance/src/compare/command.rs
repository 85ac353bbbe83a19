//! The command `compare`.

mod left_out;
mod repetition;
mod report;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Instant;

use amqp_broker::{DeprecatedFeature, Version};
use clap::{Args, value_parser};

use crate::broker::after_alarm;
use crate::broker::arguments::Generator;
use crate::broker::arguments::jobs;
use crate::broker::arguments::target;
use crate::broker::interrupt::interrupt;
use crate::compare::features::{self, Features, QUEUE_TYPE, QueueTypes};
use crate::compare::{Brokers, Budget, Case, Endpoint, Search, known};
use crate::difference::pair::{Compared, Pair, start_in_memory};
use crate::output::complaint::{Complaint, say};
use crate::output::progress::TICK;
use crate::wire::target::Target;
use left_out::LeftOut;
use report::Report;

const SECONDS: u64 = 20;
/// By default a slow machine plays so many all the same. Fewer would miss too much.
const SEQUENCES_MIN: u64 = 72;
const NONE_KNOWN: &str = "--accept-known accepts nothing here: it needs RabbitMQ 4.3 with --like 4.3, or 4.4 with --like 4.4\n";

#[derive(Debug, Args)]
pub(crate) struct CompareArguments {
    #[command(flatten)]
    pair: Pair,
    /// Begins no further sequence after this time [default: 20, but not before 72 sequences; no
    /// limit with --sequences]
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// How many sequences to play.
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u64).range(1..))]
    sequences: Option<u64>,
    /// The seed of the first sequence. The others count up from it [default: a random one]
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    #[command(flatten)]
    generator: Generator,
    /// Plays only these steps of one sequence, as the line `repeat:` of a report has them.
    #[arg(long, value_name = "NUMBER,...", value_delimiter = ',')]
    #[arg(requires = "seed", conflicts_with_all = ["seconds", "sequences"])]
    steps: Option<Vec<usize>>,
    #[arg(help = format!("Leaves out these features: {}", feature_names()))]
    #[arg(long, value_name = "FEATURE,...", value_delimiter = ',', value_parser = feature)]
    without: Vec<&'static str>,
    /// Leaves out all features but these.
    #[arg(long, value_name = "FEATURE,...", value_delimiter = ',', value_parser = feature)]
    only: Option<Vec<&'static str>>,
    /// Lets no accept file excuse a feature that only one of the brokers refuses. --without still does.
    #[arg(long)]
    require_same_features: bool,
    /// Accepts the known bugs of RabbitMQ 4.3, or of 4.4 with --like 4.4, if that is compared with
    /// its imitation in memory.
    #[arg(long)]
    accept_known: bool,
    /// How many sequences run side by side. Each has up to five connections to each broker.
    #[arg(long, value_name = "NUMBER", default_value_t = 16, value_parser = jobs)]
    jobs: usize,
    /// How long to look for shorter sequences, at the end and after each 500 sequences.
    #[arg(long, value_name = "SECONDS", default_value_t = 20)]
    reduce_seconds: u64,
}

fn feature_names() -> String {
    let names = features::all().chain([QUEUE_TYPE]);
    names.collect::<Vec<&str>>().join(", ")
}

/// The empty name makes `--only=` possible.
fn feature(name: &str) -> Result<&'static str, String> {
    let known = features::all()
        .chain([QUEUE_TYPE, ""])
        .find(|known| *known == name);
    known.ok_or_else(|| format!("the features are {}", feature_names()))
}

impl CompareArguments {
    fn uses(&self, feature: &'static str, left_out: &[LeftOut]) -> bool {
        let is_chosen = self
            .only
            .as_ref()
            .is_none_or(|only| only.contains(&feature));
        (is_chosen || feature == QUEUE_TYPE)
            && !self.without.contains(&feature)
            && !(self.without.contains(&QUEUE_TYPE) && features::needs_queue_type(feature))
            && left_out.iter().all(|left_out| left_out.feature != feature)
    }

    fn queue_types(&self, left_out: &[LeftOut]) -> QueueTypes {
        match self.uses(QUEUE_TYPE, left_out) {
            true => QueueTypes::Named,
            false => QueueTypes::Unnamed,
        }
    }

    /// The time counts from this call.
    fn cases(&self, seed: u64, left_out: &[LeftOut]) -> impl Iterator<Item = Case> {
        let used = features::all().filter(|feature| self.uses(feature, left_out));
        let (features, queue_types) = (used.collect::<Features>(), self.queue_types(left_out));

        let began = Instant::now();
        let (count, seconds) = match self.sequences {
            _ if self.steps.is_some() => (1, u64::MAX),
            Some(count) => (count, self.seconds.unwrap_or(u64::MAX)),
            None => (u64::MAX, self.seconds.unwrap_or(SECONDS)),
        };
        let least = self.seconds.map_or(SEQUENCES_MIN, |_| 0);
        (0..count)
            .take_while(move |index| *index < least || began.elapsed().as_secs() < seconds)
            .map(move |index| Case {
                seed: seed.wrapping_add(index),
                steps: self.steps.clone(),
                features: features.clone(),
                queue_types,
            })
    }
}

pub(crate) async fn run(
    arguments: &CompareArguments,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let pair = &arguments.pair;
    let accepted = pair.accepted()?;
    let (targets, compared) = pair.prepare(&[]).await?;
    let memory = start_in_memory(memory_settings(pair, &compared)).await?;
    let in_memory = target(&memory.url())?;
    let mut brokers = Brokers {
        live: Vec::new(),
        memory: Endpoint::new(pair.broker(&in_memory, "compare").await).await,
        known_series: known_series(pair, &compared),
    };
    for target in &targets {
        let broker = pair.broker(target, "compare").await;
        brokers.live.push(Endpoint::new(broker).await);
    }
    let seed = arguments.seed.unwrap_or(rand::random::<u32>().into());
    let mut report = Report::new(compared, pair.like(), seed);
    say(out, &report.heading())?;
    let search = Search::new(&brokers, accepted, arguments.jobs, pair.timeout_factor);
    match (arguments.accept_known, brokers.known_series.is_some()) {
        (true, true) => search.accept_known_bugs(),
        (true, false) => say(out, NONE_KNOWN)?,
        (false, _) => {}
    }
    let searched = tokio::select! {
        searched = compare(arguments, &brokers, &search, &mut report, out) => searched,
        complaint = interrupt(&search.stop, &targets) => Err(complaint),
        never = tick(&search) => match never {},
    };
    searched?;
    if let Some(alarm) = after_alarm::explain(&targets, pair.timeout_factor).await {
        search.findings.borrow_mut().obstacle = Some(alarm);
    }
    for (endpoint, label) in brokers.live.iter().zip(report.labels()) {
        if let Some(warning) = endpoint.broker.warning() {
            say(out, &format!("{label}: {warning}"))?;
        }
    }
    finish(arguments, &targets, &search, report, out)
}

/// On any other pair of brokers, the same difference is news.
fn known_series(pair: &Pair, compared: &[Compared]) -> Option<Version> {
    let like = pair.like();
    (pair.with.is_none() && known::has_bugs(&compared[0].name, like)).then_some(like)
}

/// Beside two live brokers, the one in memory only shows what to wait for, so it is made as like
/// them as it can be.
fn memory_settings(pair: &Pair, live: &[Compared]) -> amqp_broker::Builder {
    let older = ["3.", "4.0", "4.1", "4.2"].map(|series| format!("RabbitMQ {series}"));
    let is_older = |broker: &Compared| older.iter().any(|old| broker.name.starts_with(old));
    let is_4_4 = |broker: &Compared| broker.name.starts_with("RabbitMQ 4.4.");
    let builder = amqp_broker::Broker::builder();
    match pair.with {
        None => pair.imitation(),
        Some(_) if live.iter().all(is_older) => builder.version(Version::V4_0),
        Some(_) if live.iter().all(is_4_4) => builder
            .version(Version::V4_4)
            .permit_deprecated(DeprecatedFeature::TransientQueues),
        Some(_) => builder
            .version(Version::V4_3)
            .permit_deprecated(DeprecatedFeature::TransientQueues),
    }
}

async fn compare(
    arguments: &CompareArguments,
    brokers: &Brokers<'_>,
    search: &Search<'_>,
    report: &mut Report,
    out: &mut impl Write,
) -> Result<(), Complaint> {
    let began = Instant::now();
    let uses_quorum_queues = arguments.uses("quorum", &[]);
    for endpoint in brokers.live.iter().filter(|_| uses_quorum_queues) {
        endpoint.broker.keep_a_quorum_queue().await;
    }

    report.left_out = left_out::find(arguments, brokers, &report.labels()).await;
    let said = say(out, &report.left_out_lines());
    if said.is_ok() {
        let cases = arguments.cases(report.seed, &report.left_out);
        let budget = Budget::of_seconds(arguments.seconds.unwrap_or(u64::MAX));
        search.run(cases, budget, arguments.reduce_seconds).await;
    }

    for endpoint in &brokers.live {
        endpoint.broker.sweep().await;
    }
    report.seconds = began.elapsed().as_secs_f64();
    said
}

fn finish(
    arguments: &CompareArguments,
    targets: &[Target],
    search: &Search<'_>,
    mut report: Report,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let findings = search.findings.take();
    // A reduced case shows its own difference, which may need no message.
    let needs_delivery = findings.kinds.is_empty() && arguments.steps.is_none();
    let is_void = findings.moves == 0 || needs_delivery && findings.deliveries == 0;
    if !arguments.require_same_features {
        report.accept_features(&findings);
    }
    let one_sided = report
        .unaccepted_features()
        .map(|left_out| left_out.feature);
    let one_sided = one_sided.collect::<Vec<_>>().join(",");
    let void_steps = repetition::flaw(arguments, &findings);
    let complaint = match &findings.obstacle {
        Some(obstacle) => Some(Complaint::unfit(obstacle)),
        None if search.stop.get() => Some(Complaint::new(1, "the run was interrupted")),
        None if findings.kinds.is_empty() && findings.unexamined > 0 => Some(Complaint::new(
            1,
            "the brokers have differed, but the repetitions could not finish; try a higher --timeout-factor",
        )),
        None if !one_sided.is_empty() => Some(Complaint::new(
            1,
            format!("the brokers have different features; --without {one_sided} accepts that"),
        )),
        None => void_steps
            .or(is_void.then(|| "no message came".to_owned()))
            .map(|flaw| Complaint::new(1, format!("the run proves nothing: {flaw}"))),
    };
    report.error = complaint.as_ref().map(|complaint| complaint.text.clone());
    report.is_repetition = arguments.steps.is_some();
    report.add(&arguments.pair, targets, findings);
    // A file that cannot be written does not cost the text.
    let written = arguments.pair.files.write(&report, || report.junit());
    say(out, &report.text(targets))?;
    written?;
    match complaint {
        Some(complaint) => Err(complaint),
        None if report.differences.is_empty() => Ok(ExitCode::SUCCESS),
        None => Ok(ExitCode::FAILURE),
    }
}

async fn tick(search: &Search<'_>) -> ! {
    loop {
        tokio::time::sleep(TICK).await;
        let findings = search.findings.borrow();
        // The run goes on if nobody reads this.
        let _ = writeln!(
            io::stderr(),
            "progress: {} sequences, {} kinds of differences, {} differences to examine",
            findings.sequences,
            findings.kinds.len(),
            findings.unexamined
        );
    }
}
