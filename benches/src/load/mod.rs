//! The same work with different clients, each in its own program, so that only that client is measured.

pub mod amqp_client;
#[cfg(feature = "peers")]
pub mod amqprs;
#[cfg(feature = "service")]
pub mod client;
mod failure;
pub mod follow_ups;
pub mod interfaces;
mod messages;
mod meter;
mod options;
pub mod publisher;
#[cfg(feature = "service")]
pub mod publishing;
#[cfg(feature = "service")]
pub mod rates;
pub mod scale;
pub mod socket;
mod window;

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

pub use failure::Failure;
pub use meter::{Meter, Snapshot};
pub use options::{Interface, Options, Work};

use crate::workload::Report;

/// A load that takes longer has hung.
const TIME_LIMIT: Duration = Duration::from_secs(600);

/// The program of one client: reads the command line, runs `load`, and prints what the meter has measured.
///
/// # Errors
/// When anything fails, or any publish has another outcome than acked.
#[expect(clippy::print_stdout, reason = "a program's output is its answer")]
pub fn program<F>(load: impl FnOnce(&'static Options, &'static Meter) -> F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let options = Box::leak(Box::new(crate::command_line::parse::<Options>()));
    if options.whole_life {
        options.warm_up = 0;
        // Generating the bodies is not the client's work.
        options.messages();
    }
    let options = &*options;
    let meter = &*Box::leak(Box::new(Meter::new(options)));
    let load = load(options, meter);
    let birth: Snapshot = Snapshot::take();
    let (runtime, in_main) = runtime(options)?;
    let load = async {
        match in_main {
            true => load.await,
            // With one thread, tokio would ask the kernel for events before each poll in `block_on`.
            false => tokio::spawn(load).await?,
        }
    };
    runtime.block_on(async {
        tokio::select! {
            ended = timeout(TIME_LIMIT, load) => ended?,
            failure = meter.stalled() => Err(failure),
        }
    })?;
    let life: Report = birth.report(options.count);
    let messages: Report = meter.report()?;
    let report: Report = if options.whole_life { life } else { messages };
    println!("{}", report.to_line());
    Ok(())
}

/// The runtime, and whether the load runs where the body of `#[tokio::main]` does.
#[cfg_attr(not(feature = "service"), expect(unused_variables))]
fn runtime(options: &Options) -> Result<(Runtime, bool), Failure> {
    #[cfg(feature = "service")]
    if options.service {
        return Ok((service_runtime()?, !options.spawn));
    }
    Ok((Builder::new_current_thread().enable_all().build()?, false))
}

/// tokio's default runtime, and a subscriber for logs at INFO.
#[cfg(feature = "service")]
fn service_runtime() -> Result<Runtime, Failure> {
    let subscriber = tracing_subscriber::fmt().with_writer(std::io::stderr);
    let level = tracing_subscriber::filter::LevelFilter::INFO;
    subscriber.with_max_level(level).try_init()?;
    Ok(Runtime::new()?)
}
