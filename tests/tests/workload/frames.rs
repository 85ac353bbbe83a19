//! The methods that pass the proxy. Closes are judged here, because the program may have dropped
//! every handle that could report them.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use amqp_codec::{Method, OwnedFrame, ReplyCode};
use amqp_tests::proxy::{Hook, Passing};

use crate::verdict::Verdict;

/// The number of lines in a tail.
const SHOWN: usize = 80;

#[derive(Clone, Default)]
pub(crate) struct Frames(Arc<Mutex<Vec<Entry>>>);

struct Entry {
    at: Duration,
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
        let (frames, verdict, began) = (self.clone(), verdict.clone(), Instant::now());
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
                let mut entries = frames.0.lock().unwrap();
                entries.push(Entry {
                    at: began.elapsed(),
                    sender,
                    frame: frame.clone(),
                });
                judge(&verdict, sender, frame.channel, &method);
            }
            out.pass(passing);
        })
    }

    /// The last methods of this channel, or of all channels for 0.
    pub(crate) fn tail(&self, channel: u16) -> String {
        let entries = self.0.lock().unwrap();
        let entries: Vec<_> = entries
            .iter()
            .filter(|entry| channel == 0 || [0, channel].contains(&entry.frame.channel))
            .collect();
        let line = |Entry { at, sender, frame }: &&Entry| {
            let (at, method) = (at.as_secs_f64(), frame.method().unwrap());
            format!("{at:8.4} {sender:?} {:3} {method}\n", frame.channel)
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
        Sender::Client => verdict.fault(channel, format!("the client blames the broker: {text}")),
    }
}
