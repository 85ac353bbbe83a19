//! The command line that all load programs have in common.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::OnceLock;

use bytes::Bytes;
use clap::{Parser, ValueEnum};

use crate::workload::{self, Contents, Kind};

/// Does one kind of work with one client, checks all of it, and prints as a line of JSON what it cost.
#[derive(Debug, Clone, Parser)]
#[command(version)]
pub struct Options {
    /// What is done.
    #[arg(value_enum)]
    pub work: Work,
    /// Where the broker listens, as 127.0.0.1:5672. User and password are guest's.
    #[arg(long)]
    pub address: SocketAddr,
    /// Use TLS; the certificate is for localhost and signed by the authority in this PEM file.
    #[arg(long)]
    pub ca: Option<PathBuf>,
    /// The queue to publish to, or to consume from. The null broker needs none.
    #[arg(long)]
    pub queue: Option<String>,
    /// Messages.
    #[arg(long, default_value_t = 1_000_000)]
    pub count: u64,
    /// Messages before those, which are not in what is printed.
    #[arg(long, default_value_t = 10_000)]
    pub warm_up: u64,
    /// Octets of a body.
    #[arg(long, default_value_t = 16)]
    pub size: usize,
    /// What a published message has besides its body.
    #[arg(long, value_enum, default_value_t)]
    pub message: Kind,
    /// Allocate and fill a body for each publish, as a service does. Not for a bare channel of
    /// amqp-client.
    #[arg(long)]
    pub new_bodies: bool,
    /// Give each message an id, instead of leaving that to `Publisher`. With the other clients,
    /// the program always does.
    #[arg(long)]
    pub own_ids: bool,
    /// Most publishes in flight, the number of tasks, or the prefetch count.
    #[arg(long, default_value_t = 1_000)]
    pub window: usize,
    /// The size of the outgoing buffer in bytes, in place of the default. Only for `load-client`
    /// and `load-amqp-client`.
    #[arg(long)]
    pub outgoing_bytes: Option<usize>,
    /// Deliveries per ack.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub ack_every: u64,
    /// Publish from as many futures as may be in flight, each of which awaits its own confirm. Only for a bare
    /// channel of amqp-client, and for bunny-rs, which then also keeps each body.
    #[arg(long)]
    pub futures: bool,
    /// Publish in a loop on a `ConfirmChannel`, in place of a `Publisher`. Only for `load-client`.
    #[arg(long)]
    pub channel: bool,
    /// Like `--channel`, but free each body with `Confirm::without_message`.
    #[arg(long)]
    pub without_message: bool,
    /// Keep each body until its confirm, as a program must that may send it again. Only for
    /// bunny-rs.
    #[arg(long)]
    pub keep_bodies: bool,
    /// Install a recorder for metrics, as a service does. Only for the `Publisher` of amqp-client.
    #[arg(long)]
    pub metrics: bool,
    /// Allow only half of the window in flight, so that each publish waits. Only for the `Publisher`.
    #[arg(long)]
    pub waiting: bool,
    /// Keep the order through retries. Only for the `Publisher`.
    #[arg(long)]
    pub ordered: bool,
    /// Publish one window after another, each as a `Batch`. Only for the `Publisher`.
    #[arg(long)]
    pub batch: bool,
    /// Publish through `Publisher::sink`. Only for `load-publisher`.
    #[arg(long)]
    pub sink: bool,
    /// Let the handler of a worker return its message, in place of publishing it. Only for
    /// `load-publisher`.
    #[arg(long)]
    pub results: bool,
    /// Give the handler of a worker a time limit. Only for `load-publisher`.
    #[arg(long)]
    pub time_limit: bool,
    /// Use this interface of `Client`, whatever the work. Only for `load-publisher`.
    #[arg(long, value_enum)]
    pub interface: Option<Interface>,
    /// Run as the body of `#[tokio::main]` does, with a `tracing` subscriber at INFO, instead of on one thread.
    #[cfg(feature = "service")]
    #[arg(long)]
    pub service: bool,
    /// With `--service`, run in a spawned task instead of in the body of `main`.
    #[cfg(feature = "service")]
    #[arg(long)]
    pub spawn: bool,
    /// Measure from the start of the runtime until the connection is closed. There is no warm-up.
    #[arg(long)]
    pub whole_life: bool,
    /// For a consumer: fail if no delivery comes for so long.
    #[arg(long)]
    pub stall_seconds: Option<u64>,
    /// Report the processor time of this process too.
    #[arg(long)]
    pub broker_pid: Option<u32>,
    #[arg(skip)]
    messages: OnceLock<Vec<(String, Bytes)>>,
}

