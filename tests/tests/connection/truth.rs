//! Every outcome is what the broker said on the wire. Eight tasks share one confirm channel and ten bodies, so that neither
//! order nor content tells a publish from another. Among the messages are requests with direct reply-to, whose address the
//! broker changes, and some that differ only in BCC. A binding comes and goes, a full queue rejects, and once the broker's
//! answers are held until publishes have timed out and were published again.
//!
//! `AMQP_LIVE_MESSAGES=200000` asks for more messages, with the default confirm timeout.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::{
    Binding, Channel, ConfirmChannel, ConfirmOptions, Consume, DIRECT_REPLY_TO, ExchangeDeclare,
    Message, Outcome, Publication, UnknownReason,
};

use amqp_tests::proxy::Link;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::broker::Broker;
use crate::recording::{self, Rule, Said};
use crate::support::{
    channel, confirm_channel_with, connect, connect_through, declare, declare_full, name, tally,
    word,
};

on_each_broker!(in two threads: what_the_wire_says);

const TASKS: u64 = 8;
/// How many publishes of a task may wait for their outcomes. By default a channel has room for twice as many of all
/// tasks.
const WINDOW: usize = 60;

/// The number of messages, and the options of the channel.
fn load() -> (u64, ConfirmOptions) {
    let options = ConfirmOptions::default();
    match std::env::var("AMQP_LIVE_MESSAGES") {
        Ok(count) => (
            count.parse().expect("AMQP_LIVE_MESSAGES is a number"),
            options,
        ),
        Err(_) => (16_000, options.timeout(Duration::from_secs(3))),
    }
}

async fn what_the_wire_says(broker: &'static Broker) {
    let (messages, options) = load();
    let vhost = broker.vhost("truth").await;
    let (_proxy, link, connection) = connect_through(broker, &vhost, |options| options).await;
    link.to_server().keep(1 << 30);
    link.to_client().keep(1 << 30);
    let other = connect(&vhost.uri).await;
    let topology = channel(&other).await;
    let exchange = ExchangeDeclare::new(name("truth"), name("direct"));
    topology.exchange_declare(exchange).await.unwrap();
    declare(&other, "kept").await;
    declare_full(&other, "full").await;
    for queue in ["kept", "full"] {
        let bind = topology
            .bind(Binding::queue(queue).to("truth").key(queue))
            .await;
        bind.unwrap();
    }
    let binding = tokio::spawn(come_and_go(topology));

    let channel = confirm_channel_with(&connection, options).await;
    let on = channel.id().number;
    // The broker accepts requests only on channels that consume the replies.
    let _replies = channel.consume(Consume::direct_reply_to()).await.unwrap();
    let tasks: Vec<_> = (0..TASKS)
        .map(|task| {
            let publisher = Publisher {
                channel: channel.clone(),
                link: link.clone(),
                holds: task == 0,
                settled: Vec::new(),
            };
            tokio::spawn(publisher.run(task, messages / TASKS))
        })
        .collect();
    let mut settled = Vec::new();
    for task in tasks {
        settled.extend(task.await.unwrap());
    }
    binding.abort();
    // The answer to this call comes after all confirms.
    channel.close().await.unwrap();

    let published = recording::publishes(&link.to_server().bytes(), on);
    let truth = recording::confirms(&link.to_server().bytes(), &link.to_client().bytes(), on)
        .attribute(Rule::Number);
    let words = tally(settled.iter().map(|(_, _, said)| said.word()));
    println!("{words:?}");
    assert_eq!(published.len(), settled.len());
    let mut wrong = Vec::new();
    for (sequence, publication, said) in &settled {
        let on_the_wire = &published[*sequence as usize - 1];
        assert_eq!(on_the_wire.routing_key, publication.routing_key);
        let number = publication.message.is_mandatory().then_some(*sequence);
        assert_eq!(on_the_wire.number, number);
        // Publishes that timed out. Their late confirms belong to nobody.
        let is_right = match said {
            Said::Nothing(_) => true,
            said => truth.get(sequence) == Some(said),
        };
        if !is_right {
            let truth = truth.get(sequence).map(Said::word);
            wrong.push(format!(
                "{sequence} to {}: {said}, in truth {truth:?}",
                publication.routing_key
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {} outcomes are wrong: {:#?}",
        wrong.len(),
        settled.len(),
        &wrong[..wrong.len().min(10)]
    );
    let all: Vec<_> = words.into_keys().collect();
    assert_eq!(all, ["acked", "nacked", "returned", "timed out"]);
    connection.close().await.unwrap();
    other.close().await.unwrap();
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

/// One of the tasks.
struct Publisher {
    channel: ConfirmChannel,
    link: Link,
    /// Whether this task holds the broker's answers in the middle of its work.
    holds: bool,
    /// Each publish by its number, with its outcome.
    settled: Vec<(u64, Publication, Said)>,
}

impl Publisher {
    async fn run(mut self, seed: u64, messages: u64) -> Vec<(u64, Publication, Said)> {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut open = VecDeque::new();
        for number in 0..messages {
            if self.holds && number == messages / 2 {
                self.link.to_client().hold();
            }
            let publication = random(&mut rng);
            let publish = self.channel.publish_again(publication.clone());
            open.push_back((publication, publish.await.unwrap(), false));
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
    async fn settle(&mut self, open: &mut VecDeque<(Publication, amqp_client::Confirm, bool)>) {
        let (publication, confirm, is_again) = open.pop_front().expect("a publish is open");
        if is_again {
            // All open publishes were repeated. Now the answers to the first attempts may arrive.
            self.link.to_client().release();
        }
        let sequence = confirm.sequence_number();
        let outcome = confirm.await;
        let said = match &outcome {
            Outcome::Acked => Said::Acked,
            Outcome::Nacked(_) => Said::Nacked,
            Outcome::Returned(returned) => {
                Said::Returned(returned.publication.message.body().clone())
            }
            Outcome::Unknown { .. } => Said::Nothing(Arc::from(word(&outcome))),
        };
        let timed_out = matches!(
            outcome,
            Outcome::Unknown {
                reason: UnknownReason::TimedOut,
                ..
            }
        );
        if let Some(given_back) = outcome.into_publication() {
            assert_eq!(given_back, publication);
            if timed_out {
                let again = self.channel.publish_again(given_back).await.unwrap();
                open.push_back((publication.clone(), again, true));
            }
        }
        self.settled.push((sequence, publication, said));
    }
}

fn random(rng: &mut StdRng) -> Publication {
    let routing_key = match rng.random_range(0..8) {
        0 | 1 => "kept",
        2..=4 => "sometimes",
        5 | 6 => "nowhere",
        _ => "full",
    };
    let mut message = Message::new(format!("body {}", rng.random_range(0..10)));
    message = match rng.random_range(0..4) {
        0 => message.reply_to(DIRECT_REPLY_TO),
        1 => message.bcc(["kept"]),
        2 => message.bcc(["nowhere"]),
        _ => message,
    };
    if rng.random_range(0..8) > 0 {
        message = message.mandatory();
    }
    Publication {
        exchange: name("truth"),
        routing_key: name(routing_key),
        message,
    }
}
