//! Follows the publishes and deliveries of one channel at the broker, each until its answer.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::sync::Arc;

use amqp_client::codec::{Method, ShortStr};

use super::incident::{Cause, OPEN, Target};
use super::ledger::{Answer, Channel, Transfer};
use super::plan::Kind;
use super::stage::{Body, Stage};

/// The number of a message, and a place among its publishes or deliveries.
type Key = (usize, usize);

pub(super) struct Transfers {
    stage: Arc<Stage>,
    /// Its place in the ledger.
    pub(super) channel: usize,
    consumers: BTreeMap<ShortStr<'static>, Taker>,
    getter: Taker,
    /// The delivery whose body comes next.
    next_delivery: Option<(u64, Taker)>,
    unsettled: BTreeMap<u64, Key>,
    last_publish: u64,
    unconfirmed: BTreeMap<u64, Key>,
    /// `None` outside transaction mode.
    transaction: Option<Transaction>,
    committing: VecDeque<Transaction>,
}

/// A consumer or a basic.get.
#[derive(Default, Clone, Copy)]
struct Taker {
    queue: Option<usize>,
    reader: Option<u64>,
    no_ack: bool,
}

#[derive(Default)]
struct Transaction {
    settlements: Vec<(u64, bool, Answer)>,
    last_publish: u64,
    /// The commit of a relay whose results it has.
    commit: Option<usize>,
}

impl Transfers {
    pub(super) fn new(stage: Arc<Stage>, connection: usize) -> Self {
        let channel: usize = stage.ledger().channels.len();
        stage.ledger().channels.push(Channel {
            connection,
            reads: Default::default(),
            no_ack: false,
            asked_at: stage.now(),
            cancelled_at: None,
            ended_at: OPEN,
            ends_with_connection: false,
        });
        Transfers {
            stage,
            channel,
            consumers: BTreeMap::new(),
            getter: Taker::default(),
            next_delivery: None,
            unsettled: BTreeMap::new(),
            last_publish: 0,
            unconfirmed: BTreeMap::new(),
            transaction: None,
            committing: VecDeque::new(),
        }
    }

    pub(super) fn client_sends(&mut self, method: &Method<'static>) {
        let refusal = |requeue: bool, answer: Answer| if requeue { answer } else { Answer::Reject };
        match method {
            Method::BasicConsume(consume) => {
                // A successor on the same channel has a tag that the client has chosen.
                let earlier = self.consumers.values().find_map(|taker| taker.reader);
                let taker = Taker {
                    queue: self.reads(&consume.queue),
                    reader: consume.consumer_tag.to_string().parse().ok().or(earlier),
                    no_ack: consume.no_ack,
                };
                self.stage.ledger().channels[self.channel].no_ack = consume.no_ack;
                self.consumers.insert(consume.consumer_tag.clone(), taker);
            }
            Method::BasicCancel(_) => {
                self.stage.ledger().channels[self.channel].cancelled_at = Some(self.stage.now());
            }
            Method::BasicGet(get) => self.gets(&get.queue),
            Method::BasicPublish(_) => self.last_publish += 1,
            Method::BasicAck(ack) => self.settles(ack.delivery_tag, ack.multiple, Answer::Ack),
            Method::BasicNack(nack) => {
                let answer: Answer = refusal(nack.requeue, Answer::Requeue);
                self.settles(nack.delivery_tag, nack.multiple, answer);
            }
            Method::BasicReject(reject) => {
                let answer: Answer = refusal(reject.requeue, Answer::RequeueAsFailed);
                self.settles(reject.delivery_tag, false, answer);
            }
            Method::TxSelect(_) | Method::TxRollback(_) => {
                self.transaction = Some(Transaction::default());
            }
            Method::TxCommit(_) => {
                let mut transaction: Transaction = take(self.transaction.as_mut().unwrap());
                transaction.last_publish = self.last_publish;
                self.committing.push_back(transaction);
                self.look_for_full_queue();
            }
            _ => {}
        }
    }

