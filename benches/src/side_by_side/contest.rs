//! One work done by several programs in turn.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::Context;
use super::lead::Standing;
use super::results::{Row, is_ours};
use super::spread::Spread;
use crate::load::Failure;
use crate::measure::{self, BrokerProcess, Load};
use crate::workload::Report;

/// The most trial runs that find the number of messages for one program.
const TRIALS: usize = 4;

/// Where the load programs are.
#[derive(Debug)]
pub struct Programs {
    directory: PathBuf,
    /// Whether rabbitmq-c is installed, and its program compiled.
    pub(super) rabbitmq_c: bool,
}

impl Programs {
    /// Those beside this one. The one by rabbitmq-c is compiled, where that can be.
    ///
    /// # Errors
    /// When this program does not know where it is.
    pub fn find() -> Result<Programs, Failure> {
        let directory = env::current_exe()?
            .parent()
            .ok_or("a program is in a directory")?
            .to_owned();
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers/load-rabbitmq-c.c");
        let rabbitmq_c = Command::new("cc")
            .args(["-O2", "-o"])
            .arg(directory.join("load-rabbitmq-c"))
            .arg(source)
            .arg("-lrabbitmq")
            .output()
            .is_ok_and(|output| output.status.success());
        if !rabbitmq_c {
            eprintln!("without rabbitmq-c; to have it: apt-get install librabbitmq-dev");
        }
        Ok(Programs {
            directory,
            rabbitmq_c,
        })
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
    /// How long a timed run should last. Each entry then gets a multiple of its count that fits.
    pub(super) run_time: Option<Duration>,
}

/// One of those who do it.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) load: Load,
    /// Messages in each timed run.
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
        if let Some(usual) = self.run_time {
            let seconds: f64 = usual.as_secs_f64() * context.percent as f64 / 100.0;
            for entry in &mut entries {
                entry.lengthen(seconds, &run)?;
            }
        }
        let ours = entries.iter().position(|entry| is_ours(&entry.name));
        let mut reports: Vec<Vec<Round>> = Vec::new();
        reports.resize_with(entries.len(), Vec::new);
        for round in 0..context.rounds {
            for number in 0..entries.len() {
                // Who comes first has a different cache and clock; it is another one each time.
                let number = (number + round) % entries.len();
                reports[number].push(run(&entries[number])?);
            }
        }
        let mut rows = Vec::new();
        for (number, entry) in entries.iter().enumerate() {
            let rounds: &[Round] = &reports[number];
            let times = Times::new(rounds, rounds, entry.count);
            let failures = rounds.iter().filter_map(|it| it.as_ref().err());
            let unfinished: Vec<String> = failures.map(last_line).collect();
            if let Some(first) = unfinished.first() {
                let (name, count) = (&entry.name, unfinished.len());
                eprintln!("    {name} has not finished {count} rounds: {first}");
            }
            let mut row = Row {
                work: self.work.clone(),
                client: entry.name.clone(),
                rate: Spread::of(times.rate.iter().copied()),
                cpu_ns: Spread::of(times.cpu.iter().copied()),
                broker_cpu_ns: Spread::of(times.broker_cpu.iter().copied()),
                peak_memory: Spread::of(times.peak_memory.iter().copied()),
                p50_ns: Spread::of(times.p50.iter().copied()),
                p99_ns: Spread::of(times.p99.iter().copied()),
                count: entry.count,
                finished: times.cpu.len(),
                unfinished,
                ..Row::default()
            };
            if let Some(ours) = ours.filter(|ours| *ours != number) {
                let ours = Times::new(&reports[ours], rounds, entries[ours].count);
                row.cpu_ratio = Spread::of_pairs(&times.cpu, &ours.cpu);
                row.broker_cpu_ratio = Spread::of_pairs(&times.broker_cpu, &ours.broker_cpu);
                row.rate_ratio = Spread::of_pairs(&ours.rate, &times.rate);
                row.p50_ratio = Spread::of_pairs(&ours.p50, &times.p50);
                row.cpu_standing = Standing::of_pairs(&times.cpu, &ours.cpu);
                row.rate_standing = Standing::of_pairs(&ours.rate, &times.rate);
            }
            rows.push(row);
        }
        Ok(rows)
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
    /// Multiplies the count so that a run takes about `seconds`, as trial runs show.
    fn lengthen(
        &mut self,
        seconds: f64,
        run: impl Fn(&Entry) -> Result<Round, Failure>,
    ) -> Result<(), Failure> {
        let least: u64 = self.count;
        for trial in 0..TRIALS {
            let Ok(report) = run(self)? else {
                continue;
            };
            let factor: f64 = (seconds / report.wall.as_secs_f64()).min(1_000.0);
            let multiple: f64 = (self.count / least) as f64 * factor;
            self.count = self.count.max(least * multiple.round() as u64);
            // A single run may have been disturbed, and a very short one says little.
            if trial > 0 && factor < 4.0 {
                break;
            }
        }
        Ok(())
    }

    /// Instructions for each message, from runs with `count` messages and twice as many.
    pub(super) fn instructions(&self, count: u64) -> Result<f64, Failure> {
        measure::per_message(count, |count| self.load.instructions(count))
    }

    /// The same for calls of the allocator.
    pub(super) fn allocations(&self, count: u64) -> Result<f64, Failure> {
        measure::per_message(count, |count| Ok(self.load.run(count)?.allocations))
    }
}

/// What each round says of a message.
struct Times {
    rate: Vec<f64>,
    cpu: Vec<f64>,
    broker_cpu: Vec<f64>,
    peak_memory: Vec<f64>,
    p50: Vec<f64>,
    p99: Vec<f64>,
}

impl Times {
    /// Of the rounds that are finished in both `rounds` and `paired`.
    fn new(rounds: &[Round], paired: &[Round], count: u64) -> Times {
        let finished = rounds.iter().zip(paired).filter(|(_, it)| it.is_ok());
        let reports: Vec<Report> = finished.flat_map(|(it, _)| it).copied().collect();
        let count = count as f64;
        let each = |value: &dyn Fn(&Report) -> f64| reports.iter().map(value).collect();
        let latencies = || reports.iter().filter_map(|report| report.latency);
        Times {
            rate: each(&|report| count / report.wall.as_secs_f64()),
            cpu: each(&|report| report.cpu.as_nanos() as f64 / count),
            broker_cpu: (reports.iter().filter_map(|report| report.broker_cpu_ns))
                .map(|cpu| cpu as f64 / count)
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

    #[test]
    fn a_count_grows_to_the_multiple_that_fills_the_time_and_never_shrinks() {
        for (nanoseconds, count) in [(1, 150_000_000), (7_000, 21_000), (1_000_000, 3_000)] {
            let mut entry = Entry {
                count: 3_000,
                ..entry(OURS)
            };
            let run = |entry: &Entry| {
                Ok(Ok(Report {
                    wall: Duration::from_nanos(nanoseconds * entry.count),
                    ..Report::default()
                }))
            };
            entry.lengthen(0.15, run).unwrap();
            assert_eq!(entry.count, count);
        }
    }

    #[test]
    fn a_round_that_a_peer_does_not_finish_is_reported_and_left_out() {
        let contest = Contest {
            work: String::new(),
            entries: vec![entry(OURS), entry("peer")],
            run_time: None,
        };
        let programs = Programs {
            directory: PathBuf::new(),
            rabbitmq_c: false,
        };
        let context = Context {
            programs,
            rounds: 6,
            percent: 100,
            only: String::new(),
            commit: None,
        };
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
