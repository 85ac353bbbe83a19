//! Every outcome is what the broker said on the wire, and the queue has what was routed to it. Eight threads share one
//! confirm channel and ten bodies, so that neither order nor content tells a publish from another. Among the messages are
//! requests with direct reply-to, whose address the broker changes, and some that differ only in BCC. A binding comes and
//! goes, a full queue rejects, and once the broker's answers are held until publishes have timed out and were published
//! again.
//!
//! `AMQP_LIVE_MESSAGES=200000` asks for more messages.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use amqp_client::codec::ReplyCode;
use amqp_client::{
    Binding, Channel, Confirm, ConfirmChannel, ConfirmOptions, ConnectOptions, Connection, Consume,
    DIRECT_REPLY_TO, ExchangeDeclare, Message, Outcome, Publication, UnknownReason,
};
use amqp_tests::proxy::Link;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::broker::Broker;
use crate::recording::{self, Rule, Said};
use crate::support::{
    channel, confirm_channel_with, connect_through, declare, declare_full, drain, name, raw, tally,
    until,
};

on_each_broker!(outcomes_match_the_wire);

const THREADS: u64 = 8;
/// How many publishes of a thread may wait for their outcomes. By default a channel has room for twice as many of all
/// threads.
const WINDOW: usize = 60;
/// The confirm timeout. Even on a busy machine it passes only when the test moves the clock.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn outcomes_match_the_wire(broker: &'static Broker) {
    let messages = match std::env::var("AMQP_LIVE_MESSAGES") {
        Ok(count) => count.parse().expect("AMQP_LIVE_MESSAGES is a number"),
        Err(_) => 16_000_u64,
    };
    let vhost = broker.vhost("truth").await;
    let (_proxy, link, connection) = connect_through(broker, &vhost, |options| options).await;
    link.to_server().keep(1 << 30);
    link.to_client().keep(1 << 30);
    // Calls and waits for room outlast the jump of the clock.
    let patient = ConnectOptions::try_from(vhost.uri.as_str()).unwrap();
    let other = Connection::open(patient.rpc_deadline(2 * TIMEOUT));
    let other = other.await.unwrap();
    let options = ConfirmOptions::default().timeout(TIMEOUT).wait(2 * TIMEOUT);
    let binding = tokio::spawn(come_and_go(declare_routes(&other).await));

    let channel = confirm_channel_with(&connection, options).await;
    // The broker accepts requests only on channels that consume the replies.
    let _replies = channel.consume(Consume::direct_reply_to()).await.unwrap();
    let (holds, held) = oneshot::channel();
    let (mut holds, repeated) = (Some(holds), Arc::new(AtomicU64::new(0)));
    let threads: Vec<_> = (0..THREADS)
        .map(|seed| {
            let publisher = Publisher {
                channel: channel.clone(),
                link: link.clone(),
                holds: holds.take(),
                repeated: repeated.clone(),
                settled: Vec::new(),
            };
            // Only a runtime with one thread can move its clock.
            let run = publisher.run(seed, messages / THREADS);
            tokio::task::spawn_blocking(|| Handle::current().block_on(run))
        })
        .collect();

    // A publish that passes the proxy during the hold gets no answer.
    link.to_server().wait_for(held.await.unwrap() + 1).await;
    let at_the_jump = channel.status();
    tokio::time::pause();
    tokio::time::advance(TIMEOUT).await;
    tokio::time::resume();
    until("all that timed out are published again", async || {
        let repeated = repeated.load(Ordering::Relaxed);
        repeated > 0 && repeated == channel.status().counts.unknown
    })
    .await;
    link.to_client().release();

    let mut settled = Vec::new();
    for thread in threads {
        settled.extend(thread.await.unwrap());
    }
    binding.abort();
    until("the late confirms", async || {
        channel.status().in_flight == 0
    })
    .await;
    let words = tally(settled.iter().map(|(_, _, said)| said.word()));
    println!("{words:?}");
    let counts = channel.status().counts;
    let counted = [counts.acked, counts.nacked, counts.returned, counts.unknown];
    // Each of the four must have occurred.
    let expected = ["acked", "nacked", "returned", "timed out"].map(|word| words[word] as u64);
    assert_eq!(counted, expected);

    // Only what was in flight at the jump of the clock may be unknown: at most one window for each thread.
    let unknown = settled.iter().filter(|(.., said)| *said == Said::TimedOut);
    let last_unknown = unknown.map(|(sequence, ..)| *sequence).max();
    assert!(
        counts.unknown <= at_the_jump.in_flight as u64 && last_unknown <= Some(at_the_jump.last),
        "{} are unknown, the last is {last_unknown:?}; {at_the_jump:?}",
        counts.unknown
    );

    let routed = compare_with_the_wire(&link, channel.id().number, &settled);
    let mut raw = raw(broker.address(), &vhost).await;
    let queued = drain(&mut raw, "kept").await;
    assert_eq!(tally(queued.iter().map(|body| text(body))), tally(routed));
    assert_eq!(drain(&mut raw, "full").await, ["filler"]);
    connection.close().await.unwrap();
    other.close().await.unwrap();
}

fn text(body: &[u8]) -> &str {
    std::str::from_utf8(body).unwrap()
}

