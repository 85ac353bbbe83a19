//! The dialogue of `docs/writing-an-adapter.md`, for adapters in Rust. It knows no client.
//!
//! Include it with `#[path]`. It needs the crates `hex` (with the feature `serde`), `serde`, `serde_json` and `tokio`.

#![allow(dead_code, reason = "no client offers everything")]

use std::fmt::Display;
use std::io::Write;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// What the suite asks for. `channel` is the suite's name for a channel.
#[derive(Debug, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
pub(crate) enum Call {
    Connect(Connect),
    Open {
        channel: String,
        mode: Mode,
    },
    Declare {
        channel: String,
        queue: String,
    },
    Publish(Publish),
    Consume {
        channel: String,
        queue: String,
    },
    Cancel {
        channel: String,
        queue: String,
    },
    Get {
        channel: String,
        queue: String,
    },
    Ack {
        channel: String,
        tag: u64,
        multiple: bool,
    },
    Reject {
        channel: String,
        tag: u64,
        requeue: bool,
    },
    Commit {
        channel: String,
    },
    Rollback {
        channel: String,
    },
    CloseChannel {
        channel: String,
    },
    Close,
    /// A call of a later version of the suite. Answer with [`Failure::Unsupported`].
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Connect {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) vhost: String,
    pub(crate) url: String,
    /// In seconds.
    pub(crate) heartbeat: Option<u16>,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Mode {
    Plain,
    Confirm,
    Tx,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Publish {
    pub(crate) channel: String,
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
    pub(crate) mandatory: bool,
    #[serde(with = "hex")]
    pub(crate) body: Vec<u8>,
    pub(crate) message_id: Option<String>,
    pub(crate) headers: Option<Map<String, Value>>,
}

/// The result of a call for which the client reported no error.
#[derive(Debug, Serialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub(crate) enum Answer {
    Ok,
    #[serde(rename = "ok")]
    Declared {
        messages: u32,
    },
    #[serde(rename = "ok")]
    Got {
        message: Option<Message>,
    },
    /// A publish, with `confirm-events`, whose sequence number the client tells.
    #[serde(rename = "ok")]
    Numbered {
        number: u64,
    },
    Acked,
    Nacked,
    Returned,
}

/// The result of any other call. `?` turns an error of the client into one, without a reply code.
#[derive(Debug, Serialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub(crate) enum Failure {
    Error {
        text: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        code: Option<u16>,
    },
    Unsupported,
    Mistake {
        text: String,
    },
}

impl Failure {
    /// The client reported an error.
    pub(crate) fn error(text: impl Display, code: Option<u16>) -> Self {
        let text = text.to_string();
        Self::Error { text, code }
    }

    /// The adapter itself went wrong.
    pub(crate) fn mistake(text: impl Display) -> Self {
        let text = text.to_string();
        Self::Mistake { text }
    }
}

impl<E: Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::error(error, None)
    }
}

/// What the application learns outside a call.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event<'a> {
    Ready {
        client: &'a str,
        offers: &'a [&'a str],
    },
    Delivery {
        channel: &'a str,
        queue: &'a str,
        message: Message,
    },
    Ack {
        channel: &'a str,
        number: u64,
        multiple: bool,
    },
    Nack {
        channel: &'a str,
        number: u64,
        multiple: bool,
    },
    Return {
        channel: &'a str,
        #[serde(with = "hex")]
        body: &'a [u8],
    },
    Cancelled {
        channel: &'a str,
        queue: &'a str,
    },
    /// Without a channel, the connection has ended.
    Closed {
        #[serde(skip_serializing_if = "Option::is_none")]
        channel: Option<&'a str>,
    },
    Blocked,
    Unblocked,
}

impl Event<'_> {
    /// Tells the suite. Any task or thread may call it.
    pub(crate) fn report(&self) {
        write(&json!(self));
    }
}

/// A delivery, or what `get` got. [`bytes`] and [`text_or_bytes`] make its values.
#[derive(Debug, Serialize)]
pub(crate) struct Message {
    pub(crate) tag: u64,
    pub(crate) redelivered: bool,
    pub(crate) routing_key: Value,
    #[serde(with = "hex")]
    pub(crate) body: Vec<u8>,
    pub(crate) message_id: Option<Value>,
    pub(crate) headers: Option<Map<String, Value>>,
}

/// A value that the application gets as bytes.
pub(crate) fn bytes(bytes: &[u8]) -> Value {
    json!({ "bytes": hex::encode(bytes) })
}

/// A string that need not be UTF-8.
pub(crate) fn text_or_bytes(string: &[u8]) -> Value {
    str::from_utf8(string).map_or_else(|_| bytes(string), Value::from)
}

/// Reports `ready`, then runs `perform` for each call, in a task of its own. Ends the process when standard input ends.
///
/// `client` is the client's name and version.
pub(crate) async fn serve<F>(client: &str, offers: &[&str], perform: impl Fn(Call) -> F) -> !
where
    F: Future<Output = Result<Answer, Failure>> + Send + 'static,
{
    Event::Ready { client, offers }.report();
    let (sender, mut lines) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lines().map_while(Result::ok);
        input.try_for_each(|line| sender.blocking_send(line))
    });
    while let Some(line) = lines.recv().await {
        let request: Value = serde_json::from_str(&line).unwrap_or_default();
        let id = request["id"].clone();
        let task = Call::deserialize(request).map(|call| tokio::spawn(perform(call)));
        tokio::spawn(async move {
            let result = match task {
                Ok(task) => task
                    .await
                    .unwrap_or_else(|panic| Err(Failure::error(format!("panic: {panic}"), None))),
                Err(error) => Err(Failure::mistake(format!("cannot read the call: {error}"))),
            };
            let mut line = result.map_or_else(|failure| json!(failure), |answer| json!(answer));
            line["id"] = id;
            write(&line);
        });
    }
    // Dropping the runtime could wait for a client that hangs.
    std::process::exit(0)
}

fn write(line: &Value) {
    let mut output = std::io::stdout().lock();
    // A write fails only if the suite has gone, and then standard input ends too.
    let _ = output
        .write_all(format!("{line}\n").as_bytes())
        .and_then(|()| output.flush());
}
