//! With its defaults, each command keeps within the footprint that the manual states.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use amqp_broker::Broker;
use amqp_codec::{Method, OwnedFrame, frame};
use amqp_tests::wrong::{Fault, Out, Passing, fault, serve};

use crate::program::program;

const MANUAL: &str = include_str!("../../../../docs/running-the-broker-tools.md");
const COLUMNS: [&str; 6] = [
    "connections",
    "channels",
    "consumers",
    "queues",
    "exchanges",
    "bytes",
];
const MIB: usize = 1 << 20;
/// A connection that publishes more than this must be the only publisher.
const LARGE: usize = 2 * MIB;

/// A number for each of the [`COLUMNS`].
type Footprint = [usize; 6];

/// What one connection has on the broker.
#[derive(Default)]
struct Share {
    is_open: bool,
    channels: BTreeSet<u16>,
    consumers: BTreeSet<(u16, Vec<u8>)>,
    /// The channels on which the last declaration was exclusive.
    declares_exclusive: BTreeSet<u16>,
    /// The queues that it has declared first, and whether each is exclusive.
    queues: BTreeMap<Vec<u8>, bool>,
    /// The exchanges whose declarations have no answer yet, with their channels.
    requested_exchanges: Vec<(u16, Vec<u8>)>,
    /// All that it has published. That counts until the connection and its queues are gone.
    bytes: usize,
}

impl Share {
    fn end_channel(&mut self, channel: u16) {
        self.channels.remove(&channel);
        self.consumers.retain(|(owner, _)| *owner != channel);
        self.requested_exchanges
            .retain(|(owner, _)| *owner != channel);
    }

    fn end(&mut self) {
        self.is_open = false;
        self.channels.clear();
        self.consumers.clear();
        self.queues.retain(|_, is_exclusive| !*is_exclusive);
    }
}

/// Follows the frames of all connections of a run. Where a frame leaves a doubt, it counts too much.
#[derive(Default)]
struct Meter {
    connections: usize,
    shares: BTreeMap<usize, Share>,
    exchanges: BTreeSet<Vec<u8>>,
    peak: Footprint,
    has_crowded_a_large_publisher: bool,
}

impl Meter {
    fn connect(&mut self) -> usize {
        self.connections += 1;
        let share = Share {
            is_open: true,
            ..Share::default()
        };
        self.shares.insert(self.connections, share);
        self.measure();
        self.connections
    }

    fn disconnect(&mut self, connection: usize) {
        self.shares.entry(connection).or_default().end();
        self.measure();
    }

    fn client_sends(&mut self, connection: usize, frame: &OwnedFrame) {
        let share = self.shares.entry(connection).or_default();
        match frame.method() {
            Some(Method::QueueDeclare(declare)) if declare.exclusive => {
                share.declares_exclusive.insert(frame.channel);
            }
            Some(Method::QueueDeclare(_)) => {
                share.declares_exclusive.remove(&frame.channel);
            }
            Some(Method::QueueDelete(delete)) => {
                for share in self.shares.values_mut() {
                    share.queues.remove(delete.queue.as_bytes());
                }
            }
            Some(Method::ExchangeDeclare(declare)) => {
                let name = declare.exchange.as_bytes().to_vec();
                match declare.no_wait {
                    _ if declare.passive || name.is_empty() || name.starts_with(b"amq.") => {}
                    true => _ = self.exchanges.insert(name),
                    false => share.requested_exchanges.push((frame.channel, name)),
                }
            }
            Some(Method::ExchangeDelete(delete)) => {
                self.exchanges.remove(delete.exchange.as_bytes());
            }
            None if frame.kind == frame::BODY => share.bytes += frame.payload.len(),
            _ => {}
        }
        self.measure();
    }

    fn broker_sends(&mut self, connection: usize, channel: u16, method: &Method<'_>) {
        let is_known = |queue: &[u8]| {
            let mut shares = self.shares.values();
            shares.any(|share| share.queues.contains_key(queue))
        };
        if matches!(method, Method::QueueDeclareOk(ok) if is_known(ok.queue.as_bytes())) {
            return;
        }

        let share = self.shares.entry(connection).or_default();
        match method {
            Method::ChannelOpenOk(_) => _ = share.channels.insert(channel),
            Method::ChannelClose(_) | Method::ChannelCloseOk(_) => share.end_channel(channel),
            Method::ConnectionClose(_) | Method::ConnectionCloseOk(_) => share.end(),
            Method::BasicConsumeOk(ok) => {
                let tag = ok.consumer_tag.as_bytes().to_vec();
                share.consumers.insert((channel, tag));
            }
            Method::BasicCancelOk(ok) => {
                let tag = ok.consumer_tag.as_bytes().to_vec();
                share.consumers.remove(&(channel, tag));
            }
            Method::ExchangeDeclareOk(_) => {
                let requested = &mut share.requested_exchanges;
                let declared = requested.extract_if(.., |(owner, _)| *owner == channel);
                self.exchanges.extend(declared.map(|(_, name)| name));
            }
            // The address of a direct reply is no queue.
            Method::QueueDeclareOk(ok) if !ok.queue.as_bytes().starts_with(b"amq.rabbitmq.") => {
                let is_exclusive = share.declares_exclusive.contains(&channel);
                let queue = ok.queue.as_bytes().to_vec();
                share.queues.insert(queue, is_exclusive);
            }
            _ => return,
        }
        self.measure();
    }