/// Checks each outcome, and returns the bodies that the queue `kept` must have.
fn compare_with_the_wire<'a>(link: &Link, on: u16, settled: &'a [Settled]) -> Vec<&'a str> {
    let (to_server, to_client) = (link.to_server().bytes(), link.to_client().bytes());
    let published = recording::publishes(&to_server, on);
    let answers = recording::confirms(&to_server, &to_client, on);
    let truth = answers.attribute(Rule::Number);
    // The common rule "a return belongs to the next ack" would fail this test.
    assert!(answers.attribute(Rule::NextAck) != truth, "too easy");
    assert_eq!(published.len(), settled.len());
    let mut routed = Vec::new();
    for (sequence, sent, said) in settled {
        let (publication, truth) = (&sent.publication, &truth[sequence]);
        let is_mandatory = publication.message.is_mandatory();
        let on_the_wire = &published[*sequence as usize - 1];
        assert_eq!(on_the_wire.routing_key, publication.routing_key);
        assert_eq!(on_the_wire.number, is_mandatory.then_some(*sequence));
        // The late confirm of a publish that timed out belongs to nobody.
        if *said != Said::TimedOut {
            assert_eq!(said, truth, "{sequence}: {sent:?}");
        }

        let key = text(publication.routing_key.as_bytes());
        let is_bound = key == "kept" || (key == "sometimes" && *truth == Said::Acked);
        let is_routed = is_bound || sent.has_copy;
        let expected = match key {
            "full" => Said::Nacked,
            _ if is_routed || !is_mandatory => Said::Acked,
            _ => Said::Returned(publication.message.body().clone()),
        };
        assert_eq!(*truth, expected, "{sequence}: {sent:?}");
        if is_routed {
            routed.push(text(publication.message.body()));
        }
    }
    routed
}

async fn declare_routes(connection: &Connection) -> Channel {
    let channel = channel(connection).await;
    let exchange = ExchangeDeclare::new(name("truth"), name("direct"));
    channel.exchange_declare(exchange).await.unwrap();
    declare(connection, "kept").await;
    declare_full(connection, "full").await;
    for queue in ["kept", "full"] {
        let bind = channel.bind(Binding::queue(queue).to("truth").key(queue));
        bind.await.unwrap();
    }
    channel
}

/// Makes the broker route and return messages with the key `sometimes` in turn.
async fn come_and_go(channel: Channel) {
    loop {
        let bind = channel.bind(Binding::queue("kept").to("truth").key("sometimes"));
        bind.await.unwrap();
        let unbind = channel.unbind(Binding::queue("kept").to("truth").key("sometimes"));
        unbind.await.unwrap();
    }
}

#[derive(Debug, Clone)]
struct Sent {
    publication: Publication,
    /// Whether its BCC leads to the queue `kept`.
    has_copy: bool,
}

/// A publish by its number, with its outcome.
type Settled = (u64, Sent, Said);

/// One of the threads.
struct Publisher {
    channel: ConfirmChannel,
    link: Link,
    /// One thread holds the broker's answers in the middle of its work, and tells how many bytes the broker has by then.
    holds: Option<oneshot::Sender<u64>>,
    /// How many messages all threads have published again.
    repeated: Arc<AtomicU64>,
    settled: Vec<Settled>,
}

impl Publisher {
    async fn run(mut self, seed: u64, messages: u64) -> Vec<Settled> {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut open = VecDeque::new();
        for number in 0..messages {
            if let Some(holds) = self.holds.take_if(|_| number == messages / 2) {
                self.link.to_client().hold();
                holds.send(self.link.to_server().count()).unwrap();
            }
            let sent = random(&mut rng);
            let confirm = self.channel.publish_again(sent.publication.clone()).await;
            open.push_back((sent, confirm.unwrap()));
            while open.len() >= WINDOW {
                self.settle(&mut open).await;
            }
        }
        while !open.is_empty() {
            self.settle(&mut open).await;
        }
        self.settled
    }

    /// Awaits the outcome of the oldest publish. If it timed out, publishes the message again.
    async fn settle(&mut self, open: &mut VecDeque<(Sent, Confirm)>) {
        let (sent, confirm) = open.pop_front().expect("a publish is open");
        let sequence = confirm.sequence_number();
        let outcome = confirm.await;
        let said = match &outcome {
            Outcome::Acked => Said::Acked,
            Outcome::Nacked(_) => Said::Nacked,
            Outcome::Returned(returned) => {
                assert_eq!(returned.code, ReplyCode::NO_ROUTE);
                assert_eq!(returned.text, "NO_ROUTE");
                Said::Returned(returned.publication.message.body().clone())
            }
            Outcome::Unknown { reason, .. } => {
                assert_eq!(*reason, UnknownReason::TimedOut);
                Said::TimedOut
            }
        };
        if let Some(given_back) = outcome.into_publication() {
            assert_eq!(given_back, sent.publication);
            if said == Said::TimedOut {
                let again = self.channel.publish_again(given_back).await.unwrap();
                open.push_back((sent.clone(), again));
                self.repeated.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.settled.push((sequence, sent, said));
    }
}

fn random(rng: &mut StdRng) -> Sent {
    let routing_key = match rng.random_range(0..8) {
        0 | 1 => "kept",
        2..=4 => "sometimes",
        5 | 6 => "nowhere",
        _ => "full",
    };
    let message = Message::new(format!("body {}", rng.random_range(0..10)));
    let (mut message, has_copy) = match rng.random_range(0..4) {
        0 => (message.reply_to(DIRECT_REPLY_TO), false),
        1 => (message.bcc(["kept"]), true),
        2 => (message.bcc(["nowhere"]), false),
        _ => (message, false),
    };
    // Only a return tells whether the binding was missing.
    if routing_key == "sometimes" || rng.random_range(0..8) > 0 {
        message = message.mandatory();
    }
    let publication = Publication {
        exchange: name("truth"),
        routing_key: name(routing_key),
        message,
    };
    Sent {
        publication,
        has_copy,
    }
}
