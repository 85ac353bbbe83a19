//! The client's end of a connection. It reads the frames that pass, and springs the traps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::codec::frame::{BODY, OwnedFrame};
use amqp_client::codec::{Method, MethodId, ReplyCode, ShortStr};
use amqp_client::{ConnectOptions, Connection, Error};
use tokio::time::sleep;

use super::broker_end::BrokerEnd;
use super::expiring::USED;
use super::incident::{Cause, Target};
use super::ledger::{Circumstance, NEGLECT};
use super::progress::{CONNECT, channel_trial};
use super::stage::{Body, Stage, Trap, Wire};
use super::tap::{Tap, Watcher};
use super::worker_results;
use crate::network::{self, End};
use crate::races::Socket;
use crate::random::Random;

/// Opens a connection to the broker of the stage.
pub(super) async fn open(
    stage: Arc<Stage>,
    service: usize,
    options: ConnectOptions,
) -> Result<Connection, Error> {
    let number = stage.wires().all.len();
    stage.wires().all.push(Wire {
        service,
        is_open: true,
        ..Wire::default()
    });
    stage.note(format_args!("{number}: a connection of service {service}"));
    note_role(&stage, service, &options);
    let mut random = Random::of(stage.seed, "network", number as u64);
    let (end, server) = network::connect(&stage, stage.plan.roads, number, &mut random, || ());
    let server = Socket::new(server, stage.plan.races, &stage, number);
    stage.ledger().connections.push(service);
    stage
        .broker
        .serve(Tap::new(BrokerEnd::new(stage.clone(), server, number)));
    let tap = Tap::new(ClientEnd {
        stage,
        end,
        number,
        consumers: BTreeMap::new(),
        arriving: None,
        before_binding: BTreeMap::new(),
    });
    Connection::open_over(tap, options.connection_name(number.to_string())).await
}

/// Only the name of a connection tells what the client opens it for.
fn note_role(stage: &Stage, service: usize, options: &ConnectOptions) {
    let options = format!("{options:?}");
    let handshake = CONNECT * 2 * stage.plan.roads.latency;
    if options.contains("(probe)") {
        let time = handshake + channel_trial(&stage.plan);
        stage.holds(service, Circumstance::ChannelTrial, time);
    } else if options.contains("(publishing)") {
        stage.holds(service, Circumstance::SecondConnection, handshake);
    }
}

struct ClientEnd {
    stage: Arc<Stage>,
    end: End,
    number: usize,
    /// By channel and consumer tag.
    consumers: BTreeMap<(u16, ShortStr<'static>), Consumer>,
    /// The delivery whose body comes next.
    arriving: Option<(u64, Consumer)>,
    /// The channels whose next body goes to an exchange that lacks its binding, with that exchange.
    before_binding: BTreeMap<u16, String>,
}

#[derive(Clone, Copy)]
enum Consumer {
    Running,
    Cancelled,
}

impl Watcher for ClientEnd {
    type Stream = End;

    fn stream(&mut self) -> &mut End {
        &mut self.end
    }

    fn reads(&mut self, frame: &OwnedFrame) {
        self.follow_consumers(frame);
        self.pass(true, frame);
    }

    fn writes(&mut self, frame: &OwnedFrame) {
        self.pass(false, frame);
        if frame.kind == BODY
            && let Body::WorkerResult(result) = Body::of(&frame.payload)
        {
            worker_results::is_written(&self.stage, result);
        }
        if frame.kind == BODY
            && let Some(exchange) = self.before_binding.remove(&frame.channel)
        {
            self.publishes_before_binding(&exchange, Body::of(&frame.payload));
        }
    }
}

impl ClientEnd {
    fn pass(&mut self, is_from_broker: bool, frame: &OwnedFrame) {
        if let Some(id) = frame.as_raw().method_id() {
            self.see(is_from_broker, id, frame);
            self.follow_bindings(id, frame);
            self.count_channels();
            self.spring(id);
        } else if frame.kind == BODY
            && let Body::Message(id) = Body::of(&frame.payload)
        {
            let (stage, number, channel) = (&self.stage, self.number, frame.channel);
            stage.ledger().messages[id].writes += usize::from(!is_from_broker);
            if stage.is_recorded() {
                let arrow = if is_from_broker { "<-" } else { "->" };
                stage.note(format_args!(
                    "{number}.{channel} {arrow} body of message {id}"
                ));
            }
        }
    }

