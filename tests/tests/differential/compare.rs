//! Compares the broker in memory with another on many seeds, and reports the differences.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use amqp_tests::Version;
use futures_util::{StreamExt as _, stream};

use crate::play::{self, Pace, Played};
use crate::seen::Seen;
use crate::sequence;

const FAST: Pace = Pace {
    patience: Duration::from_millis(500),
    pause: Duration::ZERO,
};
/// The repetitions of a sequence that has differed. It counts as different if all of them differ.
const SLOW: [Pace; 2] = [
    Pace {
        patience: Duration::from_secs(1),
        pause: Duration::from_millis(20),
    },
    Pace {
        patience: Duration::from_secs(4),
        pause: Duration::from_millis(100),
    },
];
/// The number of sequences that are played at the same time.
const AT_ONCE: usize = 24;

/// The broker in memory with the behaviour of `version`, against the broker at `other`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pair {
    pub(crate) version: Version,
    pub(crate) other: SocketAddr,
}

#[derive(Debug, Clone)]
pub(crate) struct Difference {
    pub(crate) seed: u64,
    /// The steps on the broker in memory. The last one differs.
    pub(crate) record: Vec<Played>,
    /// What the last step does on the other broker.
    pub(crate) other: Seen,
    /// The steps of the sequence that were given to the players.
    kept: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct Report {
    version: Version,
    sequences: usize,
    /// The steps that were equal, and the deliveries in them.
    steps: usize,
    pub(crate) deliveries: usize,
    /// What differed at first in sequences that were equal when repeated.
    repeated: Vec<(u64, String)>,
    /// By kind, the shortest first.
    pub(crate) differences: BTreeMap<String, Vec<Difference>>,
}

impl Pair {
    /// Compares these seeds, and shrinks an example of each of the `shrunk` most frequent kinds of difference.
    pub(crate) async fn compare(self, seeds: Range<u64>, shrunk: usize) -> Report {
        let mut report = Report {
            version: self.version,
            sequences: 0,
            steps: 0,
            deliveries: 0,
            repeated: Vec::new(),
            differences: BTreeMap::new(),
        };
        let tasks = stream::iter(seeds)
            .map(|seed| async move { (seed, tokio::spawn(self.judge(seed)).await) });
        let mut tasks = tasks.buffer_unordered(AT_ONCE);
        while let Some((seed, verdict)) = tasks.next().await {
            report.add(
                seed,
                verdict.unwrap_or_else(|error| panic!("seed {seed}: {error}")),
            );
        }
        let mut groups: Vec<&mut Vec<Difference>> = report.differences.values_mut().collect();
        groups
            .iter_mut()
            .for_each(|group| group.sort_by_key(|difference| difference.record.len()));
        groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
        let shrink =
            async |group: &mut Vec<Difference>| group[0] = self.shrink(group[0].clone()).await;
        stream::iter(groups)
            .take(shrunk)
            .for_each_concurrent(AT_ONCE, shrink)
            .await;
        report
    }

    /// The outcome of the last attempt, and the kind of the first difference.
    async fn judge(self, seed: u64) -> (Outcome, Option<String>) {
        let mut outcome = self.attempt(seed, None, FAST).await;
        let first = outcome.as_ref().err().map(Difference::kind);
        for pace in SLOW {
            if outcome.is_err() {
                outcome = self.attempt(seed, None, pace).await;
            }
        }
        (outcome, first)
    }

    /// Plays the sequence, or some of its steps, on both brokers.
    async fn attempt(self, seed: u64, kept: Option<Vec<usize>>, pace: Pace) -> Outcome {
        // Long reply texts are cut, so all prefixes have the same length.
        let prefix = format!("{:012x}-", rand::random::<u64>() >> 16);
        let mut sequence = sequence::generate(seed, self.version, &prefix);
        let mut kept = kept.unwrap_or_else(|| (0..sequence.steps.len()).collect());
        sequence.steps = kept
            .iter()
            .map(|&index| sequence.steps[index].clone())
            .collect();
        let memory = in_memory(self.version).await;
        let mut record = play::record(&sequence, memory.address()).await;
        memory.stop().await;
        let Some((at, other)) = play::replay(&sequence, self.other, &record, pace).await else {
            return Ok(record);
        };
        record.truncate(at + 1);
        kept.truncate(record[at].index + 1);
        Err(Difference {
            seed,
            record,
            other,
            kept,
        })
    }

