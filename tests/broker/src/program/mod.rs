//! Starts a broker as the command line says.

mod commands;
mod lines;
mod log;
mod message;
mod options;

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::time::Duration;

use amqp_broker::{Broker, Builder, DefinitionsError};
use tokio::runtime::Handle;

use options::Options;
pub(crate) use options::{Task, without_uri};

/// Runs until the process is killed, or until the commands end.
pub(crate) async fn run(options: Options) -> Result<(), String> {
    let log: log::Log = match options.log {
        true => log::Log::Everything,
        false => log::Log::Definitions,
    };
    tracing::subscriber::set_global_default(log).map_err(|error| error.to_string())?;
    let broker = start(&options).await?;
    writeln!(io::stdout(), "{}", broker.url())
        .map_err(|error| format!("cannot print the URL: {error}"))?;
    if !options.control {
        // Whoever started the program may have read the URL and closed the pipe.
        let _ = writeln!(
            io::stdout(),
            "Everything is in memory, and gone when this program ends (Ctrl-C)."
        );
        return std::future::pending().await;
    }
    // On another thread, so that the broker goes on while standard input is silent or standard output is full.
    let served = tokio::task::spawn_blocking(move || lines::serve(&broker)).await;
    let_connections_close().await;
    let served = served.map_err(|error| error.to_string())?;
    served.map_err(|error| format!("cannot read a command or write its answer: {error}"))
}

/// Writes to standard error.
pub(crate) fn say(text: &str) {
    // There is nowhere to report that this failed.
    let _ = writeln!(io::stderr(), "amqp-broker: {text}");
}

async fn start(options: &Options) -> Result<Broker, String> {
    let address = resolve(&options.address())?;
    let mut builder = Broker::builder()
        .address(address)
        .version(options.version.unwrap_or_default());
    for feature in &options.permitted {
        builder = builder.permit_deprecated(*feature);
    }
    if let Some(bytes) = options.memory_max {
        builder = builder.memory_max(bytes);
    }
    for path in &options.definitions {
        builder = load(builder, path, options.virtual_host.as_deref())
            .map_err(|error| format!("cannot load {path:?}: {error}"))?;
    }
    let started = match options.partial {
        true => builder.start_partial().await,
        false => builder.start().await.map(|broker| (broker, Vec::new())),
    };
    let (broker, left_out) =
        started.map_err(
            |error| match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                Some(cause @ DefinitionsError::NotHonoured(_)) => {
                    format!("{cause}\nTo start without this, add --partial.")
                }
                Some(cause) => cause.to_string(),
                None => format!("cannot listen on {address}: {error}"),
            },
        )?;
    for item in left_out {
        say(&format!("not honoured: {item}"));
    }
    Ok(broker)
}

/// Prefers IPv4: clients try it for a name such as `localhost`, and some try nothing else.
fn resolve((host, port): &(String, u16)) -> Result<SocketAddr, String> {
    let found = (host.as_str(), *port).to_socket_addrs();
    let found = found.map_err(|error| format!("cannot find the host {host:?}: {error}"))?;
    let address = found.min_by_key(SocketAddr::is_ipv6);
    address.ok_or_else(|| format!("the host {host:?} has no address"))
}

fn load(
    builder: Builder,
    path: &Path,
    virtual_host: Option<&str>,
) -> Result<Builder, Box<dyn std::error::Error>> {
    let mut json = Vec::new();
    let enough = Builder::DEFINITIONS_MAX as u64 + 1;
    File::open(path)?.take(enough).read_to_end(&mut json)?;
    Ok(match virtual_host {
        Some(name) => builder.definitions_in(name, json)?,
        None => builder.definitions(json)?,
    })
}

/// Gives the tasks of a dropped broker up to a second to send connection.close. They end with the runtime.
async fn let_connections_close() {
    let tasks = Handle::current().metrics();
    for _ in 0..200 {
        if tasks.num_alive_tasks() == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