    fn see(&self, is_from_broker: bool, id: MethodId, frame: &OwnedFrame) {
        let (stage, number, channel) = (&self.stage, self.number, frame.channel);
        let arrow = if is_from_broker { "<-" } else { "->" };
        let method = stage.is_recorded().then(|| frame.method()).flatten();
        let details = method.map(details).unwrap_or_default();
        stage.note(format_args!("{number}.{channel} {arrow} {id} {details}"));
        let close = |code: ReplyCode, text: &[u8]| {
            let text = String::from_utf8_lossy(text);
            if code == ReplyCode::NOT_FOUND
                && stage.wires().all[number].service == 0
                && let Some(queue) = stage.plan.queue_in_error(&text)
            {
                stage.ledger().queues[queue].named_missing_at = Some(stage.now());
            } else if (501..=505).contains(&code.0) {
                stage.fault(format_args!(
                    "connection {number} breaks the protocol: {text}"
                ));
            }
        };
        match id {
            MethodId::CHANNEL_OPEN => stage.wires().all[number].channels.push(channel),
            MethodId::CHANNEL_CLOSE_OK => stage.wires().all[number]
                .channels
                .retain(|it| *it != channel),
            MethodId::QUEUE_DECLARE => {
                if let Some(Method::QueueDeclare(it)) = frame.method()
                    && stage.wires().expired.iter().any(|name| it.queue == **name)
                {
                    stage.fault(format_args!(
                        "{} has expired, and is declared again",
                        it.queue
                    ));
                }
                if let Some(Method::QueueDeclare(it)) = frame.method()
                    && it.queue == USED
                    && stage.wires().has_read_expiring
                    && !stage.broker.queue(USED).exists()
                {
                    stage.saw("queue in use has expired");
                }
            }
            MethodId::BASIC_PUBLISH => stage.wires().all[number].publishes += 1,
            MethodId::CHANNEL_CLOSE | MethodId::CONNECTION_CLOSE => match frame.method() {
                Some(Method::ChannelClose(it)) => close(it.reply_code, it.reply_text.as_bytes()),
                Some(Method::ConnectionClose(it)) => close(it.reply_code, it.reply_text.as_bytes()),
                _ => {}
            },
            _ => {}
        }
    }

    /// Publishers leave an eighth of the channels to others, and some are not on the wire yet.
    fn count_channels(&self) {
        let (stage, wires) = (&self.stage, self.stage.wires());
        let wire: &Wire = &wires.all[self.number];
        if wire.channels.len() >= usize::from(stage.plan.channel_max) * 3 / 4 {
            // Callers wait in turn, also behind one that is not polled.
            stage.holds(wire.service, Circumstance::FewFreeChannels, NEGLECT);
        }
    }

    fn follow_consumers(&mut self, frame: &OwnedFrame) {
        let (consumers, channel) = (&mut self.consumers, frame.channel);
        match frame.method() {
            Some(Method::ChannelOpenOk(_)) => consumers.retain(|(other, _), _| *other != channel),
            Some(Method::BasicConsumeOk(ok)) => {
                consumers.insert((channel, ok.consumer_tag), Consumer::Running);
            }
            Some(Method::BasicCancelOk(ok)) => {
                consumers.insert((channel, ok.consumer_tag), Consumer::Cancelled);
            }
            Some(Method::ChannelClose(_)) => {
                worker_results::are_taken_back(&self.stage, self.number, Some(channel));
            }
            Some(Method::BasicCancel(_)) if self.stage.plan.cancel_takes_back() => {
                worker_results::are_taken_back(&self.stage, self.number, Some(channel));
            }
            Some(Method::BasicDeliver(deliver)) => {
                let consumer = consumers.get(&(channel, deliver.consumer_tag));
                self.arriving = consumer.map(|consumer| (deliver.delivery_tag, *consumer));
            }
            None if frame.kind == BODY => self.delivered(&frame.payload),
            _ => {}
        }
    }

    fn delivered(&mut self, body: &[u8]) {
        if let (Some((tag, consumer)), Body::Message(id)) = (self.arriving.take(), Body::of(body)) {
            let entry = &mut self.stage.ledger().messages[id];
            match consumer {
                Consumer::Running if body.len() < entry.size => {}
                Consumer::Running => entry.read_at = Some(self.stage.now()),
                Consumer::Cancelled => entry.after_cancel.push((self.number, tag)),
            }
        }
    }

