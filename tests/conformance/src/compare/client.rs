//! A client with one working channel. It notes what it receives, and opens again what was closed.

use amqp_codec::observer::{self, Side};
use amqp_codec::{Method, ReplyCode, ShortStr, basic, queue};

use amqp_wire::Event::Eof;

use super::names::{Made, Names};
use super::seen::{Event, Role, Seen};
use super::sequence::{Message, Mode, Name, REPLY_QUEUE, method, short};
use super::socket::Socket;
use super::working::{Channel, Held, WORK};
use crate::broker::live::Broker;
use crate::broker::probe;
use crate::difference::describe;
use crate::difference::kind::Class;
use crate::output::escape;
use crate::wire::alarm::Alarm;
use crate::wire::limit;

/// The channel that asks for the counts of queues.
const PROBE: u16 = 2;
/// No step leads to so many methods before an answer.
const METHODS_MAX: usize = 1000;
const FEWER: &str = "a lower --jobs needs less";
/// The tag of no consumer.
const NOBODY: &str = "nobody";

/// A broker, and how to wait for one of its channels.
pub(crate) struct Endpoint<'a> {
    pub(crate) broker: Broker<'a>,
    /// A request that changes nothing, and that no step sends.
    barrier: Method<'static>,
}

impl<'a> Endpoint<'a> {
    pub(crate) async fn new(broker: Broker<'a>) -> Self {
        let flow = method!(channel::Flow { active: true });
        let consumer_tag = short(NOBODY);
        let lack = probe::refusal(&broker, vec![flow.clone()], None).await;
        let barrier = lack.map_or(flow, |_| method!(basic::Cancel { consumer_tag }));
        Self { broker, barrier }
    }
}

pub(super) struct Client<'a> {
    pub(super) name: String,
    pub(super) channel: Option<Channel>,
    pub(super) step: usize,
    endpoint: &'a Endpoint<'a>,
    names: Names,
    mode: Mode,
    socket: Option<Socket>,
    probe_is_open: bool,
}

impl<'a> Client<'a> {
    pub(super) fn new(name: String, endpoint: &'a Endpoint<'a>, names: Names, mode: Mode) -> Self {
        Self {
            name,
            channel: None,
            step: 0,
            endpoint,
            names,
            mode,
            socket: None,
            probe_is_open: false,
        }
    }

    pub(super) fn has_consumers(&self) -> bool {
        self.channel
            .as_ref()
            .is_some_and(|channel| !channel.consumers.is_empty())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.channel.as_ref().is_none_or(Channel::is_idle)
    }

    fn alarm(&self) -> &Alarm {
        &self.endpoint.broker.target.alarm
    }

    /// Here and below, `None` means that the channel or the connection has ended. `seen` says why.
    async fn socket(&mut self, seen: &mut Seen) -> Option<&mut Socket> {
        if let Some(lost) = self.endpoint.broker.loss() {
            self.stop_run(lost.to_string(), seen);
            return None;
        } else if let Some(alarm) = self.alarm().description() {
            self.stop_run(alarm, seen);
            return None;
        } else if seen.has(Role::Outage) {
            // The sequence ends with this move, and each further request might wait in vain.
            return None;
        } else if self.socket.is_none() {
            match Socket::open(&self.endpoint.broker).await {
                Ok(socket) => self.socket = Some(socket),
                Err(failure) if failure.found == "connection.close 530" => {
                    self.stop_run(
                        format!("a connection is refused ({failure}); {FEWER}"),
                        seen,
                    );
                }
                Err(failure) => {
                    self.give_up(format!("no connection: {}", failure.found), seen)
                        .await
                }
            }
        }
        self.socket.as_mut()
    }

