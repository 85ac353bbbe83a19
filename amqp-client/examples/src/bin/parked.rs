//! Lists the messages that a worker has parked, or gives them back to it.
//!
//! `parked QUEUE` lists the messages in `QUEUE.parked`, and leaves them there. `parked QUEUE --replay` moves them to
//! `QUEUE`. `AMQP_URL` names the broker.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::process::ExitCode;

use amqp_client::error::Error;
use amqp_client::{Client, Connection};

/// The broker holds each listed message for this program until it ends.
const MOST: usize = 1000;

#[tokio::main]
async fn main() -> ExitCode {
    amqp_examples::answer_version();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match (std::env::var("AMQP_URL"), &arguments[..]) {
        (Ok(url), [queue]) if !queue.starts_with("--") => list(&url, queue).await,
        (Ok(url), [queue, flag]) if flag == "--replay" => replay(&url, queue).await,
        _ => Err(Error::other(
            "usage: AMQP_URL=amqp://HOST parked QUEUE [--replay]",
        )),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn list(url: &str, queue: &str) -> Result<(), Error> {
    let connection = Connection::open(url).await?;
    let channel = connection.open_channel().await?;
    let (mut held, mut rest) = (Vec::new(), 0);
    while held.len() < MOST
        && let Some(got) = channel.get(format!("{queue}.parked")).await?
    {
        let (headers, body) = (
            got.delivery.headers().unwrap_or_default(),
            got.delivery.body(),
        );
        // `{:?}` keeps control characters away from the terminal.
        println!(
            "{:?} with the key {:?} failed {} times: {:?}",
            String::from_utf8_lossy(&body[..body.len().min(60)]),
            headers.get_str("x-first-routing-key").unwrap_or_default(),
            headers.get_i64("x-retries").unwrap_or(1),
            headers.get_str("x-error").unwrap_or_default(),
        );
        rest = got.message_count as usize;
        held.push(got.delivery);
    }
    println!("{} parked", held.len() + rest);
    // RabbitMQ 4.3 counts a closed channel against the delivery limit of a quorum queue, but not a requeue.
    for delivery in held {
        delivery.requeue()?;
    }
    connection.close().await
}

async fn replay(url: &str, queue: &str) -> Result<(), Error> {
    let client = Client::connect(url).await?;
    println!("{} replayed", client.replay_parked(queue).await?);
    client.close().await
}
