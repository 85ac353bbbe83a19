//! What a part says, as it is written to a file.

use std::process::Command;

use serde::Serialize;

use super::floors::Target;
use super::lead::Standing;
use super::machine::{self, Commit, Machine};
use super::spread::Spread;
use super::{Context, Part, ROUNDS};
use crate::codec::Coder;
use crate::load::Failure;

/// The client that all others are compared with.
pub(super) const OURS: &str = "amqp-client";
/// The baseline of the clients.
pub(super) const SOCKET: &str = "blocking socket";
/// Our client in the loop in which the peers publish.
pub(super) const OUR_LOOP: &str = "amqp-client, a loop on a `ConfirmChannel`";
/// The same loop, where it frees each body as the peers do.
pub(super) const OUR_BARE_LOOP: &str = "amqp-client, a loop with `without_message`";
/// The peer that is cheapest at publishing from a task.
pub(super) const BUNNY: &str = "bunny-rs";
/// That peer, where its loop keeps each body until the confirm.
pub(super) const BUNNY_KEEPING: &str = "bunny-rs, keeping each body";
/// That peer, used like a `Publisher`: each message has a future, which keeps the body.
pub(super) const BUNNY_FUTURES: &str = "bunny-rs, a future for each message";
/// The program of `--beside`.
pub(super) const OTHER_BUILD: &str = "amqp-client, the other build";

/// What a part says, and of when and where it says so.
#[derive(Debug, Clone, Serialize)]
pub struct Results {
    /// The part.
    pub part: String,
    /// The command that measures it again.
    pub command: String,
    /// The day.
    pub date: String,
    /// The commit that was measured, if git knows it.
    pub commit: Option<Commit>,
    /// The machine.
    pub machine: Machine,
    /// Names and versions of what was compared.
    pub versions: Vec<(String, String)>,
    /// How often each program ran.
    pub rounds: usize,
    /// What came out.
    #[serde(flatten)]
    pub measured: Measured,
}

/// What came out.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Measured {
    /// What each message cost.
    pub rows: Vec<Row>,
    /// The floors, and whether they hold. No page shows them.
    pub targets: Vec<Target>,
    /// What is drawn.
    pub plots: Vec<Plot>,
    /// The blocks of Markdown that follow the header of the page.
    pub notes: Vec<String>,
}

/// What one client's message, or one codec's frame, cost in one work.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Row {
    /// The work.
    pub work: String,
    /// Who did it.
    pub client: String,
    /// The most messages in a timed run.
    pub count: u64,
    /// How long the timed runs took.
    pub seconds: Option<Spread>,
    /// Messages a second.
    pub rate: Option<Spread>,
    /// Nanoseconds of processor time for each.
    pub cpu_ns: Option<Spread>,
    /// That time in each round, if the round was finished.
    pub cpu_ns_by_round: Vec<Option<f64>>,
    /// Its processor time in units of ours, round by round.
    pub cpu_ratio: Option<Spread>,
    /// Nanoseconds of the broker's processor time for each.
    pub broker_cpu_ns: Option<Spread>,
    /// That in units of the broker's time for ours, round by round.
    pub broker_cpu_ratio: Option<Spread>,
    /// Our messages a second in units of its, round by round.
    pub rate_ratio: Option<Spread>,
    /// Instructions in user space for each.
    pub instructions: Option<f64>,
    /// Calls of the allocator for each.
    pub allocations: Option<f64>,
    /// How often one of its threads went to sleep, for each.
    pub sleeps: Option<Spread>,
    /// The most bytes that were resident.
    pub peak_memory: Option<Spread>,
    /// Half of the messages took at most this, in nanoseconds.
    pub p50_ns: Option<Spread>,
    /// All but one in a hundred took at most this, in nanoseconds.
    pub p99_ns: Option<Spread>,
    /// Where we stand against it in processor time.
    pub cpu_standing: Option<Standing>,
    /// Where we stand against it in messages a second.
    pub rate_standing: Option<Standing>,
    /// How many rounds it has finished.
    pub finished: usize,
    /// The error of each round that it has not finished. The figures are of the other rounds.
    pub unfinished: Vec<String>,
}

/// Cost against something.
#[derive(Debug, Clone, Serialize)]
pub struct Plot {
    /// The name of its file.
    pub file: String,
    /// Its caption.
    pub title: String,
    /// What grows.
    pub x: String,
    /// What it costs.
    pub y: String,
    /// One line each.
    pub lines: Vec<Line>,
}

/// One line of a plot.
#[derive(Debug, Clone, Serialize)]
pub struct Line {
    /// What it shows.
    pub name: String,
    /// Its points.
    pub points: Vec<(f64, f64)>,
}

pub(super) fn is_ours(name: &str) -> bool {
    name == OURS || name == Coder::AmqpCodec.name()
}

impl Row {
    /// The rows of each work.
    pub(super) fn by_work(rows: &[Row]) -> impl Iterator<Item = &[Row]> {
        rows.chunk_by(|one, other| one.work == other.work)
    }

    pub(super) fn is_ours(&self) -> bool {
        is_ours(&self.client)
    }

    pub(super) fn finished_most_rounds(&self) -> bool {
        self.finished > self.unfinished.len()
    }

    /// Whether it is another project's, in its cheapest program.
    pub(super) fn is_peer(&self) -> bool {
        let is_baseline = self.client == SOCKET || self.client == Coder::Copy.name();
        let is_variant = self.client.starts_with(OURS)
            || [BUNNY_KEEPING, BUNNY_FUTURES].contains(&self.client.as_str());
        !self.is_ours() && !is_baseline && !is_variant
    }
}

impl Results {
    pub(super) fn new(
        part: Part,
        context: &Context,
        measured: Measured,
    ) -> Result<Results, Failure> {
        let date = Command::new("date").args(["-u", "+%F"]).output()?.stdout;
        let mut command = format!("scripts/bench {}", part.name());
        if context.rounds != ROUNDS {
            command += &format!(" --rounds {}", context.rounds);
        }
        if context.percent != 100 {
            command += &format!(" --percent {}", context.percent);
        }
        if !context.only.is_empty() {
            command += &format!(" --only '{}'", context.only);
        }
        for text in &context.by {
            command += &format!(" --by '{text}'");
        }
        Ok(Results {
            command,
            part: part.name(),
            date: String::from_utf8_lossy(&date).trim().into(),
            commit: context.commit.clone(),
            machine: Machine::this()?,
            versions: machine::versions()?,
            rounds: context.rounds,
            measured,
        })
    }
}
