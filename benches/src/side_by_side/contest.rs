//! One work done by several programs in turn.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use super::Context;
use super::lead::Standing;
use super::results::{Row, is_ours};
use super::spread::Spread;
use crate::load::Failure;
use crate::measure::{self, BrokerProcess, Load};
use crate::workload::Report;

/// A run that was too short is repeated with enough messages for this many times the least time.
const HEADROOM: f64 = 1.15;
/// A very short run says little, so one step multiplies the messages by at most this.
const MAX_GROWTH: f64 = 50.0;
/// A run that took less than this share of the least time says too little: its start weighs too
/// much. The next run aims at twice this share, and only that one decides on the length of the rest.
const TRIAL: f64 = 0.2;

/// Where the load programs are.
#[derive(Debug)]
pub struct Programs {
    directory: PathBuf,
}

impl Programs {
    /// Those beside this one.
    ///
    /// # Errors
    /// When this program does not know where it is.
    pub fn find() -> Result<Programs, Failure> {
        let directory = env::current_exe()?
            .parent()
            .ok_or("a program is in a directory")?
            .to_owned();
        Ok(Programs { directory })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub(super) fn null_broker(&self, ack_every: u64) -> Result<BrokerProcess, Failure> {
        BrokerProcess::start(&self.path("null-broker"), ack_every)
    }
}

/// A work, and who does it.
pub(super) struct Contest {
    pub(super) work: String,
    pub(super) entries: Vec<Entry>,
    /// A shorter run does not count, and is repeated with more messages.
    pub(super) least_time: Duration,
    pub(super) counts: Counts,
}

/// Who gets more messages after a run that was too short.
#[derive(Clone, Copy)]
pub(super) enum Counts {
    /// The program that made it.
    Separate,
    /// All programs.
    Shared,
}

/// One of those who do it.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) load: Load,
    /// Messages in the first run. Longer runs have a multiple of it.
    pub(super) count: u64,
}

/// The report of a timed run, or why the program has not finished it.
pub(super) type Round = Result<Report, Failure>;

impl Contest {
    /// Runs all rounds. Returns a row for each entry.
    pub(super) fn hold(&self, context: &Context) -> Result<Vec<Row>, Failure> {
        self.hold_with(context, |entry| entry.load.run(entry.count).map(Ok))
    }

    /// The same, where `run` makes each timed run. An error ends the contest, and an unfinished round does not.
    pub(super) fn hold_with(
        &self,
        context: &Context,
        run: impl Fn(&Entry) -> Result<Round, Failure>,
    ) -> Result<Vec<Row>, Failure> {
        eprintln!("  {}", self.work);
        let mut entries: Vec<Entry> = self.entries.clone();
        let seconds: f64 = self.least_time.as_secs_f64() * context.percent as f64 / 100.0;
        let ours = entries.iter().position(|entry| is_ours(&entry.name));
        let mut reports: Vec<Vec<Round>> = Vec::new();
        reports.resize_with(entries.len(), Vec::new);
        for round in 0..context.rounds {
            for number in 0..entries.len() {
                // Who comes first has a different cache and clock; it is another one each time.
                let number = (number + round) % entries.len();
                reports[number].push(self.run_for(seconds, &mut entries, number, &run)?);
            }
        }
        let mut rows = Vec::new();
        for (number, entry) in entries.iter().enumerate() {
            let rounds: &[Round] = &reports[number];
            let times = Times::new(rounds, rounds);
            let failures = rounds.iter().filter_map(|it| it.as_ref().err());
            let unfinished: Vec<String> = failures.map(last_line).collect();
            if let Some(first) = unfinished.first() {
                let (name, count) = (&entry.name, unfinished.len());
                eprintln!("    {name} has not finished {count} rounds: {first}");
            }
            let mut row = Row {
                work: self.work.clone(),
                client: entry.name.clone(),
                seconds: Spread::of(times.seconds.iter().copied()),
                rate: Spread::of(times.rate.iter().copied()),
                cpu_ns: Spread::of(times.cpu.iter().copied()),
                cpu_ns_by_round: rounds
                    .iter()
                    .map(|round| round.as_ref().ok().map(cpu_ns))
                    .collect(),
                broker_cpu_ns: Spread::of(times.broker_cpu.iter().copied()),
                sleeps: Spread::of(times.sleeps.iter().copied()),
                peak_memory: Spread::of(times.peak_memory.iter().copied()),
                p50_ns: Spread::of(times.p50.iter().copied()),
                p99_ns: Spread::of(times.p99.iter().copied()),
                count: entry.count,
                finished: times.cpu.len(),
                unfinished,
                ..Row::default()
            };
            if let Some(ours) = ours.filter(|ours| *ours != number) {
                let ours = Times::new(&reports[ours], rounds);
                row.cpu_ratio = Spread::of_pairs(&times.cpu, &ours.cpu);
                row.broker_cpu_ratio = Spread::of_pairs(&times.broker_cpu, &ours.broker_cpu);
                row.rate_ratio = Spread::of_pairs(&ours.rate, &times.rate);
                row.cpu_standing = Standing::of_pairs(&times.cpu, &ours.cpu);
                row.rate_standing = Standing::of_pairs(&ours.rate, &times.rate);
            }
            rows.push(row);
        }
        Ok(rows)
    }