    pub(super) fn broker_sends(&mut self, method: &Method<'static>) {
        match method {
            Method::BasicDeliver(deliver) => {
                let taker = self.consumers.get(&deliver.consumer_tag);
                self.next_delivery = taker.map(|taker| (deliver.delivery_tag, *taker));
            }
            Method::BasicGetOk(ok) => self.next_delivery = Some((ok.delivery_tag, self.getter)),
            Method::BasicAck(ack) => self.confirm(ack.delivery_tag, ack.multiple, Answer::Ack),
            Method::BasicNack(nack) => {
                self.confirm(nack.delivery_tag, nack.multiple, Answer::Reject);
            }
            Method::TxCommitOk(_) => self.committed(),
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

    pub(super) fn published(&mut self, body: &[u8]) {
        let connection: usize = self.stage.ledger().channels[self.channel].connection;
        let is_abandoned: bool = !self.stage.wires().all[connection].is_open;
        let (now, mut ledger) = (self.stage.now(), self.stage.ledger());
        match (Body::of(body), &mut self.transaction) {
            (Body::Message(id), _) => {
                ledger.messages[id].has_arrived_late |= is_abandoned;
                let publishes = &mut ledger.messages[id].publishes;
                let key: Key = (id, publishes.len());
                publishes.push(Transfer::new(self.channel, None, now));
                self.unconfirmed.insert(self.last_publish, key);
            }
            (Body::Result { commit }, Some(transaction)) => {
                transaction.commit = Some(commit);
                ledger.commits[commit].at_broker = Some(now..=now);
            }
            (Body::Result { .. } | Body::Other, _) => {}
        }
    }

    pub(super) fn delivered(&mut self, body: &[u8]) {
        let (Some((tag, taker)), Body::Message(id)) = (self.next_delivery.take(), Body::of(body))
        else {
            return;
        };
        let made_at: u64 = self.stage.ledger().made_at(self.channel, self.stage.now());
        let deliveries = &mut self.stage.ledger().messages[id].deliveries;
        let mut delivery = Transfer::new(self.channel, taker.reader, made_at);
        delivery.tag = tag;
        if taker.no_ack {
            delivery.end(Some(Answer::NotNeeded), self.stage.now());
        } else {
            self.unsettled.insert(tag, (id, deliveries.len()));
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

    fn settles(&mut self, tag: u64, multiple: bool, answer: Answer) {
        match &mut self.transaction {
            Some(transaction) => transaction.settlements.push((tag, multiple, answer)),
            None => self.settle(tag, multiple, answer),
        }
    }

    fn settle(&mut self, tag: u64, multiple: bool, answer: Answer) {
        for (id, place) in remove(&mut self.unsettled, tag, multiple) {
            self.stage.ledger().messages[id].deliveries[place].end(Some(answer), self.stage.now());
        }
    }

    fn confirm(&mut self, tag: u64, multiple: bool, answer: Answer) {
        let stage = &self.stage;
        for (id, place) in remove(&mut self.unconfirmed, tag, multiple) {
            stage.ledger().messages[id].publishes[place].end(Some(answer), stage.now());
            let queue: Option<usize> = stage.ledger().messages[id].queue;
            if let (Answer::Reject, Some(queue)) = (answer, queue)
                && stage.plan.queues[queue].max_length.is_some()
            {
                stage.strike(Cause::FullQueue, Target::Queue(queue));
            }
        }
    }

    fn committed(&mut self) {
        self.look_for_full_queue();
        let transaction: Transaction = self.committing.pop_front().unwrap();
        self.end_commit(&transaction);
        self.confirm(transaction.last_publish, true, Answer::Ack);
        for (tag, multiple, answer) in transaction.settlements {
            self.settle(tag, multiple, answer);
        }
    }

    fn end_commit(&self, transaction: &Transaction) {
        if let Some(commit) = transaction.commit
            && let Some(span) = &mut self.stage.ledger().commits[commit].at_broker
        {
            *span = *span.start()..=self.stage.now();
        }
    }

    /// No frame tells that a queue has had no room for a commit.
    fn look_for_full_queue(&self) {
        let last = self.unconfirmed.values().next_back();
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

fn remove(waiting: &mut BTreeMap<u64, Key>, tag: u64, multiple: bool) -> Vec<Key> {
    if !multiple {
        return waiting.remove(&tag).into_iter().collect();
    }
    let later = waiting.split_off(&(tag + 1));
    std::mem::replace(waiting, later).into_values().collect()
}

impl Drop for Transfers {
    fn drop(&mut self) {
        for transaction in &self.committing {
            self.end_commit(transaction);
        }
        let (now, mut ledger) = (self.stage.now(), self.stage.ledger());
        ledger.channels[self.channel].ended_at = now;
        for &(id, place) in self.unsettled.values() {
            ledger.messages[id].deliveries[place].end(None, now);
        }
        for &(id, place) in self.unconfirmed.values() {
            ledger.messages[id].publishes[place].end(None, now);
        }
    }
}
