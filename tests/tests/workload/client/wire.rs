//! Writes into the history what passes the proxy, which includes the deliveries that the program
//! never gets.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use amqp_client::Error;
use amqp_codec::basic::Properties;
use amqp_codec::{ContentHeader, Limits, Method, MethodId, OwnedFrame, Table, basic, frame};
use amqp_tests::proxy::{Passing, Unit};

use super::history::{Cancel, History, Reader, ReaderId, SUBSCRIPTION, Settlements, Stage};
use super::replaced::Gets;
use crate::ledger::Id;
use crate::seed::Seed;
use crate::set_aside::PAUSE;
use crate::verdict::ensure;

/// Takes the place of a consumer tag.
const GETS: &str = "";
const CONSUME: MethodId = MethodId::BASIC_CONSUME;

pub(super) fn watch(seed: &Seed, history: Arc<Mutex<History>>) {
    let (frames, verdict) = (seed.frames.clone(), seed.verdict.clone());
    let connections = AtomicUsize::new(0);
    let reserves = seed.reserves.clone();
    seed.proxy.hook(move || {
        let (history, verdict) = (history.clone(), verdict.clone());
        let mut record = frames.hook(&verdict);
        let mut wire = Wire {
            connection: connections.fetch_add(1, Ordering::Relaxed),
            reserves: reserves.clone(),
            ..Wire::default()
        };
        Box::new(move |passing, out| {
            let history = &mut history.lock().unwrap();
            if verdict.outage_has_begun() {
                wire.note_outage(history, &passing);
            }
            let judged = match &passing {
                Passing::Client(frame) => wire.client_sends(history, frame),
                Passing::Server(unit) => wire.broker_sends(history, unit),
                Passing::ClientBytes(_) | Passing::ServerBytes(_) | Passing::ServerEnd => Ok(()),
            };
            record(passing, out);
            if let Err(error) = judged {
                verdict.fault(0, error.to_string());
            }
        })
    });
}

/// One connection of the client.
#[derive(Default)]
struct Wire {
    connection: usize,
    channels: BTreeMap<u16, Channel>,
    /// The messages that it has carried to their own queues, and their channels.
    published: BTreeMap<Id, u16>,
    reserves: Arc<AtomicUsize>,
}

#[derive(Default)]
struct Channel {
    /// By consumer tag.
    readers: BTreeMap<String, ReaderId>,
    /// The routing key of the last publish or, for a retry, its exchange.
    destination: String,
    /// When the broker last answered a cancel, or a get with a message.
    answered: Option<Instant>,
    gets: Gets,
    has_nack: bool,
}

impl Wire {
    /// In an outage, the broker ends connections, and gives reasons to send a message again.
    fn note_outage(&mut self, history: &mut History, passing: &Passing) {
        let unit = match passing {
            Passing::Server(unit) => unit,
            Passing::ServerEnd => return history.cut(self.connection),
            _ => return,
        };
        match unit.frames[0].method() {
            Some(Method::ConnectionClose(_)) => history.cut(self.connection),
            Some(Method::BasicNack(_) | Method::BasicReturn(_) | Method::ChannelClose(_)) => {
                self.published.retain(|_, channel| *channel != unit.channel);
            }
            _ => {}
        }
    }

    fn client_sends(&mut self, history: &mut History, frame: &OwnedFrame) -> Result<(), Error> {
        let channel = self.channels.entry(frame.channel).or_default();
        if let Some(method) = frame.method() {
            channel.gets.client_sends(history, &method);
        }
        match frame.method() {
            Some(Method::BasicPublish(publish)) => {
                // A retry has the routing key of its original.
                let exchange = publish.exchange.to_string();
                channel.destination = match exchange.contains(".retry.") {
                    true => exchange,
                    false => publish.routing_key.to_string(),
                };
            }
            None if frame.kind == frame::HEADER => return self.publish(history, frame),
            Some(Method::BasicConsume(consume)) => {
                self.add_reader(history, frame.channel, &consume)
            }
            Some(Method::BasicGet(get)) if channel.readers.is_empty() => {
                let consume = basic::Consume {
                    queue: get.queue,
                    ..Default::default()
                };
                self.add_reader(history, frame.channel, &consume);
            }
            Some(Method::BasicCancel(cancel)) => {
                if let Some(id) = channel.readers.get(&cancel.consumer_tag.to_string()) {
                    history.readers[*id].cancel = Cancel::Sent;
                }
            }
            Some(Method::BasicAck(_) | Method::BasicNack(_) | Method::BasicReject(_)) => {
                for id in channel.readers.values() {
                    let reader = &mut history.readers[*id];
                    if reader.cancel != Cancel::NotSent || channel.readers.contains_key(GETS) {
                        reader.settlements = Settlements::Late;
                    }
                }
            }
            Some(Method::ChannelOpen(_)) => *channel = Channel::default(),
            Some(Method::ChannelClose(_)) => {
                history.results.closed((self.connection, frame.channel));
                channel.note_pause(history);
                return channel.judge_close(history, "client");
            }
            _ => {}
        }
        Ok(())
    }

