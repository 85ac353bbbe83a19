//! The broker's state of a channel, and its operations.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{Method, ReplyCode, ShortStr, basic, exchange, queue, table, tx};
use amqp_client::{DIRECT_REPLY_TO, RETURN_NUMBER};
use amqp_codec::server::{
    ChannelId, ConsumerId, Delivered, Message, Outcome, Publish, PublishId, Redelivered,
};
use tokio::time::Instant;

use super::content::{body, finds_no_queue, number_of};
use super::wire::Wire;
use super::{Desk, Job};
use crate::plan::Lie;
use crate::races::Races;
use crate::truth::{ChannelTruth, DeliveryTruth, PublishTruth};

/// In a calm simulation, a client has given back unwanted messages within this time, and the broker, which may stop
/// reading for a second or two, has received them.
const ENOUGH: Duration = Duration::from_secs(4);

pub(super) struct Channel {
    id: ChannelId,
    /// The index of the channel in the truth.
    at: usize,
    /// Whether the broker has closed the channel.
    pub(super) is_closing: bool,
    has_committed: bool,
    flow: bool,
    last_tag: u64,
    /// Publishes that wait for their ack or nack.
    open: BTreeMap<u64, Open>,
    /// Messages that are returned after their acks.
    acked: VecDeque<(PublishId, Message)>,
    /// Publishes of the transaction.
    in_transaction: Vec<Publish>,
    consumers: BTreeMap<ConsumerId, Consumer>,
    /// When the client ended a consumer.
    ended: BTreeMap<ConsumerId, Instant>,
    /// Unsettled messages of basic.get by tag: the number in the queue's name, and whether another request has come
    /// since the caller gave up. The client sends the next request after this message has arrived, when it knows that
    /// nobody wants it.
    gets: BTreeMap<u64, (u32, bool)>,
}

/// A publish that waits for its confirm.
struct Open {
    id: PublishId,
    ack: bool,
    /// No confirm will come.
    forgotten: bool,
    len: usize,
    /// The broker returns the message first.
    returns: Option<Message>,
}

/// The broker's record of a delivery.
#[derive(Debug, Clone)]
pub(super) struct Kept {
    tag: u64,
    /// The consumer and its tag; `None` for basic.get.
    consumer: Option<(ConsumerId, String)>,
    letter: Letter,
}

/// A message for a consumer.
#[derive(Debug, Clone, Copy)]
struct Letter {
    id: u64,
    len: usize,
    redelivered: bool,
    is_from_stream: bool,
}

impl Letter {
    fn message(self) -> Message {
        let (exchange, key) = (ShortStr::from_static("e"), ShortStr::from_static("k"));
        let body = body(self.id, self.len).into();
        let offset = || table! { "x-stream-offset" => self.id as i64 }.into();
        let properties = Properties {
            headers: self.is_from_stream.then(offset),
            ..Properties::EMPTY
        };
        Message::new(&exchange, &key, &properties, body)
    }
}

struct Consumer {
    tag: String,
    queue: ShortStr<'static>,
    no_ack: bool,
    /// The number of messages that were not delivered before.
    left: u64,
    again: VecDeque<Letter>,
    /// True if a delivery is on the agenda, or the client has no room.
    busy: bool,
}

impl Channel {
    pub(super) fn new(id: ChannelId, desk: &Desk) -> Self {
        let mut truth = desk.world.truth();
        truth.channels.push(ChannelTruth {
            connection: desk.number,
            ..ChannelTruth::default()
        });
        Channel {
            id,
            at: truth.channels.len() - 1,
            is_closing: false,
            has_committed: false,
            flow: true,
            last_tag: 0,
            open: BTreeMap::new(),
            acked: VecDeque::new(),
            in_transaction: Vec::new(),
            consumers: BTreeMap::new(),
            ended: BTreeMap::new(),
            gets: BTreeMap::new(),
        }
    }

