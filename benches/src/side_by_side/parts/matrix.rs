//! The main benchmark: programs as users write them, by broker, queue type, size and TLS.

use amqp_client::QueueType;

use super::{
    AMQPRS, CLIENT, CLOUDAMQP, Client, Job, LAPIN, LIKE_FOR_LIKE, NULL_BROKER, PEERS, RUN, SOCKET,
    setting,
};
use crate::load::{Failure, Work};
use crate::measure::Load;
use crate::side_by_side::brokers::Brokers;
use crate::side_by_side::contest::{Contest, Counts, Entry, Round};
use crate::side_by_side::results::{Measured, OTHER_BUILD, Row};
use crate::side_by_side::{Context, Part, lead, plot, table};
use crate::workload::Report;

const SMALL: usize = 256;
const MEDIUM: usize = 2 << 10;
const UPPER_MEDIUM: usize = 8 << 10;
const LARGE: usize = 64 << 10;
/// The messages that a short-lived process publishes.
const MESSAGES_IN_LIFE: u64 = 100;

/// A program: its work, its window or prefetch count, and its name.
type Program = (Work, usize, &'static str);

const TASKS: Program = (Work::Tasks, 100, "100 tasks that publish");
const AT_ONCE: Program = (Work::Confirmed, 1_000, "1,000 publishes at once");
const SHORT_LIFE: Program = (Work::Confirmed, 100, "connect, publish 100, close");
const SUBSCRIPTION: Program = (Work::Consume, 100, "`Subscription`");
const WORKER: Program = (Work::Worker, 10, "`Worker`");

const NULL: Option<QueueType> = None;
const CLASSIC: Option<QueueType> = Some(QueueType::Classic);
const QUORUM: Option<QueueType> = Some(QueueType::Quorum);

/// The queue, the size of a body, the program, and the messages of the warm-up.
type Line = (Option<QueueType>, usize, Program, u64);

const TARGETS: &[Line] = &[
    (CLASSIC, SMALL, AT_ONCE, 2_000),
    (CLASSIC, SMALL, SUBSCRIPTION, 2_000),
    (CLASSIC, MEDIUM, AT_ONCE, 2_000),
    (CLASSIC, MEDIUM, SUBSCRIPTION, 2_000),
    (CLASSIC, UPPER_MEDIUM, AT_ONCE, 2_000),
    (CLASSIC, LARGE, AT_ONCE, 1_000),
    (CLASSIC, LARGE, SUBSCRIPTION, 200),
    (CLASSIC, SMALL, SHORT_LIFE, 0),
    (NULL, SMALL, TASKS, 5_000),
    (NULL, SMALL, WORKER, 2_000),
];

const LIVE: &[Line] = &[
    (QUORUM, SMALL, AT_ONCE, 2_000),
    (QUORUM, SMALL, SUBSCRIPTION, 2_000),
];

const TLS: &[Line] = &[
    (NULL, SMALL, AT_ONCE, 5_000),
    (NULL, SMALL, SUBSCRIPTION, 5_000),
];

/// bunny-rs and hopf-amqp have another crypto provider, and CloudAMQP's client takes no private
/// certificate authority.
const PEERS_WITH_TLS: [Client; 2] = [AMQPRS, LAPIN];

#[derive(Debug, Clone, Copy)]
struct Cell {
    program: Program,
    /// `None` is the null broker.
    queue: Option<QueueType>,
    size: usize,
    warm_up: u64,
    tls: bool,
}

pub(super) fn run(part: Part, context: &Context) -> Result<Measured, Failure> {
    let mut brokers = Brokers::start(&context.programs)?;
    let mut measured = Measured::default();
    for cell in cells(part).filter(|cell| cell.name().contains(&context.only)) {
        measured.rows.extend(cell.measure(context, &mut brokers)?);
    }
    let mut shown: Vec<Row> = measured.rows.clone();
    shown.retain(|row| row.client != OTHER_BUILD);
    measured.notes = page(part, context.rounds, &shown);
    Ok(measured)
}

fn cells(part: Part) -> impl Iterator<Item = Cell> {
    let lines: &[Line] = match part {
        Part::Live => LIVE,
        Part::Tls => TLS,
        _ => TARGETS,
    };
    lines
        .iter()
        .map(move |&(queue, size, program, warm_up)| Cell {
            program,
            queue,
            size,
            warm_up,
            tls: part == Part::Tls,
        })
}

fn page(part: Part, rounds: usize, rows: &[Row]) -> Vec<String> {
    let wins: String = match lead::wins_needed(rounds) {
        Some(wins) => format!("{wins} of {rounds} rounds"),
        None => "more rounds than this run has".into(),
    };
    let terms: String = format!(
        "Each row compares amqp-client's `Client` with other clients, its *peers*. A *work* names \
         the broker, the size of a body and what the program does. Times are for one message.\n\n\
         - Our *lead* is a peer's time divided by ours in the same round: above 1, we are better. \
         The *best peer* is the one over which our lead in CPU time is smallest. The lead in rate \
         is over the fastest peer, which can be another one. A peer is *left out* unless it \
         finished most rounds.\n\
         - We are *ahead* of that peer or *behind* it if the same side wins more often than chance \
         explains, and otherwise *level*. That takes {wins} (a one-sided sign test at 5 %).\n\
         - Every publish has a newly allocated body, and is confirmed. A `Subscription` consumes \
         in one task, and acks each delivery.\n\
         - A loop runs in a spawned task, unless its client is cheaper elsewhere. \
         `docs/benchmarks.md` lists those cases, and the smaller window of hopf-amqp.\n\
         - *Sleeps* are counted for 1,000 messages. Each time that a thread sleeps and is woken \
         costs CPU time, on some machines more than a message does.\n\
         - The *blocking socket* in the tables below is not a client. It sends the same frames \
         with the least work, to show what the kernel and the broker allow."
    );
    let mut page: Vec<String> = vec![table::summary(rows), terms];
    if part != Part::Tls {
        page.push(
            "Most peers publish in a loop, and free a body once it is written. A loop on our \
             `ConfirmChannel` does the same with `without_message`. The times are CPU µs."
                .into(),
        );
        page.push(table::freeing_bodies(rows));
        page.push(
            "Otherwise we keep a body until its confirm, so that it can be sent again. The leads \
             below are those of `Publisher` over three programs with bunny-rs: its plain loop, \
             which frees each body; a loop that keeps each body; and one that also has a future \
             for each message, as the program with `Publisher` does."
                .into(),
        );
        page.push(table::keeping_bodies(rows));
    }
    if part != Part::Live {
        page.push(NULL_BROKER.into());
    }
    page.push(match part {
        Part::Tls => "Only amqprs and lapin are compared over TLS. All use rustls.".into(),
        _ => "RabbitMQ itself limits the rate, so there the CPU time says more of a client.".into(),
    });
    if part == Part::Targets {
        page.push(format!(
            "A `Worker` consumes with handlers that run in parallel. In *connect, publish 100, \
             close*, each process lives for 100 messages, and its whole life counts.\n\n![The CPU time of six clients]({})",
            plot::BARS
        ));
    }
    page.push(table::details(rows));
    page
}

impl Cell {
    fn consumes(&self) -> bool {
        [SUBSCRIPTION, WORKER].contains(&self.program)
    }

    fn name(&self) -> String {
        let broker = self.queue.map_or("null broker".into(), |queue| {
            format!("RabbitMQ 4.3, {} queue", queue.as_str())
        });
        let size: String = match self.size {
            bytes @ ..1024 => format!("{bytes} B"),
            bytes => format!("{} KiB", bytes >> 10),
        };
        let tls = if self.tls { ", TLS" } else { "" };
        format!("{broker}, {size}{tls}: {}", self.program.2)
    }

    fn entries(&self, context: &Context, job: &Job) -> Vec<Entry> {
        let peers: &[Client] = if self.tls { &PEERS_WITH_TLS } else { &PEERS };
        let variants: &[Client] = match job.work == Work::Confirmed && !self.tls {
            true => &LIKE_FOR_LIKE,
            false => &[],
        };
        let clients: Vec<Client> = [&[CLIENT], peers, variants, &[SOCKET]].concat();
        let mut entries: Vec<Entry> = clients
            .into_iter()
            .filter_map(|client| Some(setting::adapt(job, client)?.entry(context, client)))
            .collect();
        if let Some(program) = &context.beside {
            let mut other: Entry = entries[0].clone();
            other.name = OTHER_BUILD.into();
            other.load.program = program.clone();
            entries.insert(1, other);
        }
        if self.consumes() {
            for entry in &mut entries {
                // CloudAMQP's consumer stalls in most rounds on RabbitMQ, and each wait adds up.
                let seconds: u64 = if entry.name == CLOUDAMQP.name { 1 } else { 2 };
                entry.load.args.push(format!("--stall-seconds={seconds}"));
            }
        }
        entries
    }

    fn measure(&self, context: &Context, brokers: &mut Brokers) -> Result<Vec<Row>, Failure> {
        let (work, window, _) = self.program;
        let (address, mut args) = brokers.reach(self.queue, self.tls)?;
        args.push("--new-bodies".into());
        if self.program == SHORT_LIFE {
            args.push("--whole-life".into());
        }
        let count: u64 = self.warm_up.max(MESSAGES_IN_LIFE);
        let job = Job {
            window,
            warm_up: self.warm_up,
            args,
            ..Job::new(work, address, self.size, count)
        };
        let contest = Contest {
            work: self.name(),
            entries: self.entries(context, &job),
            least_time: RUN,
            // The depth of a queue changes what a message costs.
            counts: match self.queue {
                Some(_) if self.program != SHORT_LIFE => Counts::Shared,
                Some(_) | None => Counts::Separate,
            },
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
        let fill: Load = fill.load(context, SOCKET);
        contest.hold_with(context, |entry: &Entry| {
            let all: u64 = self.warm_up + entry.count;
            // The run before has left its messages, also if it was a consumer that failed.
            brokers.purge(queue)?;
            if self.consumes() {
                fill.run(all)?;
                brokers.expect_depth(queue, all)?;
            }
            let round: Round = match self.program {
                SHORT_LIFE => run_lives(entry)?,
                _ => run_round(entry)?,
            };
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
    let is_this = |peer: &Client| entry.name.starts_with(peer.name);
    match entry.load.run(entry.count) {
        Err(failure) if !PEERS.iter().any(is_this) => Err(failure),
        round => Ok(round),
    }
}

/// One timed run that adds up many short-lived processes.
fn run_lives(entry: &Entry) -> Result<Round, Failure> {
    let life = Entry {
        count: MESSAGES_IN_LIFE,
        ..entry.clone()
    };
    let mut sum = Report::default();
    while sum.acked < entry.count {
        let report: Report = match run_round(&life)? {
            Ok(report) => report,
            unfinished => return Ok(unfinished),
        };
        sum.acked += report.acked;
        sum.cpu += report.cpu;
        sum.wall += report.wall;
        sum.sleeps = report.sleeps.map(|sleeps| sleeps + sum.sleeps.unwrap_or(0));
        sum.peak_memory = sum.peak_memory.max(report.peak_memory);
    }
    Ok(Ok(sum))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::side_by_side::floors::Floors;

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
    fn each_cell_has_floors_and_each_floor_a_cell() {
        for part in Part::MAIN {
            let targets = Floors::read().unwrap().check(part, "", &[]);
            let guarded: Vec<_> = targets.into_iter().map(|target| target.work).collect();
            let floors = |cell: Cell| match part == Part::Targets && cell.program == AT_ONCE {
                true => vec![cell.name(); 4],
                false => vec![cell.name(); 2],
            };
            let mut works: Vec<_> = cells(part).flat_map(floors).collect();
            works.sort();
            assert_eq!(guarded, works);
        }
    }
}
