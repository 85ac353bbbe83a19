//! Everyday jobs on RabbitMQ behind a round trip: our default options beside tuned peers.
//!
//! `benches/README.md` has the method.

mod delay;
mod jobs;
mod page;
mod traffic;

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use amqp_client::{Client, QueueDelete};
use amqp_tests::rabbitmq::Broker;
use clap::ValueEnum;

use self::delay::DelayingRelay;
use self::jobs::{Contestant, JOBS, Job, Source};
use super::SOCKET;
use crate::load::rates::{BODY_LEN, QUEUE, RESULTS_QUEUE, topology};
use crate::load::{Failure, Work};
use crate::measure::Load;
use crate::side_by_side::Context;
use crate::side_by_side::brokers::Brokers;
use crate::side_by_side::contest::{Contest, Counts, Entry, Round};
use crate::side_by_side::results::{Measured, OTHER_BUILD, OURS, Row};
use crate::workload::Report;

pub(in crate::side_by_side) use self::page::summary;

/// The messages in a backlog beyond those of the run. They keep the broker delivering to the end.
const SURPLUS: u64 = 2_000;
/// The name of the library that `slow-disk.c` becomes, and of the file that it reads.
const SLOW_DISK: &str = "slow-disk";

pub(super) fn run(context: &Context) -> Result<Measured, Failure> {
    let mut brokers = Brokers::start(&context.programs)?;
    let mut rows = Vec::new();
    for job in JOBS.iter().filter(|job| job.name.contains(&context.only)) {
        let mut contestants = job.contestants();
        contestants.retain(|contestant| contestant.is_selected(&context.by));
        let setup = Setup {
            node: brokers.rabbitmq()?.clone(),
            brokers: &brokers,
            context,
            job,
        };
        rows.extend(setup.measure(&contestants)?);
    }

    let mut shown = rows.clone();
    shown.retain(|row| row.client != OTHER_BUILD);
    Ok(Measured {
        notes: page::notes(&shown),
        rows,
        ..Measured::default()
    })
}

/// A job, and the broker that it runs on.
struct Setup<'a> {
    job: &'a Job,
    node: Broker,
    brokers: &'a Brokers,
    context: &'a Context,
}

impl Setup<'_> {
    fn measure(&self, contestants: &[Contestant]) -> Result<Vec<Row>, Failure> {
        self.slow_down_disk()?;
        let relay = match self.job.round_trip {
            Duration::ZERO => None,
            round_trip => Some(DelayingRelay::start(self.node.address(), round_trip)?),
        };
        let address = relay
            .as_ref()
            .map_or(self.node.address(), DelayingRelay::address);

        let entry = |contestant: &Contestant| self.entry(*contestant, address);
        let mut entries: Vec<_> = contestants.iter().map(entry).collect();
        if let Some(program) = &self.context.beside {
            let mut other = entry(&Contestant::DEFAULTS);
            other.name = OTHER_BUILD.into();
            other.load.program = program.clone();
            entries.push(other);
        }
        let contest = Contest {
            work: self.job.name.into(),
            entries,
            // The programs keep the time themselves.
            least_time: Duration::ZERO,
            counts: Counts::Separate,
        };
        contest.hold_with(self.context, |entry| self.round(entry, address))
    }

    /// Makes each commit of the broker as much slower as the job says, which can be not at all.
    fn slow_down_disk(&self) -> Result<(), Failure> {
        let libraries = fs::read_to_string(format!("/proc/{}/maps", self.node.pid()))?;
        if !self.job.commit.is_zero() && !libraries.contains(&format!("/{SLOW_DISK}.so")) {
            return Err("RabbitMQ has no slow disk: start this part with scripts/bench".into());
        }
        let micros = self.job.commit.as_micros().to_string();
        Ok(fs::write(self.node.directory().join(SLOW_DISK), micros)?)
    }

    fn entry(&self, contestant: Contestant, address: SocketAddr) -> Entry {
        let job = self.job;
        let time = job.time().mul_f64(self.context.percent as f64 / 100.0);
        let mut args = vec![
            value_name(&job.role),
            format!("--queue={}", value_name(&job.queue)),
            format!("--address={address}"),
            format!("--broker-pid={}", self.node.pid()),
            format!("--millis={}", time.as_millis()),
            format!("--call-micros={}", job.call.as_micros()),
        ];
        args.extend((job.source == Source::Live).then(|| "--stamped".into()));
        args.extend(contestant.argument());
        Entry {
            name: contestant.name(),
            load: Load {
                program: self.context.programs.path(contestant.program()),
                args,
            },
            count: job.messages(contestant, time),
        }
    }

    /// One run on new queues. Only a peer may leave it unfinished.
    fn round(&self, entry: &Entry, address: SocketAddr) -> Result<Round, Failure> {
        self.brokers.runtime().block_on(self.renew_queues())?;
        let round = match self.job.source {
            Source::Program => entry.load.run_up_to(entry.count),
            Source::Backlog => {
                self.fill(entry.count + SURPLUS)?;
                entry.load.run_up_to(entry.count)
            }
            Source::Live => self.run_with(entry, traffic::live(self.node.address()))?,
            Source::Requests => self.run_with(entry, traffic::requests(address))?,
        };
        match round {
            Err(failure) if entry.name.starts_with(OURS) => Err(failure),
            round => Ok(round),
        }
    }

    /// A purge would not do: a queue would keep its type, and a long Raft log.
    async fn renew_queues(&self) -> Result<(), Failure> {
        for queue in [QUEUE, RESULTS_QUEUE] {
            let channel = self.brokers.channel()?;
            channel.queue_delete(QueueDelete::new(queue)).await?;
        }
        let client = Client::connect(self.node.uri().as_str()).await?;
        client
            .declare(topology(self.job.role, self.job.queue))
            .await?;
        Ok(client.close().await?)
    }

    fn fill(&self, messages: u64) -> Result<Report, Failure> {
        let fill = super::Job {
            args: vec![format!("--queue={QUEUE}")],
            warm_up: 0,
            ..super::Job::new(Work::Fill, self.node.address(), BODY_LEN, messages)
        };
        fill.load(self.context, SOCKET).run(messages)
    }

    /// Runs a program, and `traffic` from when the program consumes until it ends.
    fn run_with(
        &self,
        entry: &Entry,
        traffic: impl Future<Output = Result<!, Failure>>,
    ) -> Result<Round, Failure> {
        let (load, count) = (entry.load.clone(), entry.count);
        let runtime = self.brokers.runtime();
        let program = runtime.spawn_blocking(move || load.run_up_to(count));
        let send = async {
            traffic::wait_for_consumer(self.brokers.channel()?).await?;
            traffic.await
        };
        runtime.block_on(async {
            tokio::select! {
                Err(failure) = send => Err(failure),
                round = program => Ok(round?),
            }
        })
    }
}

/// How a value is written on a command line.
fn value_name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().into())
}