    /// Runs the entry of this number with more and more messages, until a run lasts `seconds`.
    fn run_for(
        &self,
        seconds: f64,
        entries: &mut [Entry],
        number: usize,
        run: impl Fn(&Entry) -> Result<Round, Failure>,
    ) -> Result<Round, Failure> {
        loop {
            let taken: f64 = match run(&entries[number])? {
                Ok(report) if report.wall.as_secs_f64() < seconds => report.wall.as_secs_f64(),
                round => return Ok(round),
            };
            let is_trial: bool = taken < TRIAL * seconds;
            let share: f64 = if is_trial { 2.0 * TRIAL } else { HEADROOM };
            let growth: f64 = (share * seconds / taken).min(MAX_GROWTH);
            let needed: u64 = (entries[number].count as f64 * growth).ceil() as u64;
            let count: u64 = needed
                .checked_next_multiple_of(self.entries[number].count)
                .filter(|count| *count > entries[number].count)
                .ok_or("no number of messages makes the run long enough")?;
            match self.counts {
                Counts::Separate => entries[number].count = count,
                Counts::Shared => entries.iter_mut().for_each(|entry| entry.count = count),
            }
        }
    }
}

/// The end of a failure, as text for a cell of a table.
fn last_line(failure: &Failure) -> String {
    let text: String = failure.to_string();
    let line = text.trim_end().lines().last().unwrap_or_default().chars();
    let line = line.filter(|it| !it.is_control() && !"|`".contains(*it));
    line.take(120).collect()
}

impl Entry {
    /// Instructions for each message, from runs with `count` messages and twice as many.
    pub(super) fn instructions(&self, count: u64) -> Result<f64, Failure> {
        measure::per_message(count, |count| self.load.instructions(count))
    }

    /// The same for calls of the allocator.
    pub(super) fn allocations(&self, count: u64) -> Result<f64, Failure> {
        measure::per_message(count, |count| Ok(self.load.run(count)?.allocations))
    }
}

fn cpu_ns(report: &Report) -> f64 {
    report.cpu.as_nanos() as f64 / report.acked as f64
}

/// What each round says of a message.
struct Times {
    seconds: Vec<f64>,
    rate: Vec<f64>,
    cpu: Vec<f64>,
    broker_cpu: Vec<f64>,
    sleeps: Vec<f64>,
    peak_memory: Vec<f64>,
    p50: Vec<f64>,
    p99: Vec<f64>,
}

