//! The comparison with peers: runs the load programs in interleaved rounds and under the tools that count, holds what
//! comes out against targets, and writes tables and plots into `results/`, and the raw data into `target/bench`.
//!
//! Times are noise on a shared machine. What can be told is the ratio of the processor time of two programs that ran
//! one after the other, as the median of many such pairs, with their spread.

mod brokers;
mod contest;
mod machine;
mod parts;
mod plot;
mod report;
mod results;
mod spread;
mod target;

use std::path::PathBuf;

use amqp_client::QueueType;
use clap::{Parser, ValueEnum};

pub use contest::Programs;
pub use results::Results;

use crate::load::Failure;
use crate::measure;

/// The rounds of a run without `--rounds`.
const ROUNDS: usize = 11;

/// Where the raw data and the pages of a quick look go, without `--results`.
const UNTRACKED: &str = "target/bench";

/// Compares amqp-client and amqp-codec with their peers. Fails where a target is not reached.
#[derive(Debug, Clone, Parser)]
#[command(version)]
pub struct Options {
    /// What to measure. By default the main benchmark: targets, live and tls.
    #[arg(value_enum)]
    pub parts: Vec<Part>,
    /// Rounds in which every program runs once.
    #[arg(long, default_value_t = ROUNDS)]
    pub rounds: usize,
    /// How many messages, in hundredths of what is usual; for a quick look, or where the clock is coarse.
    #[arg(long, default_value_t = 100)]
    pub percent: u64,
    /// Where tables, plots and raw data are written. By default the raw data goes to `target/bench`, and the rest to
    /// `benches/results`, or to `target/bench` for a quick look.
    #[arg(long)]
    pub results: Option<PathBuf>,
    /// Of the main benchmark, measure only the works whose names contain this text, for a quick look.
    #[arg(long)]
    pub only: Option<String>,
    /// Measure nothing: start the brokers, print how a load reaches them, and wait for a line of input or its end.
    #[arg(long)]
    pub serve: bool,
}

impl Options {
    fn pages_directory(&self) -> PathBuf {
        let usual = if self.percent < 100 || self.rounds < 7 || self.only.is_some() {
            UNTRACKED
        } else {
            "benches/results"
        };
        self.results.clone().unwrap_or_else(|| usual.into())
    }

    fn data_directory(&self) -> PathBuf {
        self.results.clone().unwrap_or_else(|| UNTRACKED.into())
    }
}

/// A part of the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// The targets of `Client`, against the null broker and a classic queue.
    #[value(aliases = ["publish", "consume"])]
    Targets,
    /// Quorum queues, and deliveries of 64 KiB from RabbitMQ.
    Live,
    /// The null broker over TLS.
    Tls,
    /// Decoding and encoding.
    Codec,
    /// A bare channel: one publish, one confirm, in turn.
    Latency,
    /// A bare channel: resident memory without confirms or acks.
    Memory,
    /// A bare channel: the cost by window, body, channels, consumers and tasks.
    Growth,
}

impl Part {
    const MAIN: [Part; 3] = [Part::Targets, Part::Live, Part::Tls];

    fn name(self) -> String {
        self.to_possible_value()
            .map_or_else(String::new, |value| value.get_name().into())
    }
}

/// What all parts need.
#[derive(Debug)]
struct Context {
    programs: Programs,
    rounds: usize,
    percent: u64,
    only: String,
}

impl Context {
    /// A count of messages, scaled as asked for.
    fn count(&self, usual: u64) -> u64 {
        (usual * self.percent / 100).max(usual.min(1_000))
    }
}

/// Runs the parts and writes their results. Says whether all targets are reached.
///
/// # Errors
/// When a program is missing or fails.
pub fn run(options: &Options) -> Result<bool, Failure> {
    let context = Context {
        programs: Programs::find()?,
        rounds: options.rounds,
        percent: options.percent,
        only: options.only.clone().unwrap_or_default(),
    };
    if options.serve {
        return serve(&context.programs).map(|()| true);
    }
    let parts = match &options.parts[..] {
        [] => &Part::MAIN,
        some => some,
    };
    if parts.iter().any(|part| !Part::MAIN.contains(part)) {
        measure::find_valgrind()?;
    }
    let (pages, data) = (options.pages_directory(), options.data_directory());
    std::fs::create_dir_all(&pages)?;
    std::fs::create_dir_all(&data)?;
    let (mut reached, mut is_empty) = (true, true);
    for part in parts {
        eprintln!("{}", part.name());
        let measured = parts::run(*part, &context)?;
        if measured.rows.is_empty() {
            continue;
        }
        is_empty = false;
        let results = Results::new(*part, &context, measured)?;
        reached &= results.measured.targets.iter().all(|target| target.reached);
        report::write_data(&data, &results)?;
        plot::draw(&pages, &results.measured.plots)?;
        if *part == Part::Targets {
            plot::draw_bars(&pages.join(plot::BARS), &results.measured.rows)?;
        }
        report::write_page(&pages, &results)?;
    }
    if is_empty {
        return Err(format!("no work has {:?} in its name", context.only).into());
    }
    report::index(&pages)?;
    eprintln!("see {}", pages.join("README.md").display());
    Ok(reached)
}

/// Keeps the brokers running, for loads that are started by hand.
#[expect(clippy::print_stdout, reason = "a program's output is its answer")]
fn serve(programs: &Programs) -> Result<(), Failure> {
    let mut brokers = brokers::Brokers::start(programs)?;
    for queue in [None, Some(QueueType::Classic), Some(QueueType::Quorum)] {
        for (tls, suffix) in [(false, ""), (true, "_tls")] {
            let (address, args) = brokers.reach(queue, tls)?;
            let name = queue.map_or("null", QueueType::as_str);
            println!(
                "{name}{suffix}='--service --address {address} {}'",
                args.join(" ")
            );
        }
    }
    eprintln!("the brokers are ready; Enter stops them");
    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}