    fn with_truth<R>(&self, desk: &Desk, act: impl FnOnce(&mut ChannelTruth) -> R) -> R {
        act(&mut desk.world.truth().channels[self.at])
    }

    // ----- closing -----

    pub(super) fn close(&mut self, code: ReplyCode, desk: &mut Desk) {
        self.is_closing = true;
        self.with_truth(desk, |truth| truth.closed = Some(code.0));
        desk.world.saw("channel closed by the broker");
        let told = match desk.lies(Lie::Code) {
            true => ReplyCode::ACCESS_REFUSED,
            false => code,
        };
        desk.connection.fail(self.id, told, "simulated");
    }

    /// A close names the last method. With 406 it would say that a commit has failed after its
    /// commit-ok, but RabbitMQ's `complete_tx` sends only one of the two.
    pub(super) fn close_at_random(&mut self, desk: &mut Desk) {
        match self.has_committed {
            true => self.close(ReplyCode::RESOURCE_LOCKED, desk),
            false => self.close(ReplyCode::PRECONDITION_FAILED, desk),
        }
    }

    /// The consumer has ended, or the program has got the message, or the message was given back.
    pub(super) fn closed_by_client(&self, unsettled: &[Kept], desk: &Desk) {
        self.with_truth(desk, |truth| truth.close_came = true);
        let Some(token) = self.with_truth(desk, |truth| truth.token) else {
            return;
        };
        let log = desk.world.log();
        let kept = unsettled.iter().find(|kept| {
            let Some((id, consumer)) = &kept.consumer else {
                return false;
            };
            let ended = self.ended.get(id);
            let received = log.received.get(&(token, consumer.clone()));
            ended.is_some_and(|at| desk.now - *at > ENOUGH)
                && !received
                    .into_iter()
                    .flatten()
                    .any(|one| one.tag == kept.tag)
        });
        drop(log);
        if let (Some(kept), true) = (kept, desk.world.plan.calm) {
            desk.fault(format_args!(
                "channel {token}: neither handed out nor given back: {kept:?}"
            ));
        }
    }

    // ----- publishing -----

    pub(super) fn publish(&mut self, publish: Publish, desk: &mut Desk) {
        let (id, message) = (publish.id, &publish.message);
        let number = match message.body() {
            [] => None,
            body => number_of(body)
                .inspect_err(|error| desk.fault(format_args!("{error}")))
                .ok(),
        };
        if let Some(number) = number {
            let times = 1 + u64::from(desk.lies(Lie::Arrival));
            *desk.world.truth().arrived.entry(number).or_default() += times;
        }
        if message.exchange().as_bytes() == b"missing" {
            return self.close(ReplyCode::NOT_FOUND, desk);
        }
        let manners = desk.world.plan.broker;
        if self.flow && desk.random.chance(manners.flows) {
            self.set_flow(false, desk);
            let after = desk.random.millis(600);
            desk.later(after, Job::StartFlow(self.id));
        }
        if publish.in_transaction {
            return self.in_transaction.push(publish);
        }
        let returns = returns(&publish);
        let mut known = PublishTruth {
            id: number,
            ..PublishTruth::default()
        };
        if id.number() == 0 {
            known.returned = returns;
            self.with_truth(desk, |truth| truth.unconfirmed.push(known));
            if returns {
                send_return(id, message, desk);
            }
            return;
        }
        let open = Open {
            id,
            ack: !desk.random.chance(manners.nack),
            forgotten: desk.random.chance(manners.forget),
            len: message.body().len(),
            returns: returns.then(|| message.clone()),
        };
        self.open.insert(id.number(), open);
        self.with_truth(desk, |truth| truth.publishes.push(known));
        self.check_in_flight(desk);
        // Some messages are returned at once, others just before their confirm.
        if desk.random.chance(500) {
            self.return_through(id.number(), desk);
        }
        let after = desk.random.millis(manners.confirm);
        desk.later(after, Job::Confirm(self.id));
    }

