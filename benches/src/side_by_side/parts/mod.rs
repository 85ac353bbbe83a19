//! What each part measures, and what its page says.

mod codec;
mod growth;
mod matrix;
pub(super) mod rates;
mod setting;

use std::net::SocketAddr;
use std::time::Duration;

use super::contest::Entry;
use super::results::{self, Measured, OURS};
use super::{Context, Part};
use crate::load::{Failure, Work};
use crate::measure::Load;

/// The least time of a run in the main benchmark.
const RUN: Duration = Duration::from_secs(2);
/// The same, for the other parts.
const SHORT_RUN: Duration = Duration::from_millis(150);

const NULL_BROKER: &str = "The *null broker* runs on the same machine, answers at once and stores \
    nothing, so it shows the cost of the client.";

pub(super) fn run(part: Part, context: &Context) -> Result<Measured, Failure> {
    match part {
        Part::Targets | Part::Live | Part::Tls => matrix::run(part, context),
        Part::Rates => rates::run(context),
        Part::Codec => codec::run(context),
        Part::Growth => growth::run(context),
    }
}

/// A load program, as it takes part.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Client {
    name: &'static str,
    program: &'static str,
    option: Option<&'static str>,
}

const CLIENT: Client = Client::new(OURS, "load-client");
/// A bare channel.
const AMQP_CLIENT: Client = Client::new(OURS, "load-amqp-client");
const SOCKET: Client = Client::new(results::SOCKET, "load-socket");
const AMQPRS: Client = Client::new("amqprs", "load-amqprs");
const BUNNY: Client = Client::new(results::BUNNY, "load-bunny");
const CLOUDAMQP: Client = Client::new("CloudAMQP", "load-cloudamqp");
const HOPF: Client = Client::new("hopf-amqp", "load-hopf");
const LAPIN: Client = Client::new("lapin", "load-lapin");

/// The other clients in the main benchmark.
const PEERS: [Client; 5] = [BUNNY, HOPF, CLOUDAMQP, AMQPRS, LAPIN];

/// With the loop of bunny-rs and `Publisher`, these show both clients freeing and keeping bodies.
const LIKE_FOR_LIKE: [Client; 4] = [
    CLIENT.variant(results::OUR_BARE_LOOP, "--without-message"),
    CLIENT.variant(results::OUR_LOOP, "--channel"),
    BUNNY.variant(results::BUNNY_KEEPING, "--keep-bodies"),
    BUNNY.variant(results::BUNNY_FUTURES, "--futures"),
];

/// The names of the clients in the main benchmark. Ours is the first.
pub(super) fn clients() -> impl Iterator<Item = &'static str> {
    [OURS].into_iter().chain(PEERS.map(|peer| peer.name))
}

impl Client {
    const fn new(name: &'static str, program: &'static str) -> Client {
        Client {
            name,
            program,
            option: None,
        }
    }

    const fn variant(self, name: &'static str, option: &'static str) -> Client {
        Client {
            name,
            option: Some(option),
            ..self
        }
    }
}

/// What is done, and where.
#[derive(Debug, Clone)]
struct Job {
    work: Work,
    address: SocketAddr,
    size: usize,
    window: usize,
    /// The fewest messages in a timed run.
    count: u64,
    warm_up: u64,
    args: Vec<String>,
}

impl Job {
    fn new(work: Work, address: SocketAddr, size: usize, count: u64) -> Job {
        Job {
            work,
            address,
            size,
            window: 1_000,
            count,
            warm_up: ((64 << 20) / size.max(1) as u64).clamp(4, 1_000),
            args: Vec::new(),
        }
    }

    fn load(&self, context: &Context, client: Client) -> Load {
        let mut args = vec![self.work.name()];
        for (option, value) in [
            ("--address", self.address.to_string()),
            ("--size", self.size.to_string()),
            ("--window", self.window.to_string()),
            ("--warm-up", self.warm_up.to_string()),
        ] {
            args.extend([option.to_owned(), value]);
        }
        args.extend(self.args.iter().cloned());
        args.extend(client.option.map(String::from));
        Load {
            program: context.programs.path(client.program),
            args,
        }
    }

    fn entry(&self, context: &Context, client: Client) -> Entry {
        Entry {
            name: client.name.into(),
            load: self.load(context, client),
            count: self.count,
        }
    }

    fn entries(&self, context: &Context, clients: &[Client]) -> Vec<Entry> {
        clients
            .iter()
            .map(|client| self.entry(context, *client))
            .collect()
    }
}
