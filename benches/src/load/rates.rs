//! What the programs of the part `rates` share: the command line, the handler and the queues.
//!
//! The other loads handle a fixed number of messages. These also end after a fixed time, because
//! their rates differ by a factor of a hundred.

pub mod client;
mod meter;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, SystemTime};

use amqp_client::{QueueDeclare, QueueType, Topology};
use clap::{Parser, ValueEnum};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use self::meter::{Length, Meter};
use super::{Failure, service_runtime};

/// The queue that is consumed from, or published to.
pub const QUEUE: &str = "orders";
/// The queue that gets the results of a worker.
pub const RESULTS_QUEUE: &str = "invoices";
/// The bytes of each body.
pub const BODY_LEN: usize = 256;
/// The calls that run at a time. It is the default of `Worker` and `Server`.
pub const HANDLERS: usize = 10;
/// The publishes in flight, on all channels together.
pub const PUBLISHES_AT_ONCE: usize = 1_000;
/// A program that takes this much longer than its time has hung.
const GRACE: Duration = Duration::from_secs(30);

/// Does one job with one client, and prints as a line of JSON what followed its first quarter.
#[derive(Debug, Clone, Parser)]
#[command(version)]
pub struct Options {
    /// What the program does.
    #[arg(value_enum)]
    pub role: Role,
    /// Where the broker listens, as 127.0.0.1:5672. User and password are guest's.
    #[arg(long)]
    pub address: SocketAddr,
    /// The process whose CPU time is reported as the broker's.
    #[arg(long)]
    pub broker_pid: u32,
    /// End after this many messages.
    #[arg(long)]
    pub count: u64,
    /// End at the latest so many milliseconds after the first message.
    #[arg(long)]
    pub millis: u64,
    /// The type of the queue.
    #[arg(long, value_enum)]
    pub queue: Queue,
    /// The prefetch count. Only amqp-client does without one.
    #[arg(long)]
    pub prefetch: Option<u16>,
    /// The channels to publish on.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub channels: u16,
    /// How many microseconds a call of the handler takes on average.
    #[arg(long, default_value_t = 0)]
    pub call_micros: u64,
    /// Each body begins with the time of its publish. Report the latency from then.
    #[arg(long)]
    pub stamped: bool,
}

/// What a program does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// Handle each message, and ack it.
    Worker,
    /// Handle each message, publish a result, and ack after its confirm.
    WorkerWithResults,
    /// Handle each request, publish the reply, and ack after its confirm.
    Server,
    /// Publish with confirms.
    Publisher,
}

/// The type of [`QUEUE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Queue {
    /// The quorum queue of `Topology::work_queue`.
    Quorum,
    /// A durable classic queue.
    Classic,
}

/// The queues of a job.
pub fn topology(role: Role, queue: Queue) -> Topology {
    let topology = match queue {
        Queue::Quorum => Topology::new().work_queue(QUEUE),
        Queue::Classic => {
            let declare = QueueDeclare::new(QUEUE).durable();
            Topology::new().queue(declare.queue_type(QueueType::Classic))
        }
    };
    match role {
        Role::WorkerWithResults => topology.work_queue(RESULTS_QUEUE),
        Role::Worker | Role::Server | Role::Publisher => topology,
    }
}

/// The URI of a broker.
pub fn uri(address: SocketAddr) -> String {
    format!("amqp://guest:guest@{address}/%2f")
}

/// A newly allocated body.
pub fn body() -> Vec<u8> {
    vec![b'x'; BODY_LEN]
}

/// A body that begins with the present time, for `--stamped`.
pub fn stamped_body() -> Vec<u8> {
    let mut body = body();
    body[..8].copy_from_slice(&clock_ns().to_be_bytes());
    body
}

/// The time since [`stamped_body`] made this body.
fn age(body: &[u8]) -> Option<Duration> {
    let stamp = u64::from_be_bytes(*body.first_chunk()?);
    Some(Duration::from_nanos(clock_ns().saturating_sub(stamp)))
}

/// The system's clock, which all processes share.
fn clock_ns() -> u64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    elapsed.as_nanos() as u64
}

