//! Writes the publishes and deliveries of one channel into the ledger, with the answers that the
//! codec's observer finds for them at the broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Version;
use amqp_codec::observer::{
    Delivery, DeliveryState, Event, Observer, Publish, PublishState, Rule, Side,
};
use amqp_codec::{Frame, Limits, Method, OwnedFrame, ShortStr};

use super::incident::{Cause, OPEN, Target};
use super::ledger::{Answer, Channel, Transfer};
use super::plan::Kind;
use super::stage::{Body, Stage};
use super::worker_results;

/// The number of a message, and a place among its publishes or deliveries.
type Key = (usize, usize);

pub(super) struct Transfers {
    stage: Arc<Stage>,
    /// Its place in the ledger.
    pub(super) channel: usize,
    consumers: BTreeMap<ShortStr<'static>, Taker>,
    getter: Taker,
    /// The delivery whose body comes next.
    next_delivery: Option<Delivery>,
    observer: Observer,
    /// How many frames the observer has got. It names a message by the number of its first frame.
    frames: u64,
    last_publish: u64,
    publishes: BTreeMap<u64, Key>,
    deliveries: BTreeMap<u64, Key>,
    /// The results of relays, each with its commit.
    results: BTreeMap<u64, usize>,
    /// The tags of basic.reject, which RabbitMQ 4.3 tells from basic.nack.
    rejected: BTreeSet<u64>,
    is_transactional: bool,
    has_uncommitted_settlement: bool,
    /// The broker's last method, other than a return, was basic.ack.
    has_just_acked: bool,
}

/// A consumer or a basic.get.
#[derive(Default, Clone, Copy)]
struct Taker {
    queue: Option<usize>,
    reader: Option<u64>,
}

impl Transfers {
    pub(super) fn new(stage: Arc<Stage>, connection: usize, number: u16) -> Self {
        let channel: usize = stage.ledger().channels.len();
        stage.ledger().channels.push(Channel {
            connection,
            number,
            reads: Default::default(),
            no_ack: false,
            messages: 0,
            asked_at: stage.now(),
            cancelled_at: None,
            has_rolled_back_settlement: false,
            ended_at: OPEN,
            ends_with_connection: false,
        });
        Transfers {
            stage,
            channel,
            consumers: BTreeMap::new(),
            getter: Taker::default(),
            next_delivery: None,
            observer: Observer::new(),
            frames: 0,
            last_publish: 0,
            publishes: BTreeMap::new(),
            deliveries: BTreeMap::new(),
            results: BTreeMap::new(),
            rejected: BTreeSet::new(),
            is_transactional: false,
            has_uncommitted_settlement: false,
            has_just_acked: false,
        }
    }

    pub(super) fn observe(&mut self, side: Side, frame: &OwnedFrame) {
        let frame: Frame<'_> = frame.decode(&Limits::UNLIMITED).unwrap();
        if let Frame::Method { method, .. } = &frame {
            self.follow_transaction(method);
        }
        match (side, &frame) {
            (Side::Client, Frame::Method { method, .. }) => self.client_sends(method),
            (Side::Server, Frame::Method { method, .. }) => self.broker_sends(method),
            (Side::Client, Frame::Body { payload, .. }) => self.published(payload),
            (Side::Server, Frame::Body { payload, .. }) => self.delivered(payload),
            (_, Frame::Header { .. }) => self.stage.ledger().channels[self.channel].messages += 1,
            (_, Frame::Heartbeat) => {}
        }
        for event in self.observer.observe(side, &frame, Duration::ZERO) {
            self.record(event);
        }
        self.frames += 1;
    }

    fn follow_transaction(&mut self, method: &Method<'_>) {
        let channel: &mut Channel = &mut self.stage.ledger().channels[self.channel];
        match method {
            Method::TxSelect(_) => self.is_transactional = true,
            Method::BasicAck(_) | Method::BasicNack(_) | Method::BasicReject(_) => {
                self.has_uncommitted_settlement = self.is_transactional;
            }
            Method::TxRollback(_) => {
                channel.has_rolled_back_settlement = self.has_uncommitted_settlement;
            }
            Method::TxCommitOk(_) => {
                self.has_uncommitted_settlement = false;
                channel.has_rolled_back_settlement = false;
            }
            _ => {}
        }
    }