    /// The client must keep to the limits of the channel. Publishes that timed out keep their places, and free their
    /// bytes.
    fn check_in_flight(&self, desk: &Desk) {
        let token = self.with_truth(desk, |truth| truth.token);
        let bounds = token.and_then(|token| desk.world.log().bounds.get(&token).copied());
        let Some((most, most_bytes)) = bounds else {
            return;
        };
        let lens = self.open.values().map(|open| open.len);
        let bytes: usize = lens.clone().sum();
        // A message above the limit may be sent if no other bytes are in flight.
        let together = lens.filter(|len| *len > 0).count() > 1;
        let count = self.open.len();
        if count > most || (desk.world.plan.calm && together && bytes > most_bytes) {
            desk.fault(format_args!(
                "channel {token:?}: {count} publishes of {bytes} bytes are not confirmed, where {most} of {most_bytes} may be"
            ));
        }
    }

    /// Sends the returns of all publishes up to this one, in publish order.
    fn return_through(&mut self, through: u64, desk: &mut Desk) {
        for open in self.open.range_mut(..=through).map(|(_, open)| open) {
            let Some(message) = open.returns.take() else {
                continue;
            };
            return_confirmed(self.at, open.id, &message, desk);
        }
    }

    /// Returns a message that was acked before.
    pub(super) fn return_acked(&mut self, desk: &mut Desk) {
        if let Some((id, message)) = self.acked.pop_front() {
            desk.world.saw("returned after its ack");
            return_confirmed(self.at, id, &message, desk);
        }
    }

    /// Confirms some of the waiting publishes: one, or all up to one.
    pub(super) fn confirm(&mut self, desk: &mut Desk) {
        let waiting = self.open.iter().filter(|(_, open)| !open.forgotten);
        let waiting: Vec<u64> = waiting.map(|(seq, _)| *seq).collect();
        let Some(first) = waiting.first() else {
            return;
        };
        // Publishes with the same result share one ack or nack.
        let acked = self.open[first].ack;
        let alike = self.open.iter();
        let alike = alike.take_while(|(_, open)| !open.forgotten && open.ack == acked);
        let alike: Vec<u64> = alike.map(|(seq, _)| *seq).collect();
        let settled = match alike.is_empty() || desk.random.chance(500) {
            true => vec![desk.random.pick(&waiting)],
            false => alike[..=desk.random.index(alike.len())].to_vec(),
        };
        let manners = desk.world.plan.broker;
        if !(manners.acks_first && self.open[&settled[0]].ack) {
            self.return_through(settled[settled.len() - 1], desk);
        }
        let verdict_lies = desk.lies(Lie::Verdict);
        let is_told = !desk.lies(Lie::Confirm);
        for seq in settled {
            let Some(open) = self.open.remove(&seq) else {
                continue;
            };
            let Open { id, ack, .. } = open;
            if let Some(message) = open.returns {
                self.acked.push_back((id, message));
                let after = desk.random.millis(manners.confirm);
                desk.later(after, Job::Return(self.id));
            }
            self.with_truth(desk, |truth| {
                truth.publishes[seq as usize - 1].acked = Some(ack);
            });
            match ack != verdict_lies {
                _ if !is_told => {}
                true => desk.connection.confirm(id),
                false => desk.connection.reject(id),
            }
        }
    }

    pub(super) fn set_flow(&mut self, active: bool, desk: &mut Desk) {
        desk.world.saw("channel.flow");
        self.flow = active;
        match active {
            true => desk.connection.resume_flow(self.id),
            false => desk.connection.stop_flow(self.id),
        }
    }

    // ----- requests -----