/// The program of one client. It prints its report and ends while `load` still runs.
///
/// # Errors
/// When anything fails, or the messages stop coming.
#[expect(clippy::print_stdout, reason = "a program's output is its answer")]
pub fn program<F>(load: impl FnOnce(&'static Run) -> F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let options = crate::command_line::parse::<Options>();
    let length = Length {
        messages: options.count,
        time: Duration::from_millis(options.millis),
    };
    let run: &Run = Box::leak(Box::new(Run {
        meter: Meter::new(length, options.broker_pid),
        handlers: Semaphore::new(HANDLERS),
        calls: AtomicU64::new(0),
        options,
    }));

    let runtime = service_runtime()?;
    let load = load(run);
    runtime.spawn(async { run.check(load.await) });
    let report = runtime.block_on(async { timeout(length.time + GRACE, run.meter.report()).await });
    // The rest of the backlog is not needed: the next run has a new queue.
    runtime.shutdown_background();
    println!("{}", report.map_err(|_| "stalled")??.to_line());
    Ok(())
}

/// One run of a program: its options, and the work that is the same for each client.
#[derive(Debug)]
pub struct Run {
    /// The command line.
    pub options: Options,
    meter: Meter,
    handlers: Semaphore,
    calls: AtomicU64,
}

impl Run {
    /// The URI of the broker.
    pub fn uri(&self) -> String {
        uri(self.options.address)
    }

    /// The prefetch count of a peer.
    ///
    /// # Errors
    /// When the command line has none.
    pub fn prefetch(&self) -> Result<u16, Failure> {
        Ok(self.options.prefetch.ok_or("--prefetch is missing")?)
    }

    /// Ends the run if a task has failed.
    pub fn check(&self, result: Result<(), Failure>) {
        if let Err(failure) = result {
            self.meter.fail(&failure);
        }
    }

    /// The handler: takes the time of a call, and counts the message.
    pub async fn handle(&self, body: &[u8]) {
        self.check(self.try_handle(body).await);
    }

    /// Calls the handler once one of [`HANDLERS`] is free, for a client that has no such limit.
    pub async fn handle_in_turn(&self, body: &[u8]) {
        let _permit = self.handlers.acquire().await;
        self.handle(body).await;
    }

    async fn try_handle(&self, body: &[u8]) -> Result<(), Failure> {
        if body.len() != BODY_LEN {
            return Err(format!("a body has {} bytes", body.len()).into());
        }
        if self.options.call_micros > 0 {
            let mean = Duration::from_micros(self.options.call_micros);
            let time = call_time(mean, self.calls.fetch_add(1, Relaxed));
            // tokio's timer counts whole milliseconds, and would end many calls together.
            spawn_blocking(move || thread::sleep(time)).await?;
        }
        let latency = if self.options.stamped {
            age(body)
        } else {
            None
        };
        self.meter.count(latency);
        Ok(())
    }

    /// Keeps [`PUBLISHES_AT_ONCE`] in flight. `publish` gets a number, and awaits the confirm.
    ///
    /// # Errors
    /// When a publish fails.
    pub async fn keep_publishing<F>(&self, publish: impl Fn(u64) -> F) -> Result<(), Failure>
    where
        F: Future<Output = Result<(), Failure>>,
    {
        let timed = |number| {
            let (began, confirm) = (Instant::now(), publish(number));
            async move { confirm.await.map(|()| began.elapsed()) }
        };
        let mut latencies = stream::iter(0..)
            .map(timed)
            .buffer_unordered(PUBLISHES_AT_ONCE);
        while let Some(latency) = latencies.try_next().await? {
            self.meter.count(Some(latency));
        }
        Ok(())
    }
}

/// Between half and one and a half times `mean`, so that calls end out of order, as real ones do.
fn call_time(mean: Duration, call: u64) -> Duration {
    // The multiples of the golden ratio spread evenly, and are the same in each run.
    let share = (call as f64 * std::f64::consts::GOLDEN_RATIO).fract();
    mean.mul_f64(0.5 + share)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_vary_around_their_mean() {
        let micros = |call| call_time(Duration::from_millis(1), call).as_micros();
        assert_eq!([0, 1, 2, 3].map(micros), [500, 1_118, 736, 1_354]);
        assert!((0..1_000).map(micros).sum::<u128>().abs_diff(1_000_000) < 5_000);
    }
}