    fn measure(&mut self) {
        let shares = &mut self.shares;
        shares.retain(|_, share| share.is_open || !share.queues.is_empty());
        let sum = |part: fn(&Share) -> usize| shares.values().map(part).sum::<usize>();
        let now = [
            sum(|share| share.is_open.into()),
            sum(|share| share.channels.len()),
            sum(|share| share.consumers.len()),
            sum(|share| share.queues.len()),
            self.exchanges.len(),
            sum(|share| share.bytes),
        ];
        for (peak, now) in self.peak.iter_mut().zip(now) {
            *peak = now.max(*peak);
        }

        let publishers = sum(|share| (share.is_open && share.bytes > 0).into());
        let large = sum(|share| (share.is_open && share.bytes > LARGE).into());
        self.has_crowded_a_large_publisher |= large > 0 && publishers > 1;
    }
}

/// One connection through the proxy, which drops this when the connection ends.
struct Tap {
    meter: Arc<Mutex<Meter>>,
    connection: usize,
}

impl Tap {
    fn see(&self, passing: &Passing) {
        let mut meter = self.meter.lock().expect("no panic");
        match passing {
            Passing::Client(frame) => meter.client_sends(self.connection, frame),
            Passing::Server(unit) => {
                if let Some(method) = unit.frames.first().and_then(OwnedFrame::method) {
                    meter.broker_sends(self.connection, unit.channel, &method);
                }
            }
            Passing::ServerEnd | Passing::ServerBytes(_) | Passing::ClientBytes(_) => {}
        }
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        if let Ok(mut meter) = self.meter.lock() {
            meter.disconnect(self.connection);
        }
    }
}

fn metered_by(meter: Arc<Mutex<Meter>>) -> Fault {
    fault(move || {
        let tap = Tap {
            connection: meter.lock().expect("no panic").connect(),
            meter: Arc::clone(&meter),
        };
        move |passing, out: &mut Out| {
            tap.see(&passing);
            out.pass(passing);
        }
    })
}

/// The numbers in this row of the manual's table.
fn stated(row: &str) -> Footprint {
    let start = format!("| {row} |");
    let cells = MANUAL.lines().find_map(|line| line.strip_prefix(&start));
    let cells = cells.expect("the manual has the row").split_terminator('|');
    let numbers = cells.map(|cell| match cell.trim().strip_suffix(" MiB") {
        Some(mebibytes) => mebibytes.parse::<usize>().expect("a number") * MIB,
        None => cell.trim().parse().expect("a number"),
    });
    Vec::from_iter(numbers).try_into().expect("six columns")
}

/// `sign` is what the output has if the run has done all its work.
async fn keeps_to(row: &str, command: &str, sign: &str) {
    let broker = Broker::start().await.expect("a free port");
    let meter = Arc::new(Mutex::new(Meter::default()));
    let address = serve(broker.address(), metered_by(Arc::clone(&meter))).await;
    let line = format!("{command} --url amqp://{address}");
    let (_, text) = program(&line.split_whitespace().collect::<Vec<_>>()).await;
    assert!(text.contains(sign), "{text}");

    let meter = meter.lock().expect("no panic");
    for ((column, peak), most) in COLUMNS.iter().zip(meter.peak).zip(stated(row)) {
        assert!((1..=most).contains(&peak), "{peak} {column}, not {most}");
    }
    assert!(!meter.has_crowded_a_large_publisher);
}

#[tokio::test]
async fn of_the_suite() {
    keeps_to("the suite", "", " checks against the specification").await;
}

#[tokio::test]
async fn of_fuzz() {
    keeps_to("`fuzz`", "fuzz --conversations 12", " 12 passed").await;
}

#[tokio::test]
async fn of_compare() {
    let command = "compare --like 4.0 --seed 1 --sequences 16";
    keeps_to("`compare`", command, "16 sequences").await;
}

/// Further shapes would only repeat the scenarios that these three have.
#[tokio::test]
async fn of_upgrade_check() {
    let queues = r#"{"queues": [
        {"name": "a", "auto_delete": true, "arguments": {"x-max-length": 1, "x-message-ttl": 1}},
        {"name": "b", "arguments": {"x-queue-type": "quorum", "x-max-length-bytes": 1, "x-dead-letter-exchange": ""}},
        {"name": "c", "arguments": {"x-queue-type": "stream"}}]}"#;
    let export = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(export.path(), queues).expect("it was just made");

    let path = export.path().display();
    let command = format!("upgrade-check --like 4.0 --definitions {path}");
    keeps_to("`upgrade-check`", &command, " scenarios compared").await;
    let on_one_broker = format!("upgrade-check --to quorum --definitions {path}");
    keeps_to("`upgrade-check`", &on_one_broker, " scenarios compared").await;
}
