//! The main benchmark: programs as users write them, by broker, queue type, size and TLS.

use amqp_client::QueueType;

use super::{AMQPRS, CLIENT, Client, Job, LAPIN, PEERS, SOCKET};
use crate::load::{Failure, Work};
use crate::side_by_side::brokers::Brokers;
use crate::side_by_side::contest::{Contest, Entry, Round};
use crate::side_by_side::results::{Measured, Row};
use crate::side_by_side::spread::Spread;
use crate::side_by_side::target::Target;
use crate::side_by_side::{Context, Part};

const SMALL: usize = 256;
const LARGE: usize = 64 << 10;
const HUGE: usize = 1 << 20;

/// A program: its work, its window or prefetch count, and its name.
type Program = (Work, usize, &'static str);

const IN_TURN: Program = (Work::InTurn, 1, "one publish at a time");
const TASKS: Program = (Work::Tasks, 100, "100 tasks that publish");
const AT_ONCE: Program = (Work::Confirmed, 1_000, "1,000 publishes at once");
const FEW_AT_ONCE: Program = (Work::Confirmed, 100, "100 publishes at once");
const SUBSCRIPTION: Program = (Work::Consume, 100, "`Subscription`");
const WORKER: Program = (Work::Worker, 10, "`Worker`");

const NULL: Option<QueueType> = None;
const CLASSIC: Option<QueueType> = Some(QueueType::Classic);
const QUORUM: Option<QueueType> = Some(QueueType::Quorum);

/// The queue, the size of a body, the program, the messages in a run, and the least lead in CPU time over the best peer.
type Line = (Option<QueueType>, usize, Program, u64, Option<f64>);

const TARGETS: &[Line] = &[
    (NULL, SMALL, IN_TURN, 10_000, Some(1.1)),
    (NULL, SMALL, TASKS, 200_000, Some(2.5)),
    (NULL, SMALL, AT_ONCE, 200_000, Some(3.0)),
    (NULL, SMALL, SUBSCRIPTION, 200_000, Some(2.5)),
    (NULL, SMALL, WORKER, 60_000, Some(1.5)),
    (NULL, LARGE, AT_ONCE, 5_000, Some(1.3)),
    (NULL, LARGE, SUBSCRIPTION, 5_000, Some(2.0)),
    (NULL, HUGE, FEW_AT_ONCE, 300, Some(1.2)),
    (CLASSIC, SMALL, AT_ONCE, 20_000, Some(1.5)),
    (CLASSIC, SMALL, SUBSCRIPTION, 12_000, Some(1.5)),
    (CLASSIC, LARGE, AT_ONCE, 3_000, Some(1.0)),
];

const LIVE: &[Line] = &[
    (QUORUM, SMALL, AT_ONCE, 8_000, None),
    (QUORUM, SMALL, SUBSCRIPTION, 5_000, None),
    (CLASSIC, LARGE, SUBSCRIPTION, 1_200, None),
];

const TLS: &[Line] = &[
    (NULL, SMALL, AT_ONCE, 200_000, None),
    (NULL, SMALL, SUBSCRIPTION, 200_000, None),
    (NULL, LARGE, AT_ONCE, 3_000, None),
    (NULL, LARGE, SUBSCRIPTION, 3_000, None),
];

/// bunny-rs is built without TLS, and CloudAMQP's client takes no private certificate authority.
const PEERS_WITH_TLS: [Client; 2] = [AMQPRS, LAPIN];

#[derive(Debug, Clone, Copy)]
struct Cell {
    program: Program,
    /// `None` is the null broker.
    queue: Option<QueueType>,
    size: usize,
    count: u64,
    tls: bool,
}

/// What a target compares.
#[derive(Debug, Clone, Copy)]
enum Figure {
    Cpu,
    Elapsed,
}

pub(super) fn run(part: Part, context: &Context) -> Result<Measured, Failure> {
    let mut brokers = Brokers::start(&context.programs)?;
    let mut measured = Measured::default();
    let lines: &[Line] = match part {
        Part::Live => LIVE,
        Part::Tls => TLS,
        _ => TARGETS,
    };
    for &(queue, size, program, count, lead) in lines {
        let tls: bool = part == Part::Tls;
        let cell = Cell {
            program,
            queue,
            size,
            count,
            tls,
        };
        if !cell.name().contains(&context.only) {
            continue;
        }
        let rows: Vec<Row> = cell.measure(context, &mut brokers)?;
        if let Some(lead) = lead {
            for (figure, least) in [(Figure::Cpu, lead), (Figure::Elapsed, 1.0)] {
                let target: Option<Target> = figure.target(&rows, least);
                (measured.targets).push(target.ok_or("no peer has finished a round")?);
            }
        }
        measured.rows.extend(rows);
    }
    Ok(measured)
}

impl Cell {
    fn consumes(&self) -> bool {
        [SUBSCRIPTION, WORKER].contains(&self.program)
    }

    fn name(&self) -> String {
        let broker = self.queue.map_or("null broker".into(), |queue| {
            format!("RabbitMQ 4.3, {} queue", queue.as_str())
        });
        let size: &str = match self.size {
            SMALL => "256 B",
            LARGE => "64 KiB",
            _ => "1 MiB",
        };
        let tls = if self.tls { ", TLS" } else { "" };
        format!("{broker}, {size}{tls}: {}", self.program.2)
    }

    fn measure(&self, context: &Context, brokers: &mut Brokers) -> Result<Vec<Row>, Failure> {
        let (work, window, _) = self.program;
        let (address, mut args) = brokers.reach(self.queue, self.tls)?;
        args.push("--service".into());
        if self.consumes() {
            args.push("--stall-seconds=2".into());
        }
        let count = context.count(self.count);
        let job = Job {
            window,
            warm_up: (count / 10).min(5_000),
            args,
            ..Job::new(work, address, self.size, count)
        };
        // The depth of a queue changes what a message costs RabbitMQ, so there all clients get the same number.
        let is_scaled: bool = self.queue.is_none() && self.size == SMALL && window > 1;
        let peers: &[Client] = if self.tls { &PEERS_WITH_TLS } else { &PEERS };
        let clients = [CLIENT].iter().chain(peers).chain([&SOCKET]);
        let clients: Vec<Client> = clients
            .map(|&it| Client {
                percent: if is_scaled { it.percent } else { 100 },
                ..it
            })
            .collect();
        let contest = Contest {
            work: self.name(),
            entries: job.entries(context, &clients),
            counted: None,
        };
        let Some(queue) = self.queue else {
            return contest.hold_with(context, run_round);
        };
        let (address, args) = brokers.reach(self.queue, false)?;
        let fill = Job {
            args,
            warm_up: 0,
            ..Job::new(Work::Fill, address, self.size, count)
        };
        let (fill, all) = (fill.load(context, SOCKET), job.warm_up + count);
        contest.hold_with(context, |entry: &Entry| {
            // The run before has left its messages, also if it was a consumer that failed.
            brokers.purge(queue)?;
            if self.consumes() {
                fill.run(all)?;
                brokers.expect_depth(queue, all)?;
            }
            let round: Round = run_round(entry)?;
            if round.is_ok() {
                let left = brokers.expect_depth(queue, if self.consumes() { 0 } else { all });
                left.map_err(|error| format!("after {}: {error}", entry.name))?;
            }
            Ok(round)
        })
    }
}

/// One timed run. Only a peer may leave it unfinished.
fn run_round(entry: &Entry) -> Result<Round, Failure> {
    match entry.load.run(entry.count) {
        Err(failure) if !PEERS.iter().any(|peer| peer.name == entry.name) => Err(failure),
        round => Ok(round),
    }
}

impl Figure {
    /// Microseconds a message, and that divided by ours, round by round.
    fn of(self, row: &Row) -> Option<(Spread, Option<Spread>)> {
        let (nanoseconds, in_ours) = match self {
            Figure::Cpu => (row.cpu_ns?, row.cpu_ratio),
            Figure::Elapsed => (row.rate?.inverse().times(1e9), row.rate_ratio),
        };
        Some((nanoseconds.times(1e-3), in_ours))
    }

    /// Holds the rows of one cell against the least lead. The best peer is the one over which our lead is smallest.
    fn target(self, rows: &[Row], least: f64) -> Option<Target> {
        let row = |client: &Client| rows.iter().find(|row| row.client == client.name);
        let peers = PEERS.iter().filter_map(|peer| {
            let (time, lead) = self.of(row(peer)?)?;
            Some((peer.name, time, lead?))
        });
        let (peer, time, lead) = peers.min_by(|a, b| a.2.median.total_cmp(&b.2.median))?;
        let what: &str = match self {
            Figure::Cpu => "lead in CPU time",
            Figure::Elapsed => "lead in elapsed time",
        };
        let ours: &Row = row(&CLIENT)?;
        Some(Target {
            ours: Some(self.of(ours)?.0.to_string()),
            peer: Some(format!("{peer} {time}")),
            measured: lead.to_string(),
            ..Target::at_least(&ours.work, what, least, lead.median)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{BUNNY, CLOUDAMQP};
    use super::*;
    use crate::measure::Load;

    #[test]
    fn only_a_peer_may_leave_a_round_unfinished() {
        for (client, is_fatal) in [(CLIENT, true), (SOCKET, true), (CLOUDAMQP, false)] {
            let load = Load {
                program: "false".into(),
                args: Vec::new(),
            };
            let round = run_round(&Entry {
                name: client.name.into(),
                load,
                count: 1,
            });
            assert_eq!(round.is_err(), is_fatal, "{}", client.name);
        }
    }

    #[test]
    fn a_rate_is_held_against_that_of_the_fastest_peer_that_has_finished() {
        let target = |ours: f64| {
            let rates = [
                (CLIENT, Some(ours)),
                (LAPIN, Some(10e3)),
                (BUNNY, Some(20e3)),
                (CLOUDAMQP, None),
                (SOCKET, Some(50e3)),
            ];
            let rows = rates.map(|(client, rate)| Row {
                client: client.name.into(),
                rate: Spread::of(rate),
                rate_ratio: Spread::of(rate.map(|rate| ours / rate)),
                ..Row::default()
            });
            Figure::Elapsed.target(&rows, 1.25).unwrap()
        };
        let missed = target(24e3);
        assert_eq!(missed.peer.unwrap(), "bunny-rs 50.0 (50.0 to 50.0)");
        assert_eq!(
            (&*missed.measured, missed.reached),
            ("1.20 (1.20 to 1.20)", false)
        );
        assert!(target(26e3).reached);
    }
}
