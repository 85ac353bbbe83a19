//! Lists the failed messages of a queue, or puts them back. `AMQP_URL` names the broker.
//!
//! - `parked QUEUE` lists the messages in `QUEUE.parked`, and leaves them there.
//! - `--replay` moves them to `QUEUE`, and `--replay ID` only those with this message id.
//! - `--from OTHER` reads another queue, such as `QUEUE.dead`.

use std::io::{Write, stdout};
use std::process::ExitCode;
use std::time::SystemTime;

use amqp_client::Client;
use amqp_client::codec::Value;
use amqp_client::error::Error;
use amqp_client::proto::Delivery;
use chrono::DateTime;

const USAGE: &str = "usage: AMQP_URL=amqp://HOST parked QUEUE [--from OTHER] [--replay [ID]]";

/// In bytes.
const LONGEST_BODY: usize = 60;

#[tokio::main]
async fn main() -> ExitCode {
    amqp_examples::answer_version();
    amqp_examples::refuse_urls();
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<(), Error> {
    let url = std::env::var("AMQP_URL").map_err(|_| Error::other(USAGE))?;
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let (queue, from, action) = match arguments[..] {
        [queue, "--from", from, ref action @ ..] => (queue, from.to_owned(), action),
        [queue, ref action @ ..] if !queue.starts_with("--") => {
            (queue, format!("{queue}.parked"), action)
        }
        _ => return Err(Error::other(USAGE)),
    };

    let client = Client::connect(url).await?;
    let output = match action {
        [] => list(&client, &from, queue).await,
        ["--replay"] => replay(&client, &from, queue, None).await,
        ["--replay", id] => replay(&client, &from, queue, Some(id)).await,
        _ => Err(Error::other(USAGE)),
    };
    let closed = client.close().await;
    writeln!(stdout(), "{}", output?).map_err(Error::other)?;
    closed
}

/// Prints nothing during the replay, because a slow reader would keep the messages from others.
async fn list(client: &Client, from: &str, queue: &str) -> Result<String, Error> {
    let mut lines = Vec::new();
    let look = |message: &Delivery| {
        lines.push(describe(message));
        false
    };
    let listed = client.replay(from, queue, look).await;

    // A listing can fail at its end, for a message of which the broker takes no copy.
    for line in &lines {
        writeln!(stdout(), "{line}").map_err(Error::other)?;
    }
    listed.map(|_| format!("{} in {from}", lines.len()))
}

async fn replay(
    client: &Client,
    from: &str,
    queue: &str,
    id: Option<&str>,
) -> Result<String, Error> {
    let is_chosen =
        |message: &Delivery| id.is_none_or(|id| message.message_id().is_some_and(|own| own == id));
    match (client.replay(from, queue, is_chosen).await?, id) {
        (0, Some(id)) => Err(Error::other(format!("{from} has no message {id:?}"))),
        (replayed, _) => Ok(format!("{replayed} replayed")),
    }
}

/// Formats each text with `{:?}`, which keeps control characters away from the terminal.
fn describe(message: &Delivery) -> String {
    // The worker tells why it has parked a message, and the broker why it has dead-lettered one.
    let (time, error) = match message.deaths().first() {
        Some(death) => (death.time.and_then(seconds), death.reason.clone()),
        None => {
            let time = match message.header("x-failed-at") {
                Some(Value::Timestamp(time)) => Some(time),
                _ => None,
            };
            let error = message.header_str("x-error").unwrap_or_default();
            (time, error.to_owned())
        }
    };
    let time = time.and_then(|time| DateTime::from_timestamp(time.try_into().ok()?, 0));
    let body = message.body();
    format!(
        "id={:?} time={} key={:?} error={error:?} body={:?}",
        message.message_id().unwrap_or_default(),
        time.map_or("unknown".to_owned(), |time| format!("{time:?}")),
        message.routing_key(),
        String::from_utf8_lossy(&body[..body.len().min(LONGEST_BODY)]),
    )
}

fn seconds(time: SystemTime) -> Option<u64> {
    Some(time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
}
