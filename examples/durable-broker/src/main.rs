//! A broker that keeps its messages on a disk. `docs/writing-a-broker.md` explains it.
//!
//! ```text
//! a task for each socket --events--> one thread --a transaction for each batch--> SQLite
//!      (client.rs)       <--answers, after the sync-- (broker.rs)               (store.rs)
//! ```

mod broker;
mod client;
mod store;

use std::error::Error;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::server::{Config, Feature};
use amqp_codec::{Table, TooLong};
use clap::Parser;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};

use broker::Broker;
use client::{Client, ClientEvent};
use store::Store;

/// The budgets of `Config` hold for each connection, so their number needs a limit too.
const MAX_CLIENTS: usize = 256;
/// How many events may wait for the broker, and so how many share one sync.
const MAX_EVENTS: usize = 4096;

/// An AMQP 0-9-1 broker that keeps its messages in an SQLite file.
#[derive(Parser)]
struct Options {
    /// The file, which is created if it is missing.
    file: PathBuf,
    /// The address to listen on. Port 0 takes any free port.
    #[arg(long, default_value = "127.0.0.1:5673")]
    listen: SocketAddr,
    /// The password of the only user, `guest`.
    #[arg(long, default_value = "guest")]
    password: String,
    /// Imitates a slow disk, to show backpressure.
    #[arg(long, value_name = "BYTES_PER_SECOND")]
    disk_rate: Option<NonZeroU64>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    // The usual errors quote an argument, and a URI may have a password.
    let has_uri = std::env::args_os().skip(1).any(|argument| {
        let text = argument.to_string_lossy();
        let after_colon = text.split_once(':').map_or("", |(_, rest)| rest);
        text.contains("://") || after_colon.contains('@')
    });
    let done = match Options::try_parse() {
        Ok(options) => run(options).await,
        Err(error) if has_uri => Err(error.into()),
        Err(error) => error.exit(),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) if has_uri => {
            eprintln!("error: the arguments are a file and an address, not a URI");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

#[expect(clippy::print_stdout, reason = "tells the user where to connect")]
async fn run(options: Options) -> Result<(), Box<dyn Error>> {
    let file = options.file.display();
    let store = Store::open(&options.file, options.disk_rate)
        .map_err(|error| format!("cannot open {file}: {error}"))?;
    let listener = TcpListener::bind(options.listen)
        .await
        .map_err(|error| format!("cannot listen on {}: {error}", options.listen))?;
    println!("amqp://{}", listener.local_addr()?);

    let password: Arc<str> = options.password.into();
    let (events, inbox) = mpsc::channel(MAX_EVENTS);
    tokio::spawn(accept_clients(listener, config()?, password, events));
    // There is no orderly shutdown: all that was confirmed or committed is already on the disk.
    tokio::task::spawn_blocking(|| Broker::new(store).run(inbox))
        .await?
        .map_err(|error| format!("cannot go on with {file}: {error}"))?;
    Ok(())
}

fn config() -> Result<Arc<Config>, TooLong> {
    let mut config = Config::new(&[Feature::Transactions, Feature::Flow]);
    // Clients and test reports know a broker by these. A copy gets those of its own package.
    let properties: &mut Table<'static> = &mut config.server_properties;
    properties.insert("product", env!("CARGO_PKG_NAME"))?;
    properties.insert("version", env!("CARGO_PKG_VERSION"))?;
    Ok(Arc::new(config))
}

async fn accept_clients(
    listener: TcpListener,
    config: Arc<Config>,
    password: Arc<str>,
    events: mpsc::Sender<ClientEvent>,
) {
    let permits = Arc::new(Semaphore::new(MAX_CLIENTS));
    let mut id: u64 = 0;
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        match listener.accept().await {
            Ok((socket, _)) => {
                id += 1;
                let (client, input) =
                    Client::new(id, Arc::clone(&config), Arc::clone(&password), permit);
                tokio::spawn(client.serve(socket, input, events.clone()));
            }
            Err(error) => {
                eprintln!("cannot accept a connection: {error}");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}