    /// An exchange without its binding drops a message that is not mandatory, and the broker
    /// reports success.
    fn follow_bindings(&mut self, id: MethodId, frame: &OwnedFrame) {
        let wires = &mut *self.stage.wires();
        let (service, unbound) = (wires.all[self.number].service, &mut wires.unbound);
        if unbound.is_empty() && id != MethodId::EXCHANGE_DECLARE {
            return;
        }
        match frame.method() {
            Some(Method::ExchangeDeclare(it)) if !it.passive => {
                let name = it.exchange.to_string();
                if wires.deleted.remove(&name) || !it.durable || it.auto_delete {
                    unbound.entry((service, name)).or_insert(self.number);
                }
            }
            Some(Method::QueueBind(it)) => _ = unbound.remove(&(service, it.exchange.to_string())),
            // The question whether the broker has disk space again, which the client rolls back.
            Some(Method::BasicPublish(it)) if it.routing_key == "amq.none" => {}
            Some(Method::BasicPublish(it))
                if !it.mandatory && unbound.contains_key(&(service, it.exchange.to_string())) =>
            {
                self.before_binding
                    .insert(frame.channel, it.exchange.to_string());
            }
            _ => {}
        }
    }

    /// Only `FireAndForget` may do that, and the client then has to report the loss.
    fn publishes_before_binding(&self, exchange: &str, body: Body) {
        let stage = &self.stage;
        let service = stage.wires().all[self.number].service;
        match body {
            Body::Message(id) if stage.ledger().messages[id].is_fire_and_forget => {
                stage.ledger().messages[id].sent_before_binding = Some((service, stage.now()));
            }
            _ => stage.fault(format_args!(
                "service {service} publishes to {exchange} before its binding"
            )),
        }
    }

    fn spring(&self, id: MethodId) {
        let mut wires = self.stage.wires();
        let Some(place) = wires.traps.iter().position(|(method, _)| *method == id) else {
            return;
        };
        let (_, trap) = wires.traps.remove(place);
        wires.reconnects += 1;
        drop(wires);
        self.stage.saw("trap");
        let target = Target::Connection(self.number);
        if !matches!(trap, Trap::Silence) {
            self.stage.strike(Cause::Cut, target.clone());
        }
        match (trap, self.stage.broker.client(&self.number.to_string())) {
            (Trap::Break(how), _) => self.end.break_off(how),
            (Trap::InternalError, Some(client)) => {
                client.close(ReplyCode::INTERNAL_ERROR, "INTERNAL_ERROR")
            }
            (Trap::Silence, Some(client)) => {
                let stage = self.stage.clone();
                let silence = stage.begin(Cause::Silence, target);
                stage.saw("silent trap");
                stage.wires().silences += 1;
                client.silence();
                tokio::spawn(async move {
                    sleep(stage.plan.deadline + Duration::from_millis(200)).await;
                    client.resume();
                    stage.wires().silences -= 1;
                    stage.end(silence);
                });
            }
            (Trap::InternalError | Trap::Silence, None) => {}
        }
    }
}

/// Consumer tags and the names of reply queues come from the operating system, so the trace leaves
/// them out.
fn details(method: Method<'_>) -> String {
    let is_for_replies = |queue: &[u8]| queue.starts_with(b"replies.");
    match method {
        Method::QueueDeclare(it) if is_for_replies(it.queue.as_bytes()) => String::new(),
        Method::BasicConsume(it) if is_for_replies(it.queue.as_bytes()) => String::new(),
        Method::QueueDeclare(it) => it.queue.to_string(),
        Method::QueueDelete(it) => it.queue.to_string(),
        Method::QueueBind(it) => format!("{} to {}", it.queue, it.exchange),
        Method::BasicConsume(it) => it.queue.to_string(),
        Method::BasicPublish(it) => format!("to {:?}", it.exchange),
        Method::BasicDeliver(it) => format!("tag {}", it.delivery_tag),
        Method::BasicAck(it) => format!("tag {}, multiple: {}", it.delivery_tag, it.multiple),
        Method::BasicNack(it) => format!("tag {}, multiple: {}", it.delivery_tag, it.multiple),
        Method::BasicReject(it) => format!("tag {}, requeue: {}", it.delivery_tag, it.requeue),
        Method::ChannelClose(it) => format!("{} {}", it.reply_code.0, it.reply_text),
        Method::ConnectionClose(it) => format!("{} {}", it.reply_code.0, it.reply_text),
        _ => String::new(),
    }
}

impl Drop for ClientEnd {
    fn drop(&mut self) {
        let (stage, target) = (&self.stage, Target::Connection(self.number));
        stage.note(format_args!("{}: the client drops the socket", self.number));
        stage.wires().all[self.number].is_open = false;
        worker_results::are_taken_back(stage, self.number, None);
        let is_over = |cause: Cause| cause == Cause::ExpiredToken;
        stage.ledger().end(&target, is_over, stage.now());
    }
}
