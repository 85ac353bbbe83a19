//! Lists the failed messages of a queue, puts them back, or drops them.
//! `AMQP_URL` names the broker.
//!
//! - `parked QUEUE` lists the messages in `QUEUE.parked`, and leaves them there.
//! - `--replay` moves them to `QUEUE`, and `--replay ID` only those with this message id.
//! - `--drop ID` deletes the messages with this id, and prints them as a listing does.
//! - `--from OTHER` reads another queue, such as `QUEUE.dead`.

use std::io::{Write, stdout};
use std::process::ExitCode;
use std::time::SystemTime;

use amqp_client::client::Settled;
use amqp_client::codec::Value;
use amqp_client::error::Error;
use amqp_client::proto::Delivery;
use amqp_client::{Client, ConnectOptions, Limits};
use jiff::Timestamp;

const USAGE: &str =
    "usage: AMQP_URL=amqp://HOST parked QUEUE [--from OTHER] [--replay [ID] | --drop ID]";

/// In bytes.
const LONGEST_BODY: usize = 60;

/// The most bytes that RabbitMQ can be set to accept. The client shows no id of a message above
/// its own limit, so nobody could drop such a message.
const LARGEST_MESSAGE: usize = 512 << 20;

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

    let limits = Limits::default()
        .message_bytes(LARGEST_MESSAGE as u64)
        .assembly_bytes(2 * LARGEST_MESSAGE);
    let client = Client::connect(ConnectOptions::try_from(url)?.limits(limits)).await?;
    let output = match action {
        [] => list(&client, &from, queue).await,
        ["--replay"] => replay(&client, &from, queue, None).await,
        ["--replay", id] => replay(&client, &from, queue, Some(id)).await,
        ["--drop", id] => drop_messages(&client, &from, queue, id).await,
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
    let is_chosen = |message: &Delivery| id.is_none_or(|id| has_id(message, id));
    match (client.replay(from, queue, is_chosen).await?, id) {
        (0, Some(id)) => Err(not_found(from, id)),
        (replayed, _) => Ok(format!("{replayed} replayed")),
    }
}

/// Only an ack deletes one message, so the messages ahead of it are taken too, and go back. A
/// quorum queue can count that against their delivery limit. A listing therefore comes first, which
/// leaves each message that it can copy with a count of at most 1.
async fn drop_messages(
    client: &Client,
    from: &str,
    queue: &str,
    id: &str,
) -> Result<String, Error> {
    let mut lines = Vec::new();
    let look = |message: &Delivery| {
        lines.extend(has_id(message, id).then(|| describe(message)));
        false
    };
    // A listing fails at its end for a message that cannot be copied, which may be the one to drop.
    let listed = client.replay(from, queue, look).await;
    if lines.is_empty() {
        return listed.and(Err(not_found(from, id)));
    }

    // An acker holds its message without the body.
    let mut others = Vec::new();
    let mut dropped = 0;
    while dropped < lines.len()
        && let Some(message) = client.get(from).await?
    {
        match has_id(&message, id) {
            true => dropped += usize::from(message.ack() == Settled::Sent),
            false => others.push(message.acker()),
        }
    }
    for other in others {
        other.requeue();
    }
    client.flush().await?;

    match dropped {
        0 => Err(Error::other(format!(
            "{from} has listed the message {id:?}, but has not delivered it again"
        ))),
        _ => Ok(format!(
            "{}\n{dropped} dropped",
            lines[..dropped].join("\n")
        )),
    }
}

fn has_id(message: &Delivery, id: &str) -> bool {
    message.message_id().is_some_and(|own| own == id)
}

fn not_found(queue: &str, id: &str) -> Error {
    Error::other(format!("{queue} has no message {id:?}"))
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
    let time = time.and_then(|time| Timestamp::from_second(time.try_into().ok()?).ok());
    let body = message.body();
    format!(
        "id={:?} time={} key={:?} error={error:?} body={:?}",
        message.message_id().unwrap_or_default(),
        time.map_or("unknown".to_owned(), |time| time.to_string()),
        message.routing_key(),
        String::from_utf8_lossy(&body[..body.len().min(LONGEST_BODY)]),
    )
}

fn seconds(time: SystemTime) -> Option<u64> {
    Some(time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
}
