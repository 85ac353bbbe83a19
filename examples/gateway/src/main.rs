//! A proxy whose clients share one connection to the broker: see amqp-client/guide/proxies.md.

mod client;
mod gateway;
mod names;
mod socket;
mod temporary;

use std::{error::Error, future::poll_fn, time::Duration};

use amqp_client::ConnectOptions;
use clap::{CommandFactory, Parser, error::ErrorKind};
use tokio::net::{TcpListener, TcpStream};

/// The code and the text with which the gateway closes a client's channel or connection.
type Refusal = (amqp_codec::ReplyCode, &'static str);

#[derive(Parser)]
struct Args {
    /// The broker's URL.
    broker: String,
    #[arg(long, default_value = "127.0.0.1:5673")]
    listen: String,
    /// The password of all users.
    #[arg(long, default_value = "guest")]
    password: String,
    /// The largest body in bytes.
    #[arg(long, default_value_t = 1 << 20)]
    message_max: u64,
    /// Leaves names as they are, so that all users share them.
    #[arg(long)]
    shared_names: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::try_parse().unwrap_or_else(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::MissingRequiredArgument => error.exit(),
        // The other errors quote an argument, which may be a URL with a password.
        kind => Args::command().error(kind, kind).exit(),
    });
    let options = ConnectOptions::try_from(&args.broker)?;
    if options.uses_tls() {
        return Err("this example has no TLS".into());
    }
    let listener = TcpListener::bind(&args.listen).await?;
    eprintln!("listening on {}", listener.local_addr()?);

    let mut gateway = gateway::Gateway::new(args, listener);
    let mut broker = socket::Broker::new(&options);
    loop {
        let connect = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            TcpStream::connect(&options.addresses_or_default()[0]).await
        };
        // The clients are served meanwhile.
        tokio::select! {
            stream = connect => broker.attach(stream),
            () = poll_fn(|cx| gateway.poll(cx, &mut broker)) => {}
        }
        poll_fn(|cx| gateway.poll(cx, &mut broker)).await;

        let ended = std::mem::replace(&mut broker, socket::Broker::new(&options));
        broker.connection.take_over(ended.connection);
    }
}
