//! A client with one working channel. It notes what it receives, and opens again what was closed.

use amqp_codec::observer::{self, Side};
use amqp_codec::{Method, ReplyCode, ShortStr, basic, channel, connection, queue};

use super::describe;
use super::kind::Class;
use super::seen::{Event, Role, Seen};
use super::sequence::{Message, Mode, Name, Names, method, short};
use super::socket::Socket;
use super::working::{Channel, Held, WORK};
use crate::fuzz::{Broker, probe};
use crate::limit;

/// The channel that asks for the counts of queues.
const PROBE: u16 = 2;
/// No step leads to so many methods before an answer.
const METHODS_MAX: usize = 1000;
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
        let flow: Method<'static> = method!(channel::Flow { active: true });
        let barrier: Method<'static> = match probe::refusal(&broker, vec![flow.clone()], None).await
        {
            None => flow,
            Some(_) => method!(basic::Cancel {
                consumer_tag: short(NOBODY)
            }),
        };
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

    /// Here and below, `None` means that the channel or the connection has ended. `seen` says why.
    async fn socket(&mut self, seen: &mut Seen) -> Option<&mut Socket> {
        if self.socket.is_none() && !seen.has(Role::Outage) {
            match Socket::open(&self.endpoint.broker).await {
                Ok(socket) => self.socket = Some(socket),
                Err(failure) if failure.found == "connection.close 530" => {
                    seen.obstacle = Some(format!(
                        "a connection is refused ({failure}); a lower --jobs needs fewer"
                    ));
                }
                Err(failure) => self.give_up(format!("no connection: {}", failure.found), seen),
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
        let channel: &mut Channel = self.channel.as_mut()?;
        match &method {
            Method::BasicConsume(consume) => {
                let queue: String = self.names.hide(&consume.queue.to_string_lossy());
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
        self.socket.as_mut()?.publish(WORK, message).await;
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
        let declare: Method<'static> = method!(queue::Declare {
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
            let event: amqp_wire::Event = self.socket.as_mut()?.next().await;
            let (amqp_wire::Event::Frame(frame), Some(method)) = (&event, event.method()) else {
                let text: String = if event.is_end() {
                    "the end of the connection".to_owned()
                } else {
                    event.to_string()
                };
                self.give_up(text, seen);
                return None;
            };
            let number: u16 = frame.channel;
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
                Method::ConnectionBlocked(blocked) => {
                    seen.obstacle = Some(format!("it has an alarm ({})", blocked.reason));
                    self.forget_connection();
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
        self.give_up("methods without end".to_owned(), seen);
        None
    }

    /// The broker closes this channel or the connection, or answers the client's close.
    async fn end(&mut self, number: u16, close: &Method<'static>, seen: &mut Seen) {
        if let Some(text) = limit::reached(close) {
            seen.obstacle = Some(format!(
                "a limit is reached ({text}); a lower --jobs needs less"
            ));
        }
        match (close, &mut self.socket) {
            (Method::ConnectionClose(_), Some(socket)) => {
                socket.send(0, method!(connection::CloseOk {})).await
            }
            (Method::ChannelClose(_), Some(socket)) => {
                socket.send(number, method!(channel::CloseOk {})).await
            }
            _ => {}
        }
        if number == PROBE {
            self.probe_is_open = false;
            return;
        }
        seen.note(&self.name, self.closing(close));
        seen.forget_consumers(&self.name);
        self.channel = None;
        if number == 0 {
            self.forget_connection();
        }
    }

    fn closing(&self, close: &Method<'static>) -> Event {
        let name: String = close.id().to_string();
        let (Method::ChannelClose(channel::Close {
            reply_code,
            reply_text,
            class_id,
            method_id,
            ..
        })
        | Method::ConnectionClose(connection::Close {
            reply_code,
            reply_text,
            class_id,
            method_id,
            ..
        })) = close
        else {
            return Event::new(Role::Answer, name);
        };
        // Erlang breaks a long value into lines, at places that depend on the names.
        let whole: String = self
            .names
            .hide(&reply_text.to_string_lossy())
            .lines()
            .map(str::trim_start)
            .collect();
        // The rest of such a text describes the configuration of the node.
        let deprecation: Option<&str> = whole
            .split_inclusive(probe::DEPRECATED)
            .next()
            .filter(|start| start.ends_with(probe::DEPRECATED));
        let is_fault = *reply_code == ReplyCode::INTERNAL_ERROR && deprecation.is_none();
        Event::new(
            if is_fault {
                Role::InternalError
            } else {
                Role::Refusal
            },
            name,
        )
        .with(
            Class::ReplyCode,
            "",
            format!("{} at method {class_id}.{method_id}:", reply_code.0),
        )
        .with(Class::ReplyText, "", deprecation.unwrap_or(&whole))
    }

    fn give_up(&mut self, reason: String, seen: &mut Seen) {
        seen.note(&self.name, Event::new(Role::Outage, reason));
        self.forget_connection();
    }

    fn forget_connection(&mut self) {
        (self.socket, self.channel, self.probe_is_open) = (None, None, false);
    }

    async fn note(&mut self, method: &Method<'static>, seen: &mut Seen) -> Option<()> {
        let mut message = Message::default();
        if method.id().carries_content() {
            let Some((properties, body)) = self.socket.as_mut()?.content(WORK).await else {
                self.give_up(format!("{} with broken content", method.id()), seen);
                return None;
            };
            (message.properties, message.body) = (properties, body.into());
        }
        // RabbitMQ 4.0 can deliver to the last channel with this number after its close-ok.
        let channel: &mut Channel = self.channel.as_mut()?;
        let lane: String = channel.lane(&self.name, method);
        let mut confirmed: Vec<u64> = Vec::new();
        for event in channel.observe(Side::Server, method.clone()) {
            match event {
                observer::Event::PublishEnded(publish) => confirmed.extend(publish.number),
                observer::Event::Delivered(delivery) => {
                    let (step, lane, message) = (self.step, lane.clone(), message.clone());
                    channel.received.insert(
                        delivery.tag,
                        Held {
                            step,
                            lane,
                            tag: delivery.tag,
                            message,
                        },
                    );
                }
                _ => {}
            }
        }
        for mut event in events(channel, method, &message, confirmed) {
            event.text = self.names.hide(&event.text);
            for ((_, name), value) in &mut event.details {
                let is_user =
                    name == "user-id" && *value == format!("{:?}", short(&self.names.user));
                *value = if is_user {
                    "USER".to_owned()
                } else {
                    self.names.hide(value)
                };
            }
            seen.note(&lane, event);
        }
        Some(())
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
    let answer = Event::new(Role::Answer, method.id().to_string());
    vec![match method {
        Method::BasicDeliver(basic::Deliver {
            delivery_tag,
            redelivered,
            exchange,
            routing_key,
            ..
        })
        | Method::BasicGetOk(basic::GetOk {
            delivery_tag,
            redelivered,
            exchange,
            routing_key,
            ..
        }) => {
            let mut event: Event = content("", exchange, routing_key).with(
                Class::Delivery,
                "redelivered",
                redelivered,
            );
            if let Some(remark) = channel.count(*delivery_tag) {
                event = event.with(Class::Delivery, "delivery-tag", remark);
            }
            match method {
                Method::BasicGetOk(ok) => {
                    event.with(Class::Count, "message-count", ok.message_count)
                }
                _ => event,
            }
        }
        Method::BasicReturn(returned) => {
            content(" back", &returned.exchange, &returned.routing_key)
                .with(
                    Class::ReplyCode,
                    "",
                    format!("with {}", returned.reply_code.0),
                )
                .with(Class::ReplyText, "", &returned.reply_text)
        }
        // One event for each publish, however the broker has grouped the confirms. The number in
        // the frame counts even if it was not open.
        Method::BasicAck(basic::Ack { delivery_tag, .. })
        | Method::BasicNack(basic::Nack { delivery_tag, .. }) => {
            confirmed.push(*delivery_tag);
            confirmed.dedup();
            let confirm = |number: &u64| {
                Event::new(
                    Role::Confirm,
                    format!("{} for publish {number}", method.id()),
                )
            };
            return confirmed.iter().map(confirm).collect();
        }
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