impl Times {
    /// Of the rounds that are finished in both `rounds` and `paired`.
    fn new(rounds: &[Round], paired: &[Round]) -> Times {
        let finished = rounds.iter().zip(paired).filter(|(_, it)| it.is_ok());
        let reports: Vec<Report> = finished.flat_map(|(it, _)| it).copied().collect();
        let each = |value: &dyn Fn(&Report) -> f64| reports.iter().map(value).collect();
        let latencies = || reports.iter().filter_map(|report| report.latency);
        Times {
            seconds: each(&|report| report.wall.as_secs_f64()),
            rate: each(&|report| report.acked as f64 / report.wall.as_secs_f64()),
            cpu: each(&cpu_ns),
            broker_cpu: reports
                .iter()
                .filter_map(|report| Some(report.broker_cpu_ns? as f64 / report.acked as f64))
                .collect(),
            sleeps: reports
                .iter()
                .filter_map(|report| Some(report.sleeps? as f64 / report.acked as f64))
                .collect(),
            peak_memory: each(&|report| report.peak_memory as f64),
            p50: latencies().map(|latency| latency.p50_ns as f64).collect(),
            p99: latencies().map(|latency| latency.p99_ns as f64).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::super::results::OURS;
    use super::*;

    fn entry(name: &str) -> Entry {
        Entry {
            name: name.into(),
            load: Load {
                program: PathBuf::new(),
                args: Vec::new(),
            },
            count: 1,
        }
    }

    fn contest(least_time: Duration, counts: Counts) -> (Contest, Context) {
        let contest = Contest {
            work: String::new(),
            entries: vec![entry(OURS), entry("peer")],
            least_time,
            counts,
        };
        let programs = Programs {
            directory: PathBuf::new(),
        };
        let context = Context {
            programs,
            rounds: 6,
            percent: 100,
            only: String::new(),
            by: Vec::new(),
            beside: None,
            commit: None,
        };
        (contest, context)
    }

    #[test]
    fn no_short_run_counts_even_if_the_machine_gets_faster() {
        // In the end, 2.3 s are 767 of our messages, or 256 of the peer's.
        for (counts, expected) in [(Counts::Separate, [767, 256]), (Counts::Shared, [767, 767])] {
            let (contest, context) = contest(Duration::from_secs(2), counts);
            let runs = Cell::new(0);
            let rows = contest.hold_with(&context, |entry| {
                let slowness = if runs.replace(runs.get() + 1) < 8 {
                    2
                } else {
                    1
                };
                let each = if entry.name == OURS { 3 } else { 9 };
                let wall = Duration::from_millis(slowness * each * entry.count);
                Ok(Ok(Report {
                    acked: entry.count,
                    cpu: wall,
                    wall,
                    ..Report::default()
                }))
            });
            let rows = rows.unwrap();
            assert_eq!([rows[0].count, rows[1].count], expected);
            assert!(rows.iter().all(|row| row.seconds.unwrap().min >= 2.0));
            let cpu = rows[0].cpu_ns.unwrap();
            assert_eq!((cpu.min, cpu.max), (3e6, 6e6));
        }
    }

    #[test]
    fn a_fast_start_does_not_make_all_runs_long() {
        let (contest, context) = contest(Duration::from_secs(2), Counts::Shared);
        let rows = contest.hold_with(&context, |entry| {
            let wall = Duration::from_millis(entry.count + 2 * entry.count.saturating_sub(50));
            Ok(Ok(Report {
                acked: entry.count,
                wall,
                ..Report::default()
            }))
        });
        assert!(rows.unwrap()[0].seconds.unwrap().max < 2.5);
    }

    #[test]
    fn a_round_that_a_peer_does_not_finish_is_reported_and_left_out() {
        let (contest, context) = contest(Duration::ZERO, Counts::Separate);
        let hold = |is_fatal: bool| {
            let runs = Cell::new(0);
            contest.hold_with(&context, |entry| {
                let round = runs.replace(runs.get() + 1) / 2;
                if entry.name == "peer" && round == 0 {
                    let failure: Failure = "load: failed\nstalled".into();
                    return if is_fatal {
                        Err(failure)
                    } else {
                        Ok(Err(failure))
                    };
                }
                let times = if entry.name == OURS { 1 } else { 3 };
                let cpu = Duration::from_nanos(times * (round + 1));
                Ok(Ok(Report {
                    acked: 1,
                    cpu,
                    wall: cpu,
                    ..Report::default()
                }))
            })
        };
        let rows = hold(false).unwrap();
        assert_eq!(rows[1].unfinished, ["stalled"]);
        assert_eq!(rows[1].cpu_ratio, Spread::of([3.0, 3.0]));
        assert_eq!(rows[1].cpu_standing, Some(Standing::Ahead));
        assert_eq!(rows[1].rate_standing, Some(Standing::Ahead));
        assert!(hold(true).is_err());
    }
}
