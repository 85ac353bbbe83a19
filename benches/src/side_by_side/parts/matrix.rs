//! The main benchmark: programs as users write them, by broker, queue type, size and TLS. Each cell is in one part.

use amqp_client::QueueType;

use super::{AMQPRS, CLIENT, Client, Job, LAPIN, SOCKET};
use crate::load::{Failure, Work};
use crate::side_by_side::brokers::Brokers;
use crate::side_by_side::contest::{Contest, Entry};
use crate::side_by_side::results::{Measured, Row};
use crate::side_by_side::spread::Spread;
use crate::side_by_side::target::Target;
use crate::side_by_side::{Context, Part};

const SMALL: usize = 256;
const LARGE: usize = 64 << 10;

/// A program: its work, its window or prefetch count, and its name.
type Program = (Work, usize, &'static str);

const TASKS: Program = (Work::Tasks, 100, "100 tasks, each awaits its publish");
const AT_ONCE: Program = (Work::Confirmed, 1_000, "1,000 publishes at once");
const SUBSCRIPTION: Program = (Work::Consume, 100, "`Subscription`, an ack for each");
const WORKER: Program = (Work::Worker, 100, "`Worker`");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cell {
    program: Program,
    /// `None` is the null broker.
    queue: Option<QueueType>,
    size: usize,
    tls: bool,
}

/// What a target compares.
#[derive(Debug, Clone, Copy)]
enum Figure {
    Cpu,
    Elapsed,
    BrokerCpu,
}

/// The cell, the figure, the peers of which the best counts, and the most that ours may be of that peer's.
type Goal = (Cell, Figure, &'static [Client], f64);

const GOALS: [Goal; 7] = {
    const fn cell(program: Program, queue: Option<QueueType>) -> Cell {
        Cell {
            program,
            queue,
            size: SMALL,
            tls: false,
        }
    }
    let classic = Some(QueueType::Classic);
    [
        (cell(TASKS, None), Figure::Cpu, &[LAPIN], 1.0 / 6.0),
        (cell(AT_ONCE, None), Figure::Cpu, &[LAPIN], 1.0 / 10.0),
        (cell(SUBSCRIPTION, None), Figure::Cpu, &[AMQPRS], 1.0 / 12.0),
        (cell(WORKER, None), Figure::Cpu, &[LAPIN], 1.0 / 3.0),
        (
            cell(SUBSCRIPTION, classic),
            Figure::Elapsed,
            &[LAPIN, AMQPRS],
            1.0 / 1.25,
        ),
        (
            cell(AT_ONCE, classic),
            Figure::Elapsed,
            &[LAPIN, AMQPRS],
            1.0,
        ),
        (cell(AT_ONCE, classic), Figure::BrokerCpu, &[LAPIN], 1.05),
    ]
};

pub(super) fn run(part: Part, context: &Context) -> Result<Measured, Failure> {
    let mut brokers = Brokers::start(&context.programs)?;
    let mut measured = Measured::default();
    for cell in cells().filter(|cell| cell.part() == part && cell.name().contains(&context.only)) {
        let rows = cell.measure(context, &mut brokers)?;
        for goal in GOALS.iter().filter(|goal| goal.0 == cell) {
            measured
                .targets
                .push(target(goal, &rows).ok_or("a figure of a target is missing")?);
        }
        measured.rows.extend(rows);
    }
    Ok(measured)
}

fn cells() -> impl Iterator<Item = Cell> {
    let mut cells = Vec::new();
    for queue in [None, Some(QueueType::Classic), Some(QueueType::Quorum)] {
        for (size, tls) in [(SMALL, false), (LARGE, false), (SMALL, true), (LARGE, true)] {
            let programs: &[Program] = match queue {
                None => &[TASKS, AT_ONCE, SUBSCRIPTION, WORKER],
                Some(_) if (size, tls) == (SMALL, false) => &[SUBSCRIPTION, AT_ONCE, TASKS, WORKER],
                // RabbitMQ is slow, and the other two ask the same of it.
                Some(_) => &[SUBSCRIPTION, AT_ONCE],
            };
            cells.extend(programs.iter().map(|&program| Cell {
                program,
                queue,
                size,
                tls,
            }));
        }
    }
    cells.into_iter()
}

impl Cell {
    fn part(&self) -> Part {
        match self.queue {
            _ if GOALS.iter().any(|goal| goal.0 == *self) => Part::Targets,
            _ if self.tls => Part::Tls,
            Some(_) => Part::Live,
            None if self.consumes() => Part::Consume,
            None => Part::Publish,
        }
    }

    fn consumes(&self) -> bool {
        [SUBSCRIPTION, WORKER].contains(&self.program)
    }

    fn name(&self) -> String {
        let broker = self.queue.map_or("null broker".into(), |queue| {
            format!("RabbitMQ 4.3, {} queue", queue.as_str())
        });
        let size = if self.size == SMALL {
            "256 B"
        } else {
            "64 KiB"
        };
        let tls = if self.tls { ", TLS" } else { "" };
        format!("{broker}, {size}{tls}: {}", self.program.2)
    }

    /// Messages in a run. A run takes about a second on two cores, and longer where it decides a target.
    fn count(&self) -> u64 {
        match (self.queue, self.size, self.part()) {
            (None, SMALL, _) if self.program == WORKER => 200_000,
            (None, SMALL, Part::Targets) => 500_000,
            (None, SMALL, _) => 200_000,
            (None, _, _) => 4_000,
            (Some(_), _, Part::Targets) => 60_000,
            (Some(_), SMALL, _) => 6_000,
            (Some(_), _, _) => 1_200,
        }
    }

    fn measure(&self, context: &Context, brokers: &mut Brokers) -> Result<Vec<Row>, Failure> {
        let (work, window, _) = self.program;
        let (address, mut args) = brokers.reach(self.queue, self.tls)?;
        args.push("--service".into());
        let count = context.count(self.count());
        let job = Job {
            window,
            warm_up: (count / 10).min(5_000),
            args,
            ..Job::new(work, address, self.size, count)
        };
        // The depth of a queue changes what a message costs RabbitMQ, so there all clients get the same number.
        let percent = if self.queue.is_none() && self.size == SMALL {
            15
        } else {
            100
        };
        let [lapin, amqprs] = [LAPIN, AMQPRS].map(|peer| Client { percent, ..peer });
        let contest = Contest {
            work: self.name(),
            entries: job.entries(context, &[CLIENT, lapin, amqprs, SOCKET]),
            counted: None,
        };
        let Some(queue) = self.queue else {
            return contest.hold(context);
        };
        let (address, args) = brokers.reach(self.queue, false)?;
        let fill = Job {
            args,
            warm_up: 0,
            ..Job::new(Work::Fill, address, self.size, count)
        };
        let (fill, all) = (fill.load(context, SOCKET), job.warm_up + count);
        contest.hold_with(context, |entry: &Entry| {
            if self.consumes() {
                fill.run(all)?;
                brokers.expect_depth(queue, all)?;
            }
            let report = entry.load.run(entry.count)?;
            let left = brokers.expect_depth(queue, if self.consumes() { 0 } else { all });
            left.map_err(|error| format!("after {}: {error}", entry.name))?;
            if !self.consumes() {
                brokers.purge(queue)?;
            }
            Ok(report)
        })
    }
}

impl Figure {
    /// Microseconds a message, and ours divided by that, round by round.
    fn of(self, row: &Row) -> Option<(Spread, Option<Spread>)> {
        let (nanoseconds, in_ours) = match self {
            Figure::Cpu => (row.cpu_ns?, row.cpu_ratio),
            Figure::Elapsed => (row.rate?.inverse().times(1e9), row.rate_ratio),
            Figure::BrokerCpu => (row.broker_cpu_ns?, row.broker_cpu_ratio),
        };
        Some((nanoseconds.times(1e-3), in_ours.map(Spread::inverse)))
    }
}

/// Of the rows of the goal's cell.
fn target((cell, figure, peers, limit): &Goal, rows: &[Row]) -> Option<Target> {
    let of = |client: &Client| figure.of(rows.iter().find(|row| row.client == client.name)?);
    let peers = peers.iter().map(|peer| Some((peer.name, of(peer)?)));
    let peers = peers.collect::<Option<Vec<_>>>()?.into_iter();
    let (peer, (theirs, ratio)) =
        peers.min_by(|(_, (one, _)), (_, (other, _))| one.median.total_cmp(&other.median))?;
    let what = match figure {
        Figure::Cpu => "CPU time, ours / peer",
        Figure::Elapsed => "elapsed time, ours / best peer",
        Figure::BrokerCpu => "the broker's CPU time, ours / peer",
    };
    Some(Target {
        ours: Some(of(&CLIENT)?.0.to_string()),
        peer: Some(format!("{peer} {theirs}")),
        measured: ratio?.to_string(),
        ..Target::at_most(&cell.name(), what, *limit, ratio?.median)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_goals_are_measured_in_their_order() {
        let cells = cells().filter(|cell| cell.part() == Part::Targets);
        let mut goals = GOALS.map(|goal| goal.0).to_vec();
        goals.dedup();
        assert_eq!(cells.collect::<Vec<_>>(), goals);
    }

    #[test]
    fn a_rate_is_held_against_that_of_the_fastest_peer() {
        let rows = |ours: f64| {
            [
                (CLIENT, ours),
                (LAPIN, 10e3),
                (AMQPRS, 20e3),
                (SOCKET, 50e3),
            ]
            .map(|(client, rate)| Row {
                client: client.name.into(),
                rate: Spread::of([rate]),
                rate_ratio: Spread::of([ours / rate]),
                ..Row::default()
            })
        };
        let missed = target(&GOALS[4], &rows(24e3)).unwrap();
        assert_eq!(missed.peer.unwrap(), "amqprs 50.0 (50.0..50.0)");
        assert_eq!(
            (&*missed.measured, missed.reached),
            ("0.833 (0.833..0.833)", false)
        );
        assert!(target(&GOALS[4], &rows(26e3)).unwrap().reached);
    }
}
