//! Runs a [`Server`] in a task of its own, by a few rules, and keeps a record.

use std::time::Duration;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{Method, MethodId, basic};
use amqp_tests::peer::{Publish, number_in};
use amqp_tests::server::{FOREVER, Received, Server};
use tokio::task::JoinHandle;

use super::support::MemoryPeer;

/// A broker in its own task, until its connection ends.
pub(crate) struct AutoBroker {
    task: JoinHandle<(Record, Server)>,
}

/// What a broker has received.
#[derive(Debug, Default, Clone)]
pub(crate) struct Record {
    /// Methods with their channels, in their order. Publishes are in `publishes` too.
    pub(crate) methods: Vec<(u16, Method<'static>)>,
    /// Publishes whose content is complete.
    pub(crate) publishes: Vec<Publish>,
}

impl Record {
    /// How often this method was received.
    pub(crate) fn count(&self, id: MethodId) -> usize {
        self.methods
            .iter()
            .filter(|(_, method)| method.id() == id)
            .count()
    }
}

/// How a broker behaves.
pub(crate) struct Rules {
    /// Methods that get no answer.
    pub(crate) mute: Vec<MethodId>,
    /// The delay of each answer.
    pub(crate) delay: Duration,
    /// How many messages follow each consume-ok at once.
    pub(crate) deliver: u64,
    /// If set, a heartbeat follows each method, and each silence of this length.
    pub(crate) heartbeat: Option<Duration>,
    /// The answer to each publish on a channel in confirm mode.
    pub(crate) verdict: fn(u64) -> Verdict,
}

/// The answers to a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No answer.
    Silent,
    Ack,
    Nack,
    /// A return, then an ack.
    Return,
}

impl Default for Rules {
    fn default() -> Self {
        Rules {
            mute: Vec::new(),
            delay: Duration::ZERO,
            deliver: 0,
            heartbeat: None,
            verdict: |_| Verdict::Ack,
        }
    }
}

impl AutoBroker {
    /// Starts after the handshake of the connection.
    pub(crate) fn start(peer: MemoryPeer, rules: Rules) -> Self {
        AutoBroker {
            task: tokio::spawn(serve(Server::new(peer), rules)),
        }
    }

    /// Waits for the end of the connection. Returns everything that was received.
    pub(crate) async fn ended(self) -> Record {
        self.task.await.unwrap().0
    }
}

/// Also returns the server, so that the stream stays open until the test asks for the record.
async fn serve(mut server: Server, rules: Rules) -> (Record, Server) {
    let mut record = Record::default();
    loop {
        if rules.heartbeat.is_some() {
            server.peer().send_heartbeat().await;
        }
        let (on, method) = match server.receive(rules.heartbeat.unwrap_or(FOREVER)).await {
            Received::Silence if rules.heartbeat.is_some() => continue,
            Received::Method(on, method) => (on, method),
            Received::End => return (record, server),
            other => panic!("{other:?}\n{}", server.peer().transcript()),
        };
        record.methods.push((on, method.clone()));
        if method.id() == MethodId::BASIC_PUBLISH {
            record.publishes.extend(server.channel(on).publish.clone());
        }
        if rules.mute.contains(&method.id()) {
            continue;
        }
        if !rules.delay.is_zero() {
            tokio::time::sleep(rules.delay).await;
        }
        answer(&mut server, &rules, on, method).await;
    }
}

async fn answer(server: &mut Server, rules: &Rules, on: u16, method: Method<'static>) {
    let (id, channel) = (method.id(), server.channel(on));
    match &method {
        Method::BasicPublish(_) => match channel.published.map(rules.verdict) {
            None | Some(Verdict::Silent) => return,
            Some(Verdict::Nack) => return server.nack(on).await,
            Some(Verdict::Return) => server.send_return(on, "NO_ROUTE").await,
            Some(Verdict::Ack) => {}
        },
        Method::BasicGet(get) if !get.queue.as_bytes().starts_with(b"empty") => {
            channel.delivered += 1;
            let ok = basic::GetOk {
                delivery_tag: channel.delivered,
                message_count: number_in(&get.queue),
                ..Default::default()
            };
            let (peer, body) = (server.peer(), get.queue.as_bytes());
            return peer.send_content(on, ok, &Properties::EMPTY, body).await;
        }
        _ => {}
    }
    assert!(server.answer(on, method).await, "no reply to {id}");
    if id == MethodId::BASIC_CONSUME {
        let tag = server.channel(on).consumer.clone().unwrap();
        for _ in 0..rules.deliver {
            server.deliver(on, Properties::EMPTY, tag.as_bytes()).await;
        }
    }
}