    fn is_excused(&self, rule: &Rule) -> bool {
        let is_robustmq: bool = self.stage.plan.version == Version::RobustMq;
        match rule {
            // RobustMQ returns a message right after its ack.
            Rule::UnexpectedReturn if is_robustmq && self.has_just_acked => true,
            // The fault that returns messages also strikes replies and those of `FireAndForget`.
            Rule::UnexpectedReturn => self.stage.plan.is_strict && self.meets_bad_confirms(),
            // RobustMQ applies a settlement before its commit, so it delivers sooner than it may.
            Rule::PrefetchExceeded(_) => is_robustmq && self.has_uncommitted_settlement,
            _ => false,
        }
    }

    fn meets_bad_confirms(&self) -> bool {
        let (now, ledger) = (self.stage.now(), self.stage.ledger());
        ledger.had_bad_confirms(&(ledger.made_at(self.channel, now)..=now))
    }

    fn record(&mut self, event: Event) {
        match event {
            Event::PublishEnded(publish) => self.publish_ended(&publish),
            Event::Delivered(delivery) => self.next_delivery = Some(delivery),
            Event::DeliveryEnded(delivery) => self.delivery_ended(&delivery),
            Event::Broken(breach) if self.is_excused(&breach.rule) => {}
            Event::Broken(breach) => self.stage.fault(format_args!("{breach}")),
            _ => {}
        }
    }

    fn client_sends(&mut self, method: &Method<'_>) {
        match method {
            Method::BasicConsume(consume) => {
                // A successor on the same channel has a tag that the client has chosen.
                let earlier = self.consumers.values().find_map(|taker| taker.reader);
                let taker = Taker {
                    queue: self.reads(&consume.queue),
                    reader: consume.consumer_tag.to_string().parse().ok().or(earlier),
                };
                self.stage.ledger().channels[self.channel].no_ack = consume.no_ack;
                self.consumers
                    .insert(consume.consumer_tag.clone().into_owned(), taker);
            }
            Method::BasicCancel(_) => {
                self.stage.ledger().channels[self.channel].cancelled_at = Some(self.stage.now());
            }
            Method::BasicGet(get) => self.gets(&get.queue),
            Method::BasicPublish(_) => self.last_publish = self.frames,
            Method::BasicReject(reject) => _ = self.rejected.insert(reject.delivery_tag),
            Method::TxRollback(_) => self.rejected.clear(),
            Method::TxCommit(_) => {
                self.stage.ledger().channels[self.channel].asked_at = self.stage.now();
                self.look_for_full_queue();
            }
            _ => {}
        }
    }

    fn broker_sends(&mut self, method: &Method<'_>) {
        if !matches!(method, Method::BasicReturn(_)) {
            self.has_just_acked = matches!(method, Method::BasicAck(_));
        }
        match method {
            Method::TxCommitOk(_) => self.look_for_full_queue(),
            // RabbitMQ 4.3 ends a consumer that has timed out in this way.
            Method::BasicCancel(cancel) => {
                let taker = self.consumers.get(&cancel.consumer_tag);
                let queue: Option<usize> = taker.and_then(|taker| taker.queue);
                if queue.is_some_and(|queue| self.stage.plan.queues[queue].consumer_timeout) {
                    let target = Target::Channel(self.channel);
                    self.stage.strike(Cause::ConsumerTimeout, target);
                }
            }
            _ => {}
        }
    }

    fn published(&mut self, body: &[u8]) {
        let connection: usize = self.stage.ledger().channels[self.channel].connection;
        let is_abandoned: bool = !self.stage.wires().all[connection].is_open;
        let (now, mut ledger) = (self.stage.now(), self.stage.ledger());
        match Body::of(body) {
            Body::Message(id) => {
                ledger.messages[id].has_arrived_late |= is_abandoned;
                let publishes = &mut ledger.messages[id].publishes;
                let key: Key = (id, publishes.len());
                publishes.push(Transfer::new(self.channel, None, now));
                self.publishes.insert(self.last_publish, key);
            }
            Body::Result { commit } => {
                self.results.insert(self.last_publish, commit);
                let span = &mut ledger.commits[commit].at_broker;
                *span = Some(span.as_ref().map_or(now, |span| *span.start())..=now);
            }
            Body::WorkerResult(_) | Body::Other => {}
        }
    }