    pub(super) fn answer(&mut self, method: Method<'static>, desk: &mut Desk) {
        let id = self.id;
        match method {
            Method::ExchangeDeclare(_) => desk.connection.reply(id, exchange::DeclareOk {}),
            Method::ExchangeDelete(_) => desk.connection.reply(id, exchange::DeleteOk {}),
            Method::QueueDeclare(declare) => self.declare(declare, desk),
            Method::QueueBind(_) => desk.connection.reply(id, queue::BindOk {}),
            Method::QueueUnbind(_) => desk.connection.reply(id, queue::UnbindOk {}),
            Method::QueuePurge(purge) => {
                let message_count = digits(&purge.queue);
                desk.connection.reply(id, queue::PurgeOk { message_count });
            }
            Method::QueueDelete(delete) => {
                let message_count = digits(&delete.queue);
                desk.connection.reply(id, queue::DeleteOk { message_count });
            }
            Method::BasicGet(get) => self.get(&get, desk),
            Method::TxCommit(_) => self.commit(desk),
            Method::TxRollback(_) => {
                self.in_transaction.clear();
                desk.connection.reply(id, tx::RollbackOk {});
            }
            method => desk.fault(format_args!("{} came, which nobody sends", method.id())),
        }
    }

    fn declare(&mut self, declare: queue::Declare<'static>, desk: &mut Desk) {
        let asked = declare.queue.to_string();
        if let Some(token) = asked.strip_prefix("channel-") {
            // This call tells which channel it is.
            let token = token.parse().unwrap();
            let mut truth = desk.world.truth();
            truth.channels[self.at].token = Some(token);
            truth.by_token.insert(token, self.at);
        }
        if asked.starts_with("absent-") {
            return self.close(ReplyCode::NOT_FOUND, desk);
        }
        let ok = queue::DeclareOk {
            message_count: digits(&declare.queue) + u32::from(desk.lies(Lie::Reply)),
            consumer_count: digits(&declare.queue).wrapping_add(1),
            queue: declare.queue,
        };
        desk.connection.reply(self.id, ok);
    }

    fn commit(&mut self, desk: &mut Desk) {
        let published = std::mem::take(&mut self.in_transaction);
        if published
            .iter()
            .any(|publish| publish.message.routing_key() == "full")
        {
            return self.close(ReplyCode::PRECONDITION_FAILED, desk);
        }
        for publish in published.iter().filter(|publish| returns(publish)) {
            send_return(publish.id, &publish.message, desk);
        }
        if !desk.lies(Lie::Commit) {
            let ids = published.iter();
            let ids = ids.filter_map(|publish| number_of(publish.message.body()).ok());
            self.with_truth(desk, |truth| truth.committed.extend(ids));
        }
        self.has_committed = true;
        desk.connection.reply(self.id, tx::CommitOk {});
    }

    // ----- consuming -----

    pub(super) fn consume(
        &mut self,
        id: ConsumerId,
        consume: &basic::Consume<'_>,
        desk: &mut Desk,
    ) {
        let consumer = Consumer {
            tag: consume.consumer_tag.to_string(),
            queue: consume.queue.clone().into_owned(),
            no_ack: consume.no_ack,
            left: desk.world.plan.broker.deliveries,
            again: VecDeque::new(),
            busy: true,
        };
        self.consumers.insert(id, consumer);
        let after = desk.random.millis(desk.world.plan.broker.work);
        desk.later(after, Job::Accept(id));
    }

    /// Answers the consume. If the answer gets lost, the consumer gets no messages.
    pub(super) fn accept(&mut self, id: ConsumerId, wire: &mut Wire, desk: &mut Desk) {
        desk.connection.accept_consumer(id);
        if desk.random.chance(desk.world.plan.broker.forget) {
            wire.lose_consume_ok(self.id.number());
            self.consumers.remove(&id);
        } else {
            let after = desk.random.millis(5);
            desk.later(after, Job::Deliver(id));
        }
    }

    pub(super) fn cancelled(&mut self, id: ConsumerId, desk: &Desk) {
        self.consumers.remove(&id);
        self.ended.insert(id, desk.now);
    }