    /// Leaves out steps as long as the same kind of difference remains.
    async fn shrink(self, whole: Difference) -> Difference {
        let (seed, kind) = (whole.seed, whole.kind());
        let mut kept = whole.kept.clone();
        for size in [6, 2, 1] {
            let mut end = kept.len() - 1;
            while end > 0 {
                let start = end.saturating_sub(size);
                let fewer = [&kept[..start], &kept[end..]].concat();
                if let Err(difference) = self.attempt(seed, Some(fewer), FAST).await
                    && difference.kind() == kind
                {
                    kept = difference.kept;
                }
                end = start.min(kept.len() - 1);
            }
        }
        self.attempt(seed, Some(kept), SLOW[1])
            .await
            .err()
            .unwrap_or(whole)
    }
}

type Outcome = Result<Vec<Played>, Difference>;

pub(crate) async fn in_memory(version: Version) -> amqp_broker::Broker {
    let version = match version {
        Version::V4_3 => amqp_broker::Version::V4_3,
        _ => amqp_broker::Version::V4_0,
    };
    amqp_broker::Broker::builder()
        .version(version)
        .start()
        .await
        .expect("a free port")
}

impl Difference {
    pub(crate) fn last(&self) -> &Played {
        self.record.last().expect("a step differs")
    }

    fn kind(&self) -> String {
        let method = self.last().what.split(' ').nth(1).unwrap_or_default();
        let kind = format!("{method}, {}", self.last().seen.difference(&self.other));
        kind.replace("-confirm", "").replace("-tx", "")
    }
}

impl Report {
    fn add(&mut self, seed: u64, (outcome, first): (Outcome, Option<String>)) {
        let equal = outcome
            .as_deref()
            .unwrap_or_else(|difference| &difference.record[..difference.record.len() - 1]);
        let events = equal
            .iter()
            .flat_map(|played| played.seen.lanes.values().flatten());
        self.sequences += 1;
        self.steps += equal.len();
        self.deliveries += events
            .filter(|event| event.starts_with("deliver") || event.starts_with("get-ok"))
            .count();
        match outcome {
            Ok(_) => self.repeated.extend(first.map(|kind| (seed, kind))),
            Err(difference) => self
                .differences
                .entry(difference.kind())
                .or_default()
                .push(difference),
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Played { what, seen, .. } in &self.record[..self.record.len() - 1] {
            writeln!(f, "  {what} -> {seen}")?;
        }
        writeln!(f, "  {}", self.last().what)?;
        writeln!(f, "    in memory: {}", self.last().seen)?;
        writeln!(f, "    RabbitMQ:  {}", self.other)
    }
}

/// The examples come first, so that the summary is what stays on the screen.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            version,
            sequences,
            steps,
            deliveries,
            repeated,
            differences,
        } = self;
        let mut groups: Vec<_> = differences.iter().collect();
        groups.sort_by_key(|(_, group)| std::cmp::Reverse(group.len()));
        for (kind, group) in &groups {
            writeln!(
                f,
                "== {version}, seed {}: {kind}\n{}",
                group[0].seed, group[0]
            )?;
        }
        for (seed, kind) in repeated {
            writeln!(f, "equal when repeated: seed {seed}, at first {kind}")?;
        }
        for (kind, group) in &groups {
            let seeds: Vec<u64> = group
                .iter()
                .take(5)
                .map(|difference| difference.seed)
                .collect();
            writeln!(f, "{:5} x {kind}; seeds {seeds:?}", group.len())?;
        }
        let different: usize = differences.values().map(Vec::len).sum();
        write!(
            f,
            "{version}: {different} of {sequences} sequences differ; {} were equal only when repeated slowly; \
             {steps} steps with {deliveries} deliveries were equal",
            repeated.len()
        )
    }
}
