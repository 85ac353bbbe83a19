//! The comparison with peers: runs the load programs in interleaved rounds and under the tools that count, holds what
//! comes out against floors, and writes tables and plots into `results/`, and the raw data into `target/bench`.
//!
//! Times are noise on a shared machine. What can be told is the ratio of the processor time of two programs that ran
//! one after the other, as the median of many such pairs, with their spread.

mod brokers;
mod contest;
mod floors;
mod lead;
mod machine;
mod parts;
mod plot;
mod report;
mod results;
mod spread;
mod table;

use std::panic::catch_unwind;
use std::path::PathBuf;
use std::time::Instant;

use amqp_client::QueueType;
use clap::{Parser, ValueEnum};

pub use contest::Programs;
pub use results::Results;

use self::floors::Floors;
use self::machine::Commit;
use self::results::Measured;
use crate::load::Failure;
use crate::measure;

/// The rounds of a run without `--rounds`.
const ROUNDS: usize = 11;

/// Where the raw data and the pages that the repository does not keep go, without `--results`.
const UNTRACKED: &str = "target/bench";

/// Compares amqp-client and amqp-codec with their peers. Fails if a figure is worse than its floor.
#[derive(Debug, Clone, Parser)]
#[command(version)]
pub struct Options {
    /// What to measure. By default the main benchmark: targets, live and tls.
    #[arg(value_enum)]
    pub parts: Vec<Part>,
    /// Rounds in which every program runs once.
    #[arg(long, default_value_t = ROUNDS)]
    pub rounds: usize,
    /// How long a run lasts, in hundredths of what is usual; for a quick look, or where the clock is coarse.
    #[arg(long, default_value_t = 100)]
    pub percent: u64,
    /// Where tables, plots and raw data are written. By default the raw data goes to `target/bench`, and the rest to
    /// `benches/results`. The pages of a quick look go to `target/bench`.
    #[arg(long)]
    pub results: Option<PathBuf>,
    /// Of the main benchmark and of `rates`, measure only the works whose names contain this text.
    #[arg(long)]
    pub only: Option<String>,
    /// In `rates`, measure only our defaults and the contestants whose names contain this text.
    /// It can be given several times.
    #[arg(long, value_name = "TEXT")]
    pub by: Vec<String>,
    /// Also measure this other build of `load-client`, or in `rates` of `rates-client`, such as that
    /// of the last release. Its figures go to the terminal and the raw data, but not to the pages.
    #[arg(long, value_name = "PROGRAM")]
    pub beside: Option<PathBuf>,
    /// Measure nothing: start the brokers, print how a load reaches them, and wait for a line of input or its end.
    #[arg(long)]
    pub serve: bool,
}

impl Options {
    fn pages_directory(&self) -> PathBuf {
        let is_filtered = self.only.is_some() || !self.by.is_empty();
        let is_quick_look = self.percent < 100 || self.rounds < 7 || is_filtered;
        let usual = if is_quick_look {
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
    /// Messages a second on RabbitMQ behind a round trip: our defaults beside two tuned peers.
    Rates,
    /// `Client` and five other clients, on a broker that stores nothing and on a classic queue.
    Targets,
    /// The same clients on a quorum queue of RabbitMQ.
    Live,
    /// `Client` and two other clients over TLS.
    Tls,
    /// The cost of decoding and encoding a frame.
    Codec,
    /// A message's cost with more in flight, larger bodies, or more channels, consumers or tasks.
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
    by: Vec<String>,
    beside: Option<PathBuf>,
    /// As it was when the run began.
    commit: Option<Commit>,
}

impl Context {
    /// A count of messages, scaled as asked for.
    fn count(&self, usual: u64) -> u64 {
        (usual * self.percent / 100).max(usual.min(1_000))
    }
}

/// Runs the parts and writes their results. Says whether all floors hold.
///
/// # Errors
/// When a program is missing or fails. The other parts still run and write their results.
pub fn run(options: &Options) -> Result<bool, Failure> {
    let context = Context {
        programs: Programs::find()?,
        rounds: options.rounds,
        percent: options.percent,
        only: options.only.clone().unwrap_or_default(),
        by: options.by.clone(),
        beside: options.beside.clone(),
        commit: Commit::current(),
    };
    if options.serve {
        return serve(&context.programs).map(|()| true);
    }
    let parts = match &options.parts[..] {
        [] => &Part::MAIN,
        some => some,
    };
    if parts.contains(&Part::Codec) || parts.contains(&Part::Growth) {
        measure::find_valgrind()?;
    }
    let pages = options.pages_directory();
    std::fs::create_dir_all(&pages)?;
    std::fs::create_dir_all(options.data_directory())?;
    let floors = Floors::read()?;
    let mut verdicts: Vec<bool> = Vec::new();
    let mut failed: Vec<String> = Vec::new();
    for part in parts {
        let name: String = part.name();
        eprintln!("{name}");
        let began = Instant::now();
        // The helpers that set up RabbitMQ and certificates can panic.
        let outcome: Result<Option<bool>, Failure> =
            catch_unwind(|| run_part(*part, options, &context, &floors))
                .unwrap_or_else(|_| Err("it panicked".into()));
        eprintln!("{name} took {} s", began.elapsed().as_secs());
        match outcome {
            Ok(verdict) => verdicts.extend(verdict),
            Err(failure) => {
                eprintln!("{name} failed: {failure}");
                failed.push(name);
            }
        }
    }
    if verdicts.is_empty() && failed.is_empty() {
        return Err(format!("no work has {:?} in its name", context.only).into());
    }
    report::index(&pages)?;
    eprintln!("see {}", pages.join("README.md").display());
    if !failed.is_empty() {
        return Err(format!(
            "these parts failed, and have no new page: {}",
            failed.join(", ")
        )
        .into());
    }
    Ok(!verdicts.contains(&false))
}

/// Measures a part and writes its files. Says whether its floors hold, if any work was selected.
#[expect(clippy::print_stdout, reason = "a program's output is its answer")]
fn run_part(
    part: Part,
    options: &Options,
    context: &Context,
    floors: &Floors,
) -> Result<Option<bool>, Failure> {
    let mut measured: Measured = parts::run(part, context)?;
    if measured.rows.is_empty() {
        return Ok(None);
    }
    measured.targets = floors.check(part, &context.only, &measured.rows);
    if part == Part::Rates {
        println!("{}\n", parts::rates::summary(&measured.rows));
    } else {
        println!("{}\n", table::floors(&measured.targets));
        if context.beside.is_some() {
            println!("{}\n", table::beside(&measured.rows));
        }
    }
    let holds: bool = measured.targets.iter().all(|target| target.reached);
    let results = Results::new(part, context, measured)?;
    report::write_data(&options.data_directory(), &results)?;
    let pages: PathBuf = options.pages_directory();
    plot::draw(&pages, &results.measured.plots)?;
    if part == Part::Targets {
        plot::draw_bars(&pages.join(plot::BARS), &results.measured.rows)?;
    }
    report::write_page(&pages, &results)?;
    Ok(Some(holds))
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