    fn deliver_later(&mut self, id: ConsumerId, desk: &mut Desk) {
        if let Some(consumer) = self.consumers.get_mut(&id)
            && !std::mem::replace(&mut consumer.busy, true)
        {
            let after = desk.random.millis(5);
            desk.later(after, Job::Deliver(id));
        }
    }

    /// Delivers the next message to this consumer, if there is room.
    pub(super) fn deliver(&mut self, id: ConsumerId, desk: &mut Desk) {
        let Some(consumer) = self.consumers.get_mut(&id) else {
            return;
        };
        consumer.busy = false;
        let letter = match consumer.again.pop_front() {
            Some(letter) => letter,
            None if consumer.left > 0 => {
                consumer.left -= 1;
                Letter {
                    id: desk.world.number(),
                    len: desk.random.pick(&[8, 20, 100, 100, 6000, 20_000]),
                    is_from_stream: consumer.queue == "stream",
                    redelivered: false,
                }
            }
            None => return,
        };
        let tag = self.last_tag + 1;
        let from = Some((id, consumer.tag.clone()));
        let no_ack = consumer.no_ack;
        let kept = Kept {
            tag,
            consumer: from,
            letter,
        };
        let told = match desk.lies(Lie::Body) {
            true => Letter {
                id: letter.id + 1,
                ..letter
            },
            false => letter,
        };
        if !desk.lies(Lie::Delivery) {
            let message = told.message();
            let delivered =
                desk.connection
                    .deliver(id, &message, Redelivered(letter.redelivered), kept);
            if let Delivered::NoRoom(kept) = delivered {
                // `Event::Room` follows.
                consumer.again.push_front(kept.letter);
                consumer.busy = true;
                return;
            }
        }
        let name = consumer.tag.clone();
        // The truth has the tags that the client sees.
        let shares_tags: bool = desk.world.plan.races.is_some_and(Races::shares_reply_tags);
        if !(shares_tags && consumer.queue == DIRECT_REPLY_TO) {
            self.record_delivery(name, letter, no_ack, desk);
        }
        if desk.random.chance(desk.world.plan.broker.cancel) {
            desk.world.saw("consumer cancelled by the broker");
            self.consumers.remove(&id);
            return desk.connection.cancel(id);
        }
        self.deliver_later(id, desk);
    }

    fn record_delivery(&mut self, consumer: String, letter: Letter, no_ack: bool, desk: &Desk) {
        self.last_tag += 1;
        let delivery = DeliveryTruth {
            consumer,
            id: letter.id,
            redelivered: letter.redelivered,
            no_ack,
            at: desk.now,
            settled: None,
            in_transaction: false,
        };
        self.with_truth(desk, |truth| {
            truth.deliveries.insert(self.last_tag, delivery);
        });
    }

    fn get(&mut self, get: &basic::Get<'static>, desk: &mut Desk) {
        let number = digits(&get.queue);
        if number.is_multiple_of(3) {
            return desk.connection.reply(self.id, basic::GetEmpty::default());
        }
        let letter = Letter {
            id: desk.world.number(),
            len: desk.random.pick(&[8, 100, 6000]),
            is_from_stream: false,
            redelivered: false,
        };
        self.record_delivery("get".to_owned(), letter, get.no_ack, desk);
        let kept = Kept {
            tag: self.last_tag,
            consumer: None,
            letter,
        };
        let message = letter.message();
        let delivered =
            desk.connection
                .reply_get(self.id, &message, Redelivered(false), number, kept);
        if let Delivered::Unsettled = delivered {
            self.gets.insert(self.last_tag, (number, false));
        }
    }

    /// The client has settled a delivery in a transaction. This takes effect with the commit.
    pub(super) fn transacted(&self, delivery_tag: u64, desk: &Desk) {
        self.with_truth(desk, |truth| {
            truth.transacted = true;
            if let Some(delivery) = truth.deliveries.get_mut(&delivery_tag) {
                delivery.in_transaction = true;
            }
        });
    }

