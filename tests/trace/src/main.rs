//! `amqp-trace localhost:5672` listens on port 5673, and prints the frames between the clients that connect to it and the broker.

use std::error::Error;

use amqp_trace::{Format, interrupt, refuse_uri, serve, summarize};
use clap::Parser;
use tokio::net::TcpListener;

/// Prints the AMQP 0-9-1 frames between clients and a broker, without TLS.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// Host and port of the broker, as in localhost:5672.
    broker: String,
    /// The address that clients connect to instead.
    #[arg(long, default_value = "127.0.0.1:5673")]
    listen: String,
    /// Print a JSON object for each frame.
    #[arg(long)]
    json: bool,
    /// Instead of frames, print the messages that were not confirmed, nacked, returned, discarded or
    /// not settled, each close and each broken rule. Ctrl-C prints the totals.
    #[arg(long)]
    summary: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // This comes first, because clap quotes an argument that it does not expect.
    for argument in std::env::args_os().skip(1) {
        refuse_uri(&argument.to_string_lossy()).map_err(|error| error.to_string())?;
    }
    let Arguments {
        broker,
        listen,
        json,
        summary,
    } = Arguments::parse();
    let listener = TcpListener::bind(&listen)
        .await
        .map_err(|error| format!("cannot listen on {listen}: {error}"))?;
    let stop = summary.then(interrupt::watch).transpose()?;
    eprintln!("connect clients to {}", listener.local_addr()?);
    let format: Format = if json { Format::Json } else { Format::Text };
    match stop {
        Some(stop) => summarize(listener, broker, format, stop).await?,
        None => serve(listener, broker, format).await?,
    }
    Ok(())
}
