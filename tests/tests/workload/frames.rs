//! The methods that pass the proxy. Closes are judged here, because the program may have dropped
//! every handle that could report them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use amqp_codec::{Method, OwnedFrame, ReplyCode};
use amqp_tests::proxy::{Hook, Passing};

use crate::verdict::Verdict;

/// The number of lines in a tail.
const SHOWN: usize = 80;

#[derive(Clone, Default)]
pub(crate) struct Frames {
    entries: Arc<Mutex<Vec<Entry>>>,
    connections: Arc<AtomicUsize>,
}

struct Entry {
    at: Instant,
    connection: usize,
    sender: Sender,
    frame: OwnedFrame,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sender {
    Client,
    Broker,
}

impl Frames {
    /// A hook that changes nothing, and records until the first finding.
    pub(crate) fn hook(&self, verdict: &Verdict) -> Hook {
        let (frames, verdict) = (self.clone(), verdict.clone());
        let connection = self.connections.fetch_add(1, Ordering::Relaxed);
        Box::new(move |passing, out| {
            let sent = match &passing {
                Passing::Client(frame) => Some((Sender::Client, frame)),
                Passing::Server(unit) => Some((Sender::Broker, &unit.frames[0])),
                Passing::ClientBytes(_) | Passing::ServerBytes(_) | Passing::ServerEnd => None,
            };
            if let Some((sender, frame)) = sent
                && let Some(method) = frame.method()
                && verdict.finding().is_none()
            {
                let mut entries = frames.entries.lock().unwrap();
                entries.push(Entry {
                    at: Instant::now(),
                    connection,
                    sender,
                    frame: frame.clone(),
                });
                judge(&verdict, sender, frame.channel, &method);
            }
            out.pass(passing);
        })
    }

    /// The last methods of this channel, or of all channels for 0. Each line names its
    /// connection and its channel.
    pub(crate) fn tail(&self, channel: u16) -> String {
        let entries = self.entries.lock().unwrap();
        let entries: Vec<_> = entries
            .iter()
            .filter(|entry| channel == 0 || [0, channel].contains(&entry.frame.channel))
            .collect();
        let line = |entry: &&Entry| {
            let at = (entry.at - entries[0].at).as_secs_f64();
            let (connection, channel) = (entry.connection, entry.frame.channel);
            let (sender, method) = (entry.sender, entry.frame.method().unwrap());
            format!("{at:8.4} {sender:?} {connection}/{channel:<3} {method}\n")
        };
        let last = &entries[entries.len().saturating_sub(SHOWN)..];
        last.iter().map(line).collect()
    }
}

fn judge(verdict: &Verdict, sender: Sender, channel: u16, method: &Method<'_>) {
    let (code, text) = match method {
        Method::ChannelClose(close) => (close.reply_code, close.reply_text.to_string_lossy()),
        Method::ConnectionClose(close) => (close.reply_code, close.reply_text.to_string_lossy()),
        _ => return,
    };
    match sender {
        Sender::Broker => verdict.broker_closed(channel, code, &text),
        Sender::Client if code == ReplyCode::REPLY_SUCCESS => {}
        // `Client` moves its publishers to another connection.
        Sender::Client if channel != 0 && text.contains("deliveries stall the connection") => {}
        Sender::Client => verdict.fault(channel, format!("the client blames the broker: {text}")),
    }
}