    /// The wire sees a whole read before the broker handles it, so it tells of a requeue itself.
    pub(super) fn given_back(&mut self, delivery_tag: u64) {
        self.gets.remove(&delivery_tag);
    }

    /// If the caller of a basic.get had given up, the client must have given the message back before the next request.
    pub(super) fn check_no_get_kept(&mut self, desk: &Desk) {
        let told = self.with_truth(desk, |truth| (truth.token, truth.transacted));
        // After a rollback, deliveries that were given back are unsettled again.
        let (Some(token), false) = told else {
            return;
        };
        for (tag, (number, passed)) in &mut self.gets {
            let key = (token, u64::from(*number));
            if desk.world.log().given_up.contains(&key) && std::mem::replace(passed, true) {
                desk.fault(format_args!(
                    "channel {token}: delivery {tag}, of a get that was given up, was not given back"
                ));
            }
        }
    }

    /// The client has settled deliveries.
    pub(super) fn settled(&mut self, outcome: Outcome, deliveries: Vec<Kept>, desk: &mut Desk) {
        for kept in deliveries {
            self.gets.remove(&kept.tag);
            let done = match desk.lies(Lie::Settling) {
                true if outcome == Outcome::Acked => Outcome::Requeued,
                true => Outcome::Acked,
                false => outcome,
            };
            self.with_truth(desk, |truth| {
                if let Some(delivery) = truth.deliveries.get_mut(&kept.tag) {
                    delivery.settled = Some(done);
                }
            });
            if outcome == Outcome::Requeued
                && let Some((id, _)) = kept.consumer
                && let Some(consumer) = self.consumers.get_mut(&id)
            {
                consumer.again.push_back(Letter {
                    redelivered: true,
                    ..kept.letter
                });
            }
        }
        for id in self.consumers.keys().copied().collect::<Vec<_>>() {
            self.deliver_later(id, desk);
        }
    }
}

/// Whether the message is returned: it is mandatory, and no queue takes it.
fn returns(publish: &Publish) -> bool {
    let message = &publish.message;
    let number = || number_of(message.body()).ok();
    publish.mandatory && finds_no_queue(message.routing_key().as_bytes(), number())
}

/// Returns a message of a channel in confirm mode, which is `at` this place in the truth.
fn return_confirmed(at: usize, id: PublishId, message: &Message, desk: &mut Desk) {
    let known = !desk.lies(Lie::Return);
    desk.world.truth().channels[at].publishes[id.number() as usize - 1].returned = known;
    send_return(id, message, desk);
}

fn send_return(id: PublishId, message: &Message, desk: &mut Desk) {
    let headers = message.headers();
    // Brokers change messages before they return them: they replace addresses and ids, and add or remove headers.
    if let (Some(number), true) = (headers.get_i64(RETURN_NUMBER), desk.random.chance(500)) {
        desk.world.saw("returned with changes");
        let headers = table! { "x-routed-by" => "simulation", "x-return-number" => number };
        let properties = Properties {
            headers: Some(headers.into()),
            reply_to: Some(ShortStr::from_static("changed")),
            message_id: None,
            ..message.properties()
        };
        let (exchange, key) = (message.exchange(), message.routing_key());
        let changed = Message::new(&exchange, &key, &properties, message.to_body());
        return desk
            .connection
            .return_message(id, ReplyCode::NO_ROUTE, &changed);
    }
    desk.connection
        .return_message(id, ReplyCode::NO_ROUTE, message);
}

/// The number at the end of a name.
fn digits(name: &ShortStr<'_>) -> u32 {
    let name = name.to_string();
    let number = name.rsplit('-').next().and_then(|last| last.parse().ok());
    number.unwrap_or(0)
}