    fn broker_sends(&mut self, history: &mut History, unit: &Unit) -> Result<(), Error> {
        let channel = self.channels.entry(unit.channel).or_default();
        match unit.frames[0].method() {
            Some(Method::BasicDeliver(deliver)) => {
                let tag = deliver.consumer_tag.to_string();
                return channel.deliver(history, &tag, deliver.redelivered, unit);
            }
            Some(Method::BasicGetOk(got)) => {
                channel.answered = Some(Instant::now());
                if let Some(header) = unit.frames.get(1) {
                    let id = message_id(&properties(header));
                    channel.gets.got(history, got.delivery_tag, id);
                }
                return channel.deliver(history, GETS, got.redelivered, unit);
            }
            Some(Method::BasicCancelOk(cancelled)) => {
                channel.answered = Some(Instant::now());
                if let Some(id) = channel.readers.get(&cancelled.consumer_tag.to_string()) {
                    history.readers[*id].cancel = Cancel::Answered(Instant::now());
                }
            }
            Some(Method::BasicCancel(cancel)) => {
                if let Some(id) = channel.readers.get(&cancel.consumer_tag.to_string()) {
                    history.readers[*id].is_cancelled_by_broker = true;
                }
            }
            Some(Method::BasicNack(_)) => {
                channel.has_nack = true;
                history.results.nacked((self.connection, unit.channel));
            }
            Some(Method::ChannelCloseOk(_)) => channel.end(history),
            Some(Method::ChannelClose(close)) => {
                history.results.closed((self.connection, unit.channel));
                channel.end(history);
                // The verdict judges the refusal of a new consumer.
                if (close.class_id, close.method_id) != (CONSUME.class, CONSUME.method) {
                    return channel.judge_close(history, "broker");
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn add_reader(&mut self, history: &mut History, channel: u16, consume: &basic::Consume<'_>) {
        if consume.no_ack {
            history.ledger.read_without_acks(consume.queue.to_string());
        }
        if consume.arguments.contains_key("x-priority") {
            self.reserves.fetch_add(1, Ordering::Relaxed);
        }
        let subscription = consume.arguments.get_str(SUBSCRIPTION);
        let readers = &mut self.channels.entry(channel).or_default().readers;
        readers.insert(consume.consumer_tag.to_string(), history.readers.len());
        history.readers.push(Reader {
            connection: self.connection,
            channel,
            queue: consume.queue.to_string(),
            subscription: subscription.map(|id| id.parse().unwrap()),
            no_ack: consume.no_ack,
            ..Reader::default()
        });
    }

    /// While its queue exists, only a change of the connection is a reason to send a message again.
    fn publish(&mut self, history: &mut History, header: &OwnedFrame) -> Result<(), Error> {
        let id = message_id(&properties(header));
        let channel = &self.channels[&header.channel];
        history.results.sent(id, (self.connection, header.channel));
        if channel.has_nack {
            history.results.nacked((self.connection, header.channel));
        }

        let (message, destination) = (history.message(id), &channel.destination);
        message.copies.push(destination.clone());
        message.seen = Some(Instant::now());
        let queue = history.ledger.queue_of(id).name;
        let is_repeated =
            *destination == queue && self.published.insert(id, header.channel).is_some();
        ensure(!is_repeated || history.was_deleted(&queue), || {
            format!("message {id} for {queue} is published twice on one connection")
        })
    }
}

impl Channel {
    fn deliver(
        &self,
        history: &mut History,
        tag: &str,
        redelivered: bool,
        unit: &Unit,
    ) -> Result<(), Error> {
        // It can be a late frame for the last channel with this number.
        let (Some(&reader), Some(header)) = (self.readers.get(tag), unit.frames.get(1)) else {
            return Ok(());
        };
        let properties = properties(header);
        let id = message_id(&properties);
        if history.readers[reader].no_ack && history.message(id).is_too_large {
            history.ledger.remove(id);
        }
        if let Some(offset) = headers(&properties).get_u64("x-stream-offset") {
            let place = (history.readers[reader].queue.clone(), offset);
            history.offsets.entry(place).or_default().insert(id);
        }
        // A retry can still have the header of its original.
        let failures = if redelivered {
            delivery_count(&properties)
        } else {
            0
        };
        history.judge_failures(id, failures, Some(reader))
    }

    /// The time counts from a frame of the broker, so that a slow proxy cannot shorten it.
    fn note_pause(&self, history: &mut History) {
        let has_paused = self.answered.is_some_and(|at| at.elapsed() >= PAUSE);
        for id in self.readers.values() {
            let settlements = &mut history.readers[*id].settlements;
            if has_paused && *settlements == Settlements::Late {
                *settlements = Settlements::LateWithPause;
            }
        }
    }

    /// Nobody may close a channel under a consumer that the program still wants.
    fn judge_close(&self, history: &History, closer: &str) -> Result<(), Error> {
        self.readers.values().try_for_each(|id| {
            let reader = &history.readers[*id];
            let is_wanted =
                history.stage(reader) == Some(Stage::Running) && reader.cancel == Cancel::NotSent;
            ensure(!is_wanted || history.was_disturbed(&reader.queue), || {
                format!(
                    "the {closer} closes channel {} under a consumer of {}",
                    reader.channel, reader.queue
                )
            })
        })
    }

    fn end(&self, history: &mut History) {
        for id in self.readers.values() {
            history.readers[*id].is_closed = true;
        }
    }
}

fn properties(header: &OwnedFrame) -> Properties<'_> {
    ContentHeader::decode(&header.payload).unwrap().properties
}

pub(super) fn message_id(properties: &Properties<'_>) -> Id {
    let id = properties.message_id.as_ref().unwrap();
    id.to_string().parse().unwrap()
}

pub(super) fn delivery_count(properties: &Properties<'_>) -> u64 {
    headers(properties).get_u64("x-delivery-count").unwrap_or(0)
}

pub(super) fn headers<'a>(properties: &'a Properties<'_>) -> Table<'a> {
    match &properties.headers {
        Some(raw) => raw.decode(&Limits::default()).unwrap(),
        None => Table::default(),
    }
}
