//! What `compare` and `upgrade-check` have in common: two brokers, and files.

use std::path::PathBuf;

use amqp_broker::{Builder, Version};
use clap::Args;
use serde::Serialize;

use crate::broker::arguments::{BrokerUrl, factor};
use crate::broker::arguments::{broker_at, target, target_with};
use crate::broker::context::PREFIX;
use crate::broker::live::Broker;
use crate::difference::kind::Kind;
use crate::output::complaint::Complaint;
use crate::output::files::{ResultFiles, file};
use crate::output::input;
use crate::output::lines::cut;
use crate::wire::target::Target;

/// The environment variable with the password for a URL of `--with` that has none.
pub(crate) const WITH_PASSWORD: &str = "AMQP_CONFORMANCE_WITH_PASSWORD";
const ACCEPT_MAX_MIB: u64 = 1;

#[derive(Debug, Args)]
pub(crate) struct Pair {
    #[command(flatten)]
    url: BrokerUrl,
    /// Compares with this live broker instead of the one in memory. Without a password in the URL,
    /// it is that in the variable AMQP_CONFORMANCE_WITH_PASSWORD, or guest.
    #[arg(long, value_name = "URL", conflicts_with = "like")]
    pub(crate) with: Option<String>,
    /// What the broker in memory behaves like: RabbitMQ 4.0, 4.3 or 4.4, lavinmq or robustmq. The
    /// default is 4.3.
    #[arg(long, value_name = "VERSION")]
    like: Option<Version>,
    /// A file with kinds of differences that do not fail the run, one on a line. # begins a remark.
    #[arg(long, value_name = "FILE", value_parser = file())]
    accept: Vec<PathBuf>,
    /// Multiplies every wait, for a slow machine, or a broker that is far away.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    pub(crate) timeout_factor: f64,
    #[command(flatten)]
    pub(crate) files: ResultFiles,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Compared {
    pub(crate) name: String,
    /// Without the password. The broker in memory has none.
    pub(crate) url: Option<String>,
}

impl std::fmt::Display for Compared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)?;
        self.url.iter().try_for_each(|url| write!(f, " at {url}"))
    }
}

impl Pair {
    pub(crate) fn like(&self) -> Version {
        self.like.unwrap_or(Version::V4_3)
    }

    pub(crate) fn names_second_broker(&self) -> bool {
        self.with.is_some() || self.like.is_some()
    }

    /// The broker in memory that `--like` asks for.
    pub(crate) fn imitation(&self) -> Builder {
        amqp_broker::Broker::builder().version(self.like())
    }

    pub(crate) fn accepted(&self) -> Result<Vec<Kind>, Complaint> {
        let mut accepted = Vec::new();
        for path in &self.accept {
            let text =
                input::read(path, ACCEPT_MAX_MIB).map_err(|error| Complaint::file(path, error))?;
            let lines = text.lines().flat_map(|line| line.split('\r'));
            let names = lines.map(|line| line.split('#').next().unwrap_or_default().trim());
            for (number, name) in (1..).zip(names).filter(|(_, name)| !name.is_empty()) {
                // The line is not quoted: a wrong file may have secrets.
                let complain = |error| Complaint::file(path, format!("line {number}: {error}"));
                accepted.push(name.parse().map_err(complain)?);
            }
        }
        Ok(accepted)
    }

    /// Finds out whether the run can begin. Returns the live brokers, and the names of both.
    pub(crate) async fn prepare(
        &self,
        inputs: &[PathBuf],
    ) -> Result<(Vec<Target>, Vec<Compared>), Complaint> {
        let mut targets = vec![target(self.url.as_str())?];
        if let Some(url) = &self.with {
            targets.push(target_with(url, WITH_PASSWORD)?);
        }
        let inputs = [&self.accept, inputs].concat();
        self.files.ensure_distinct(&inputs)?;
        self.files.prepare()?;

        let mut compared = Vec::new();
        for target in &targets {
            let name = cut(&broker_at(target, self.timeout_factor).await?, 60);
            let url = Some(target.url());
            compared.push(Compared { name, url });
        }
        if self.with.is_none() {
            let name = format!("in-memory {}", self.like());
            compared.push(Compared { name, url: None });
        }
        Ok((targets, compared))
    }

    /// The names of its queues have the command in them.
    pub(crate) async fn broker<'a>(&self, target: &'a Target, command: &str) -> Broker<'a> {
        let mut broker = Broker::new(target, self.timeout_factor, None).await;
        broker.prefix = format!("{PREFIX}.{command}.");
        broker
    }
}

pub(crate) async fn start_in_memory(builder: Builder) -> Result<amqp_broker::Broker, Complaint> {
    let complain = |error| Complaint::unfit(format!("the broker in memory cannot start: {error}"));
    builder.start().await.map_err(complain)
}
