//! A gateway that lends each connection to the broker to one client at a time. See
//! amqp-client/guide/proxies.md.
//!
//! It copies bytes in both directions, except at the two ends of a client's connection:
//!
//! - **The handshake.** While a client says what the first client of an idle connection said, it
//!   gets the answers that the broker gave then, and in the end that connection.
//! - **The close.** If the client leaves nothing behind, the gateway closes its channels, answers
//!   its connection.close, and keeps the connection. In any doubt the broker gets the close.

mod flow;
mod handshake;
mod inbox;
mod loan;
mod peer;
mod pool;
mod relay;
mod transcript;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{error::Error, io};

use amqp_codec::connection;
use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory, Parser};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::handshake::Handshake;
use crate::peer::Peer;
use crate::pool::Pool;
use crate::relay::{Ending, Relay};

/// RabbitMQ's default.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Parser)]
struct Args {
    /// The broker's HOST:PORT. Each client logs in there as itself.
    broker: String,
    /// Where clients connect, as IP:PORT.
    #[arg(long, default_value = "127.0.0.1:5673")]
    listen: SocketAddr,
    /// Further clients wait until one leaves. Each takes two file descriptors.
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u16).range(1..))]
    client_max: u16,
    /// How many connections to keep for later clients.
    #[arg(long, default_value_t = 100)]
    idle_max: u16,
    /// How long after its login a connection is lent again. A changed password works for that long.
    #[arg(long, default_value_t = 10)]
    reuse_seconds: u16,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::try_parse().unwrap_or_else(|error| without_values(error).exit());
    let port = args.broker.rsplit_once(':').map(|(_, port)| port);
    if args.broker.contains(['@', '/']) || port.is_none_or(|port| port.parse::<u16>().is_err()) {
        return Err("give the broker as HOST:PORT, and not as a URL".into());
    }
    let listener = (TcpListener::bind(args.listen).await)
        .map_err(|error| format!("cannot listen on {}: {error}", args.listen))?;
    eprintln!("listening on {}", listener.local_addr()?);

    let age_max = Duration::from_secs(args.reuse_seconds.into());
    let pool = Arc::new(Pool::new(args.broker, args.idle_max.into(), age_max));
    tokio::spawn(pool.clone().maintain());
    let places = Arc::new(Semaphore::new(args.client_max.into()));
    let mut last_warning: Option<Instant> = None;
    loop {
        let is_due = last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if places.available_permits() == 0 && is_due {
            last_warning = Some(Instant::now());
            eprintln!("--client-max is reached, so further clients wait");
        }
        let place = places.clone().acquire_owned().await?;
        match listener.accept().await {
            Ok((client, _)) => {
                let pool = pool.clone();
                tokio::spawn(async move {
                    // An error means that the client has gone, so there is nobody to tell.
                    let _ = serve(client, &pool).await;
                    drop(place);
                });
            }
            Err(error) => {
                eprintln!("cannot accept a client: {error}");
                sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Clap's errors quote an argument, which may be a URL with a password.
fn without_values(error: clap::Error) -> clap::Error {
    match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::DisplayHelp | ErrorKind::MissingRequiredArgument, _) => error,
        (kind @ ErrorKind::ValueValidation, Some(option)) => {
            Args::command().error(kind, format!("invalid value for {option}"))
        }
        (kind, _) => Args::command().error(kind, kind),
    }
}

async fn serve(client: TcpStream, pool: &Pool) -> io::Result<()> {
    let mut client = Peer::new(client)?;
    let handshake = Handshake::new(&mut client, pool).run();
    let Ok(handshake) = timeout(HANDSHAKE_TIMEOUT, handshake).await else {
        eprintln!("closing a client's connection: it or the broker is silent in the handshake");
        return Ok(());
    };
    let Some(mut broker) = handshake? else {
        return client.wait_for_end().await;
    };

    match Relay::new(&mut client, &mut broker).run().await {
        Ending::Reusable => {
            let unsent = std::mem::take(&mut broker.peer.inbox);
            // Before the close-ok, so that the client's next connection finds this one.
            pool.keep(broker);
            client.write(unsent.outgoing()).await?;
            client.send(connection::CloseOk {}).await?;
        }
        Ending::Vanished => {
            // What has cut this connection has probably cut the idle ones too.
            pool.retire_if(|_| true);
            client.refuse("the broker does not answer").await?;
        }
        // At once, so that the writes of a client that never reads fail.
        Ending::Ended => return Ok(()),
    }
    client.wait_for_end().await
}
