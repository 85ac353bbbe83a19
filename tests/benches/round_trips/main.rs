//! How many round trips everyday jobs take with default options, on a private RabbitMQ 4.3 behind
//! a slow link.
//!
//! `cargo bench -p amqp-tests --bench round_trips -- [--check] [JOB]...` prints a table of the
//! named jobs, or of all. With `--check`, it fails if a job is above its limit in [`cases`].
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

mod cases;
mod jobs;
mod trial;

use std::process::ExitCode;
use std::time::Duration;

use amqp_tests::{Broker, Version};
use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use cases::{CASES, Case};
use trial::{ROUND_TRIP, Trial};

/// A busy machine only adds time, so the best try counts.
const TRIES: usize = 3;
/// Ends a try that is far above every limit.
const DEADLINE: Duration = Duration::from_secs(60);
/// A case with this limit or more mostly waits for the link, so its first try can share the node.
const LONG_CASE: f64 = 30.0;
const LONG_CASES_AT_ONCE: usize = 4;
/// A try that misses its limit by this many round trips is not repeated: noise adds fewer.
const MOST_NOISE: f64 = 100.0;

#[tokio::main]
async fn main() -> ExitCode {
    let mut check = false;
    let mut names = Vec::new();
    for argument in std::env::args().skip(1) {
        match argument.as_str() {
            "--check" => check = true,
            // Cargo adds this flag.
            "--bench" => {}
            name if CASES.iter().any(|case| case.job.name() == name) => names.push(argument),
            _ => return usage(),
        }
    }

    let is_named = |case: &&Case| names.iter().any(|name| name == case.job.name());
    let is_chosen = |case: &&Case| names.is_empty() || is_named(case);
    let mut rows: Vec<Row> = CASES.iter().filter(is_chosen).map(Row::new).collect();
    eprintln!("Measuring {} cases.", rows.len());
    measure(&Broker::start(Version::V4_3).await, &mut rows).await;

    println!("| job | queue | size | round trips | limit | needs | each | limit | needs |");
    println!("|---|---|--:|--:|--:|--:|--:|--:|--:|");
    rows.iter().for_each(Row::print);
    let misses = rows.iter().filter(|row| row.is_above_limit()).count();
    println!("\n{misses} of {} are above their limit (!).", rows.len());
    match check && misses > 0 {
        true => ExitCode::FAILURE,
        false => ExitCode::SUCCESS,
    }
}

/// Does not quote the argument, which may be a URL with a password.
fn usage() -> ExitCode {
    let mut jobs: Vec<_> = CASES.iter().map(|case| case.job.name()).collect();
    jobs.dedup();
    eprintln!("An argument is neither --check nor a job. The jobs are:");
    eprintln!("{}", jobs.join(" "));
    ExitCode::from(2)
}

async fn measure(node: &Broker, rows: &mut [Row]) {
    let long = rows.iter_mut().filter(|row| row.case.limit >= LONG_CASE);
    stream::iter(long)
        .for_each_concurrent(LONG_CASES_AT_ONCE, |row| row.try_once(node))
        .await;
    for row in rows.iter_mut().filter(|row| row.case.limit < LONG_CASE) {
        row.try_once(node).await;
    }

    // The tries of one case are spread out, so that one burst of load does not spoil them all.
    for _ in 1..TRIES {
        for row in rows.iter_mut().filter(|row| row.may_be_noise()) {
            row.try_once(node).await;
        }
    }
}

struct Row {
    case: &'static Case,
    /// The round trips of the best try. Infinite until a try has ended within the deadline.
    best: f64,
}

impl Row {
    fn new(case: &'static Case) -> Self {
        let best = f64::INFINITY;
        Row { case, best }
    }

    async fn try_once(&mut self, node: &Broker) {
        let Case { job, .. } = self.case;
        let trial = Trial::start(node, job.name(), self.case.queue, self.case.size).await;
        if let Ok(time) = timeout(DEADLINE, job.run(&trial)).await {
            self.best = self.best.min(time.div_duration_f64(ROUND_TRIP));
        }
        trial.clean_up().await;
    }

    fn is_above_limit(&self) -> bool {
        self.best > self.case.limit
    }

    fn may_be_noise(&self) -> bool {
        self.is_above_limit() && self.best < self.case.limit + MOST_NOISE
    }

    fn print(&self) {
        let Case {
            job,
            queue,
            size,
            needs,
            limit,
        } = *self.case;
        let each = |round_trips: f64| format!("{:.3}", round_trips / size as f64);
        let mark = if self.is_above_limit() { " !" } else { "" };
        let (total, for_each) = match self.best.is_finite() {
            true => (format!("{:.1}{mark}", self.best), each(self.best)),
            false => (format!("over {DEADLINE:?}{mark}"), String::new()),
        };
        println!(
            "| {:15} | {:7} | {size:4} | {total:>10} | {limit:5.1} | {needs:3} | {for_each:>6} | {:>6} | {} |",
            job.name(),
            format!("{queue:?}").to_lowercase(),
            each(limit),
            each(needs),
        );
    }
}
