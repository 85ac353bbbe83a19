//! The methods that pass the proxy. Closes are judged here, because the program may have dropped
//! every handle that could report them. The codec's observer judges confirms, returns and tags.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use amqp_codec::observer::{Event, Observer, Rule, Side};
use amqp_codec::{Limits, Method, OwnedFrame, ReplyCode};
use amqp_tests::Version;
use amqp_tests::proxy::{Hook, Passing};

use crate::verdict::Verdict;

/// The number of lines in a tail.
const SHOWN: usize = 80;

#[derive(Clone)]
pub(crate) struct Frames {
    version: Version,
    entries: Arc<Mutex<Vec<Entry>>>,
    connections: Arc<AtomicUsize>,
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) at: Instant,
    connection: usize,
    pub(crate) sender: Side,
    pub(crate) frame: OwnedFrame,
}

/// An ack, a nack or a reject.
#[derive(Clone, Copy)]
pub(crate) struct Settlement {
    tag: u64,
    multiple: bool,
}

impl Settlement {
    pub(crate) fn of(method: &Method<'_>) -> Option<Self> {
        let (tag, multiple) = match method {
            Method::BasicAck(ack) => (ack.delivery_tag, ack.multiple),
            Method::BasicNack(nack) => (nack.delivery_tag, nack.multiple),
            Method::BasicReject(reject) => (reject.delivery_tag, false),
            _ => return None,
        };
        Some(Settlement { tag, multiple })
    }

    pub(crate) fn covers(self, tag: u64) -> bool {
        tag == self.tag || self.multiple && (tag < self.tag || self.tag == 0)
    }
}

impl Frames {
    pub(crate) fn new(version: Version) -> Self {
        Self {
            version,
            entries: Arc::default(),
            connections: Arc::default(),
        }
    }

    /// A hook that changes nothing, and records until the first finding.
    pub(crate) fn hook(&self, verdict: &Verdict) -> Hook {
        let (frames, verdict) = (self.clone(), verdict.clone());
        let connection = self.connections.fetch_add(1, Ordering::Relaxed);
        let mut observer = Observer::new();
        Box::new(move |passing, out| {
            let sent = match &passing {
                Passing::Client(frame) => Some((Side::Client, std::slice::from_ref(frame))),
                Passing::Server(unit) => Some((Side::Server, &unit.frames[..])),
                Passing::ClientBytes(_) | Passing::ServerBytes(_) | Passing::ServerEnd => None,
            };
            if let Some((sender, [frame, ..])) = sent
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
            if let Some((sender, unit)) = sent {
                observe(&mut observer, frames.version, &verdict, sender, unit);
            }
            out.pass(passing);
        })
    }

    /// The number of methods so far.
    pub(crate) fn position(&self) -> usize {
        self.entries.lock().unwrap().len()
    }

    /// The methods of a channel from this position on, until its number is used again.
    pub(crate) fn of_channel(&self, channel: u16, position: usize) -> Vec<Entry> {
        let entries = self.entries.lock().unwrap();
        entries[position..]
            .iter()
            .filter(|entry| entry.frame.channel == channel)
            .take_while(|entry| !matches!(entry.frame.method(), Some(Method::ChannelOpen(_))))
            .cloned()
            .collect()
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

fn observe(
    observer: &mut Observer,
    version: Version,
    verdict: &Verdict,
    sender: Side,
    frames: &[OwnedFrame],
) {
    for frame in frames {
        let frame = frame.decode(&Limits::UNLIMITED).unwrap();
        for event in observer.observe(sender, &frame, Duration::ZERO) {
            // On 3.10, a requeue beyond the delivery limit frees two places (`rabbit_fifo:return`).
            if let Event::Broken(breach) = event
                && !matches!(
                    (version, breach.rule),
                    (Version::V3_10, Rule::PrefetchExceeded(_))
                )
            {
                verdict.fault(breach.channel, breach.to_string());
            }
        }
    }
}

fn judge(verdict: &Verdict, sender: Side, channel: u16, method: &Method<'_>) {
    let (code, text) = match method {
        Method::ChannelClose(close) => (close.reply_code, close.reply_text.to_string_lossy()),
        Method::ConnectionClose(close) => (close.reply_code, close.reply_text.to_string_lossy()),
        _ => return,
    };
    match sender {
        Side::Server => verdict.broker_closed(channel, code, &text),
        Side::Client if code == ReplyCode::REPLY_SUCCESS => {}
        // `Client` moves its publishers to another connection.
        Side::Client if channel != 0 && text.contains("deliveries stall the connection") => {}
        Side::Client => verdict.fault(channel, format!("the client blames the broker: {text}")),
    }
}