    async fn call(
        &mut self,
        number: u16,
        method: Method<'static>,
        seen: &mut Seen,
    ) -> Option<Method<'static>> {
        self.socket(seen).await?.send(number, method).await;
        self.read(number, seen).await
    }

    async fn open(&mut self, seen: &mut Seen) -> Option<&mut Channel> {
        if self.channel.is_none() {
            self.call(WORK, method!(channel::Open {}), seen).await?;
            match self.mode {
                Mode::Plain => {}
                Mode::Confirms => _ = self.call(WORK, method!(confirm::Select {}), seen).await?,
                Mode::Transactions => _ = self.call(WORK, method!(tx::Select {}), seen).await?,
            }
        }
        Some(self.channel.get_or_insert_with(|| Channel::new(self.mode)))
    }

    pub(super) async fn send(&mut self, method: Method<'static>, seen: &mut Seen) -> Option<()> {
        self.open(seen).await?;
        self.alarm().sent(&method);
        let channel = self.channel.as_mut()?;
        match &method {
            Method::BasicConsume(consume) => {
                let queue = self.names.hide(&consume.queue.to_string_lossy());
                channel
                    .consumers
                    .insert((&consume.consumer_tag).into(), queue);
            }
            Method::BasicQos(qos) => channel.shares_limit = qos.global && qos.prefetch_count > 0,
            _ => {}
        }
        channel.sends(&method);

        match method {
            // Nothing may follow these before their answer.
            Method::ConnectionClose(_) => _ = self.call(0, method, seen).await,
            Method::TxCommit(_) | Method::ChannelClose(_) => {
                _ = self.call(WORK, method, seen).await
            }
            _ => self.socket.as_mut()?.send(WORK, method).await,
        }
        Some(())
    }

    pub(super) async fn publish(&mut self, message: &Message, seen: &mut Seen) -> Option<()> {
        self.open(seen)
            .await?
            .observe(Side::Client, message.publish.clone().into());
        self.socket(seen).await?.publish(WORK, message).await;
        Some(())
    }

    /// Reads what the channel has sent so far.
    pub(super) async fn catch_up(&mut self, seen: &mut Seen) {
        if self.channel.is_some() {
            self.call(WORK, self.endpoint.barrier.clone(), seen).await;
        }
    }

    pub(super) async fn probe(
        &mut self,
        queue: Name,
        seen: &mut Seen,
    ) -> Option<queue::DeclareOk<'static>> {
        if !self.probe_is_open {
            self.call(PROBE, method!(channel::Open {}), seen).await?;
            self.probe_is_open = true;
        }
        let declare = method!(queue::Declare {
            queue,
            passive: true
        });
        self.call(PROBE, declare, seen).await?.try_into().ok()
    }

    pub(super) async fn close(&mut self) {
        if self.socket.is_some() {
            self.call(0, method!(connection::Close {}), &mut Seen::default())
                .await;
        }
        self.forget_connection();
    }

    /// Notes all events until the awaited channel answers or ends.
    async fn read(&mut self, awaited: u16, seen: &mut Seen) -> Option<Method<'static>> {
        for _ in 0..METHODS_MAX {
            let event = self.socket.as_mut()?.next().await;
            let (amqp_wire::Event::Frame(frame), Some(method)) = (&event, event.method()) else {
                // Whether a connection is reset depends on what the broker had not read yet.
                let event = if event.is_end() { Eof } else { event };
                self.give_up(event.to_string(), seen).await;
                return None;
            };

            self.alarm().received(&method);
            let number = frame.channel;
            match &method {
                Method::ConnectionClose(_) | Method::ConnectionCloseOk(_) => {
                    self.end(0, &method, seen).await;
                    return None;
                }
                Method::ChannelClose(_) | Method::ChannelCloseOk(_) => {
                    self.end(number, &method, seen).await;
                    if number == awaited {
                        return None;
                    }
                }
                Method::ConnectionBlocked(_) => {
                    self.forget_connection();
                    self.stop_run(self.alarm().description()?, seen);
                }
                Method::BasicCancelOk(ok) if ok.consumer_tag == NOBODY => return Some(method),
                Method::ChannelOpenOk(_) | Method::ChannelFlowOk(_) => return Some(method),
                Method::ConfirmSelectOk(_) | Method::TxSelectOk(_) if self.channel.is_none() => {
                    return Some(method);
                }
                _ if number == PROBE => return Some(method),
                _ => {
                    self.note(&method, seen).await;
                    if awaited == WORK && matches!(method, Method::TxCommitOk(_)) {
                        return Some(method);
                    }
                }
            }
        }
        self.give_up("methods without end".to_owned(), seen).await;
        None
    }

    /// The broker closes this channel or the connection, or answers the client's close.
    async fn end(&mut self, number: u16, close: &Method<'static>, seen: &mut Seen) {
        if let Some(text) = limit::reached(close) {
            self.stop_run(format!("a limit is reached ({text}); {FEWER}"), seen);
        }

        let name = close.id().to_string();
        let event = match (close, &mut self.socket) {
            (Method::ConnectionClose(close), Some(socket)) => {
                socket.send(0, method!(connection::CloseOk {})).await;
                let blamed: [u16; 2] = [close.class_id, close.method_id];
                self.refusal(name, close.reply_code, &close.reply_text, blamed)
            }
            (Method::ChannelClose(close), Some(socket)) => {
                socket.send(number, method!(channel::CloseOk {})).await;
                let blamed: [u16; 2] = [close.class_id, close.method_id];
                self.refusal(name, close.reply_code, &close.reply_text, blamed)
            }
            _ => Event::new(Role::Answer, name),
        };

        if number == PROBE {
            self.probe_is_open = false;
            return;
        }
        seen.note(&self.name, event);
        seen.forget_consumers(&self.name);
        self.channel = None;
        if number == 0 {
            self.forget_connection();
        }
    }

    fn refusal(&self, name: String, code: ReplyCode, text: &Name, blamed: [u16; 2]) -> Event {
        let text = self.names.hide(&text.to_string_lossy());
        // Erlang breaks a long value into lines, at places that depend on the names.
        let text: String = text.lines().map(str::trim_start).collect();
        let (role, text): (Role, &str) = match text.find(probe::DEPRECATED) {
            // The rest of such a text describes the configuration of the node.
            Some(start) => (Role::Refusal, &text[..start + probe::DEPRECATED.len()]),
            None if code == ReplyCode::INTERNAL_ERROR => (Role::InternalError, &text),
            None => (Role::Refusal, &text),
        };
        let code = format!("{} at method {}.{}:", code.0, blamed[0], blamed[1]);
        let event = Event::new(role, name).with(Class::ReplyCode, "", code);
        event.with(Class::ReplyText, "", text)
    }

    fn stop_run(&self, reason: String, seen: &mut Seen) {
        let text = format!("{}: {reason}", self.endpoint.broker.target);
        seen.obstacle = Some(escape::line(&text));
    }

    async fn give_up(&mut self, reason: String, seen: &mut Seen) {
        seen.note(&self.name, Event::new(Role::Outage, reason));
        self.forget_connection();
        self.endpoint.broker.check().await;
    }

    fn forget_connection(&mut self) {
        (self.socket, self.channel, self.probe_is_open) = (None, None, false);
    }

    async fn note(&mut self, method: &Method<'static>, seen: &mut Seen) -> Option<()> {
        let mut message = Message::default();
        if method.id().carries_content() {
            let Some((properties, body)) = self.socket.as_mut()?.content(WORK).await else {
                self.give_up(format!("{} with broken content", method.id()), seen)
                    .await;
                return None;
            };
            (message.properties, message.body) = (properties, body.into());
        }
        self.learn_names(method, &message);

        // RabbitMQ 4.0 can deliver to the last channel with this number after its close-ok.
        let channel = self.channel.as_mut()?;
        let lane = self.names.hide(&channel.lane(&self.name, method));
        let mut confirmed = Vec::new();
        for event in channel.observe(Side::Server, method.clone()) {
            match event {
                observer::Event::PublishEnded(publish) => confirmed.extend(publish.number),
                observer::Event::Delivered(delivery) => {
                    let held = Held {
                        step: self.step,
                        lane: lane.clone(),
                        tag: delivery.tag,
                        message: message.clone(),
                    };
                    channel.received.insert(delivery.tag, held);
                }
                _ => {}
            }
        }

        // A long property is shown as a hash, in which no name could be hidden.
        if let Some(address) = &mut message.properties.reply_to {
            *address = short(&self.names.hide(&address.to_string_lossy()));
        }
        for mut event in events(channel, method, &message, confirmed) {
            event.text = self.names.hide(&event.text);
            for value in event.details.values_mut() {
                *value = self.names.hide(value);
            }
            if message.properties.user_id == Some(short(&self.names.user)) {
                event = event.with(Class::Property, "user-id", "USER");
            }
            seen.note(&lane, event);
        }
        Some(())
    }

    fn learn_names(&mut self, method: &Method<'static>, message: &Message) {
        let address = message.properties.reply_to.as_ref();
        let address =
            address.filter(|to| to.as_bytes().starts_with(b"amq.") && **to != REPLY_QUEUE);
        let made = self
            .channel
            .as_mut()
            .and_then(|channel| channel.made_name(method));
        if let Some((sort, name)) = made.or(address.map(|address| (Made::ReplyAddress, address))) {
            self.names.learn(sort, name);
        }
    }
}