    fn delivered(&mut self, body: &[u8]) {
        let body = Body::of(body);
        if let Body::WorkerResult(result) = body {
            worker_results::is_returned(&self.stage, result);
        }
        let Some(seen) = self.next_delivery.take() else {
            return;
        };
        let Body::Message(id) = body else {
            return;
        };
        let taker: Option<&Taker> = match &seen.consumer {
            Some(tag) => self.consumers.get(tag),
            None => Some(&self.getter),
        };
        let Some(taker) = taker else {
            return;
        };
        let made_at: u64 = self.stage.ledger().made_at(self.channel, self.stage.now());
        let deliveries = &mut self.stage.ledger().messages[id].deliveries;
        let mut delivery = Transfer::new(self.channel, taker.reader, made_at);
        delivery.tag = seen.tag;
        if seen.state == DeliveryState::NoAck {
            delivery.end(Some(Answer::NotNeeded), self.stage.now());
        } else {
            self.deliveries
                .insert(seen.message.frame, (id, deliveries.len()));
        }
        deliveries.push(delivery);
    }

    fn reads(&self, name: &ShortStr<'_>) -> Option<usize> {
        let queue: Option<usize> = self.stage.queue_named(&name.to_string());
        let channel = &mut self.stage.ledger().channels[self.channel];
        channel.reads.extend(queue);
        channel.asked_at = self.stage.now();
        queue
    }

    fn gets(&mut self, name: &ShortStr<'_>) {
        self.getter.reader = self.reads(name).and_then(|queue| {
            let ledger = self.stage.ledger();
            let service: usize = ledger.service_of(self.channel);
            ledger.queues[queue].getters.get(&service).copied()
        });
    }

    fn delivery_ended(&mut self, delivery: &Delivery) {
        let is_rejected: bool = self.rejected.remove(&delivery.tag);
        let answer: Option<Answer> = match delivery.state {
            DeliveryState::Acked => Some(Answer::Ack),
            DeliveryState::Requeued if is_rejected => Some(Answer::RequeueAsFailed),
            DeliveryState::Requeued => Some(Answer::Requeue),
            DeliveryState::Discarded => Some(Answer::Reject),
            _ => None,
        };
        if let Some((id, place)) = self.deliveries.remove(&delivery.message.frame) {
            self.stage.ledger().messages[id].deliveries[place].end(answer, self.stage.now());
            if let Some(answer) = answer {
                worker_results::is_settled(&self.stage, id, place, answer);
            }
        }
    }

    fn publish_ended(&mut self, publish: &Publish) {
        let stage = &self.stage;
        if let Some(commit) = self.results.remove(&publish.message.frame)
            && matches!(
                publish.state,
                PublishState::Committed | PublishState::Acked | PublishState::Unknown
            )
            && let Some(span) = &mut stage.ledger().commits[commit].at_broker
        {
            *span = *span.start()..=stage.now();
        }
        let answer: Option<Answer> = match publish.state {
            PublishState::Acked | PublishState::Committed => Some(Answer::Ack),
            PublishState::Nacked => Some(Answer::Reject),
            PublishState::RolledBack => None,
            // Without an answer, it lasts as long as its channel.
            _ => return,
        };
        let Some((id, place)) = self.publishes.remove(&publish.message.frame) else {
            return;
        };
        stage.ledger().messages[id].publishes[place].end(answer, stage.now());
        let queue: Option<usize> = stage.ledger().messages[id].queue;
        if let (Some(Answer::Reject), Some(queue)) = (answer, queue)
            && stage.plan.queues[queue].max_length.is_some()
        {
            stage.strike(Cause::FullQueue, Target::Queue(queue));
        }
    }

    /// No frame tells that a queue has had no room for a commit.
    fn look_for_full_queue(&self) {
        let last = self.publishes.values().next_back();
        let Some(number) = last.and_then(|(id, _)| self.stage.ledger().messages[*id].queue) else {
            return;
        };
        let queue = &self.stage.plan.queues[number];
        let ready = self.stage.broker.queue(&queue.name).ready() as u64;
        let is_full = |limit: u64| match queue.kind {
            // Once it is full, it refuses messages until it is down to 80 %.
            Kind::Quorum => ready > limit * 8 / 10,
            _ => ready >= limit,
        };
        if queue.max_length.is_some_and(is_full) {
            self.stage.strike(Cause::FullQueue, Target::Queue(number));
        }
    }
}

impl Drop for Transfers {
    fn drop(&mut self) {
        for event in self.observer.end() {
            self.record(event);
        }
        let (now, mut ledger) = (self.stage.now(), self.stage.ledger());
        ledger.channels[self.channel].ended_at = now;
        for &(id, place) in self.publishes.values() {
            ledger.messages[id].publishes[place].end(None, now);
        }
    }
}