/// A kind of work. All of it is done on one channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Work {
    /// Publish with confirms from one task, and see that each message is acked.
    Confirmed,
    /// The same from many tasks, each of which awaits its confirm before its next publish.
    Tasks,
    /// Consume in one task.
    Consume,
    /// Consume with handlers that run in parallel, and an ack for each delivery.
    Worker,
    /// Publish the messages that consumers expect. Only for the blocking socket.
    Fill,
}

/// An interface of `Client`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Interface {
    /// Publish each window in a `Transaction`.
    Transaction,
    /// Publish a message for each delivery of `consume_tx`, and commit each window.
    ConsumeTx,
    /// `Worker::run`.
    Run,
    /// The same with `ordered_by`.
    OrderedBy,
    /// `Worker::run_batches`.
    RunBatches,
    /// Send requests to a `Server` of the same client. Only with the null broker.
    Request,
}

impl Work {
    /// As it is named on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map_or_else(String::new, |value| value.get_name().into())
    }
}

impl Options {
    /// The URI of the broker, for clients that take one.
    pub fn uri(&self) -> String {
        match self.ca {
            None => format!("amqp://guest:guest@{}/%2f", self.address),
            Some(_) => format!("amqps://guest:guest@localhost:{}/%2f", self.address.port()),
        }
    }

    /// What is published in turn. The first call generates the bodies, which takes a while.
    pub fn messages(&self) -> Vec<(String, Bytes)> {
        let generate = || workload::messages(self.size);
        let mut messages: Vec<(String, Bytes)> = self.messages.get_or_init(generate).clone();
        if let Some(queue) = &self.queue {
            for (key, _) in &mut messages {
                key.clone_from(queue);
            }
        }
        messages
    }

    /// The keys and bodies of the messages, by number.
    pub fn contents(&self) -> Contents {
        Contents {
            turns: self.messages(),
            new_bodies: self.new_bodies,
        }
    }

    /// All messages, with the warm-up.
    pub fn total(&self) -> u64 {
        self.warm_up + self.count
    }

    /// The queue to consume from. By default, one from which the null broker delivers all that is to be consumed.
    pub fn source(&self) -> String {
        let delivering = || format!("deliver:{}:{}", self.total(), self.size);
        self.queue.clone().unwrap_or_else(delivering)
    }

    /// The error of a client that does not support these options.
    ///
    /// # Errors
    /// Always.
    pub fn not_done(&self) -> Result<(), super::Failure> {
        Err(format!("this client does not do that: {self:?}").into())
    }

    /// Whether to ack the delivery of this number, counted from 1, or the last one.
    pub fn acks(&self, number: u64, last: u64) -> bool {
        number.is_multiple_of(self.ack_every) || number == last
    }

    /// The window as a prefetch count.
    ///
    /// # Errors
    /// When it is too large for one.
    pub fn prefetch(&self) -> Result<u16, super::Failure> {
        Ok(self.window.try_into()?)
    }

    /// Whether a delivery has the body, the id and the header that it was sent with.
    ///
    /// # Errors
    /// When it is not.
    pub fn check_delivery(
        &self,
        body: &[u8],
        id: Option<&[u8]>,
        attempt: Option<i64>,
    ) -> Result<(), super::Failure> {
        if body.len() != self.size || body.last().is_some_and(|last| *last != b'x') {
            return Err(format!("not the body that was to come: {body:?}").into());
        }
        if id != Some(workload::DELIVERED_ID.as_bytes()) || attempt != Some(workload::ATTEMPT) {
            return Err(
                format!("not the properties that were to come: {id:?}, {attempt:?}").into(),
            );
        }
        Ok(())
    }
}
