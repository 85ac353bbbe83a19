//! A peer that [answers](amqp_tests::Peer::answer) every method in a task of its own, confirms and delivers messages, and
//! keeps a record.

use std::collections::HashMap;
use std::time::Duration;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{Method, MethodId, ReplyCode, basic, frame};
use amqp_tests::peer::{Publish, number_in};
use amqp_tests::wire::Event;
use tokio::task::JoinHandle;

use super::support::MemoryPeer;

/// A broker in its own task, until its connection ends.
pub(crate) struct AutoBroker {
    task: JoinHandle<(Record, MemoryPeer)>,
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
            verdict: |_| Verdict::Ack,
        }
    }
}

impl AutoBroker {
    /// Starts after the handshake of the connection.
    pub(crate) fn start(peer: MemoryPeer, rules: Rules) -> Self {
        let serving = Serving {
            peer,
            rules,
            record: Record::default(),
            confirms: HashMap::new(),
            deliveries: HashMap::new(),
        };
        AutoBroker {
            task: tokio::spawn(serving.run()),
        }
    }

    /// Waits for the end of the connection. Returns everything that was received.
    pub(crate) async fn ended(self) -> Record {
        self.task.await.unwrap().0
    }
}

struct Serving {
    peer: MemoryPeer,
    rules: Rules,
    record: Record,
    /// The number of the last publish on each channel in confirm mode.
    confirms: HashMap<u16, u64>,
    /// The last delivery tag of each channel.
    deliveries: HashMap<u16, u64>,
}

impl Serving {
    /// Also returns the peer, so that the stream stays open until the test asks for the record.
    async fn run(mut self) -> (Record, MemoryPeer) {
        self.peer.set_deadline(Duration::from_secs(1_000_000));
        loop {
            let (channel, method) = match self.peer.next().await {
                Event::Eof | Event::Reset(_) => return (self.record, self.peer),
                Event::Frame(frame) if frame.kind == frame::HEARTBEAT => continue,
                Event::Frame(frame) => match frame.method() {
                    Some(method) => (frame.channel, method),
                    None => panic!("half a frame: {frame:?}\n{}", self.peer.transcript()),
                },
                event => panic!("half a frame: {event}\n{}", self.peer.transcript()),
            };
            let content = match &method {
                Method::BasicPublish(publish) => {
                    Some(self.peer.content_of(channel, publish.clone()).await)
                }
                _ => None,
            };
            self.record.methods.push((channel, method.clone()));
            self.record.publishes.extend(content.clone());
            if self.rules.mute.contains(&method.id()) {
                continue;
            }
            if !self.rules.delay.is_zero() {
                tokio::time::sleep(self.rules.delay).await;
            }
            match content {
                Some(publish) => self.confirm(&publish).await,
                None => self.answer(channel, method).await,
            }
        }
    }

    async fn answer(&mut self, on: u16, method: Method<'static>) {
        match method {
            Method::BasicConsume(consume) => return self.consume(on, consume).await,
            Method::BasicGet(get) if !get.queue.as_bytes().starts_with(b"empty") => {
                return self.get(on, get).await;
            }
            Method::ChannelCloseOk(_)
            | Method::ConnectionCloseOk(_)
            | Method::BasicAck(_)
            | Method::BasicNack(_)
            | Method::BasicReject(_) => return,
            Method::ChannelClose(_) => {
                self.confirms.remove(&on);
                self.deliveries.remove(&on);
            }
            Method::ConfirmSelect(_) => {
                self.confirms.insert(on, 0);
            }
            _ => {}
        }
        let has_reply = self.peer.answer(on, &method).await;
        assert!(has_reply, "no reply to {method:?}");
    }

    async fn confirm(&mut self, publish: &Publish) {
        let (peer, on) = (&mut self.peer, publish.channel);
        let Some(tag) = self.confirms.get_mut(&on) else {
            return;
        };
        *tag += 1;
        match (self.rules.verdict)(*tag) {
            Verdict::Silent => {}
            Verdict::Ack => peer.send_ack(on, *tag, false).await,
            Verdict::Nack => peer.send_nack(on, *tag, false).await,
            Verdict::Return => {
                peer.send_return(publish, ReplyCode::NO_ROUTE, "NO_ROUTE")
                    .await;
                peer.send_ack(on, *tag, false).await;
            }
        }
    }

    fn next_delivery(&mut self, on: u16) -> u64 {
        let tag = self.deliveries.entry(on).or_default();
        *tag += 1;
        *tag
    }

    async fn consume(&mut self, on: u16, consume: basic::Consume<'static>) {
        let consumer_tag = match consume.consumer_tag.is_empty() {
            true => consume.queue,
            false => consume.consumer_tag,
        };
        let ok = basic::ConsumeOk {
            consumer_tag: consumer_tag.clone(),
        };
        self.peer.send(on, ok).await;
        for _ in 0..self.rules.deliver {
            let tag = self.next_delivery(on);
            let consumer = consumer_tag.to_string_lossy();
            let peer = &mut self.peer;
            peer.send_deliver(on, &consumer, tag, &Properties::EMPTY, consumer.as_bytes())
                .await;
        }
    }

    async fn get(&mut self, on: u16, get: basic::Get<'static>) {
        let ok = basic::GetOk {
            delivery_tag: self.next_delivery(on),
            message_count: number_in(&get.queue),
            ..Default::default()
        };
        let body = get.queue.as_bytes();
        self.peer
            .send_content(on, ok, &Properties::EMPTY, body)
            .await;
    }
}