/// What a method on the working channel shows.
fn events(
    channel: &mut Channel,
    method: &Method<'static>,
    message: &Message,
    mut confirmed: Vec<u64>,
) -> Vec<Event> {
    let content = |how: &str, exchange: &ShortStr<'_>, key: &ShortStr<'_>| {
        let mut event = Event::new(Role::Message, describe::body(&message.body) + how);
        event.details = describe::content(&message.properties);
        event
            .with(Class::Delivery, "exchange", format!("{exchange:?}"))
            .with(Class::Delivery, "routing-key", format!("{key:?}"))
    };
    let mut delivery = |event: Event, tag: u64, redelivered: bool| {
        let event = event.with(Class::Delivery, "redelivered", redelivered);
        event.with(Class::Delivery, "delivery-tag", channel.count(tag))
    };
    // One event for each publish, however the broker has grouped the confirms. The number in the
    // frame counts even if it was not open.
    let mut confirms = |named: u64| {
        confirmed.push(named);
        confirmed.dedup();
        let texts = confirmed
            .iter()
            .map(|number| format!("{} for publish {number}", method.id()));
        texts.map(|text| Event::new(Role::Confirm, text)).collect()
    };

    let answer = Event::new(Role::Answer, method.id().to_string());
    vec![match method {
        Method::BasicDeliver(deliver) => {
            let event = content("", &deliver.exchange, &deliver.routing_key);
            delivery(event, deliver.delivery_tag, deliver.redelivered)
        }
        Method::BasicGetOk(ok) => {
            let event = content("", &ok.exchange, &ok.routing_key);
            let event = event.with(Class::Count, "message-count", ok.message_count);
            delivery(event, ok.delivery_tag, ok.redelivered)
        }
        Method::BasicReturn(back) => content(" back", &back.exchange, &back.routing_key)
            .with(Class::ReplyCode, "", format!("with {}", back.reply_code.0))
            .with(Class::ReplyText, "", &back.reply_text),
        Method::BasicAck(ack) => return confirms(ack.delivery_tag),
        Method::BasicNack(nack) => return confirms(nack.delivery_tag),
        Method::BasicCancel(basic::Cancel { consumer_tag, .. })
        | Method::BasicCancelOk(basic::CancelOk { consumer_tag }) => {
            channel.consumers.remove(&String::from(consumer_tag));
            answer
        }
        Method::QueuePurgeOk(queue::PurgeOk { message_count })
        | Method::QueueDeleteOk(queue::DeleteOk { message_count }) => {
            answer.with(Class::Count, "message-count", message_count)
        }
        Method::QueueDeclareOk(ok) => {
            Event::new(Role::Answer, format!("queue.declare-ok for {}", ok.queue))
        }
        _ => answer,
    }]
}
