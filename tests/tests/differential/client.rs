//! Plays steps on one working channel of the harness's `RawClient`. It notes what it receives, and
//! opens again what was closed.

use std::net::SocketAddr;

use amqp_codec::basic::Properties;
use amqp_codec::observer::{self, Side};
use amqp_codec::{Frame, Method, ShortStr, basic, channel, confirm, connection, queue, tx};
use amqp_tests::RawClient;
use amqp_tests::wire::Event;

use crate::seen::{self, Seen};
use crate::sequence::Mode;
use crate::working::{Channel, Held, WORK};

/// The channel that asks for the counts of queues.
const PROBE: u16 = 2;

pub(crate) struct Client {
    pub(crate) name: String,
    pub(crate) channel: Option<Channel>,
    pub(crate) step: usize,
    address: SocketAddr,
    prefix: String,
    mode: Mode,
    raw: Option<RawClient>,
    probe_is_open: bool,
}

impl Client {
    pub(crate) fn new(name: String, address: SocketAddr, prefix: &str, mode: Mode) -> Self {
        let prefix = prefix.to_owned();
        Self {
            name,
            channel: None,
            step: 0,
            address,
            prefix,
            mode,
            raw: None,
            probe_is_open: false,
        }
    }

    async fn raw(&mut self) -> &mut RawClient {
        if self.raw.is_none() {
            let mut raw = RawClient::open(self.address, "/").await;
            raw.forget_transcript();
            self.raw = Some(raw);
        }
        self.raw.as_mut().expect("it was just opened")
    }

    async fn open(&mut self) -> &mut Channel {
        if self.channel.is_none() {
            let mode = self.mode;
            let raw = self.raw().await;
            raw.send(WORK, channel::Open::default()).await;
            // RabbitMQ 4.0 can deliver to the last channel with this number after its close-ok.
            let is_open_ok = |method: &Method<'_>| matches!(method, Method::ChannelOpenOk(_));
            while let event @ Event::Frame(_) = raw.next_on(WORK).await
                && !event.method().is_some_and(|method| is_open_ok(&method))
            {}
            match mode {
                Mode::Plain => {}
                Mode::Confirms => {
                    _ = raw
                        .call::<confirm::SelectOk>(WORK, confirm::Select::default())
                        .await
                }
                Mode::Transactions => {
                    _ = raw.call::<tx::SelectOk>(WORK, tx::Select::default()).await
                }
            }
        }
        self.channel.get_or_insert_with(|| Channel::new(self.mode))
    }

    pub(crate) async fn send(&mut self, method: Method<'static>, seen: &mut Seen) {
        let prefix = self.prefix.clone();
        let channel = self.open().await;
        match &method {
            Method::BasicConsume(consume) => {
                let queue = seen::plain(&consume.queue.to_string_lossy(), &prefix);
                channel
                    .consumers
                    .insert((&consume.consumer_tag).into(), queue);
            }
            Method::BasicQos(qos) => channel.shares_limit = qos.global && qos.prefetch_count > 0,
            _ => {}
        }
        channel.sends(&method);
        // Nothing may follow these before their answer.
        let waits = matches!(
            method,
            Method::TxCommit(_) | Method::ChannelClose(_) | Method::ConnectionClose(_)
        );
        let number = if matches!(method, Method::ConnectionClose(_)) {
            0
        } else {
            WORK
        };
        let mut bytes = Vec::new();
        let frame = Frame::Method {
            channel: number,
            method,
        };
        frame.encode(&mut bytes).expect("the method fits a frame");
        self.raw().await.send_bytes(bytes).await;
        if waits {
            self.read(number, seen).await;
        }
    }

    pub(crate) async fn publish(
        &mut self,
        publish: basic::Publish<'_>,
        properties: &Properties<'_>,
        body: &str,
    ) {
        let channel = self.open().await;
        channel.observe(Side::Client, publish.clone().into());
        self.raw()
            .await
            .send_content(WORK, publish, properties, body.as_bytes())
            .await;
    }

    /// Reads what the channel has sent so far. channel.flow changes nothing, and no step uses it.
    pub(crate) async fn catch_up(&mut self, seen: &mut Seen) {
        if self.channel.is_some() {
            self.raw()
                .await
                .send(
                    WORK,
                    channel::Flow {
                        active: true,
                        ..Default::default()
                    },
                )
                .await;
            self.read(WORK, seen).await;
        }
    }

    /// The numbers of ready messages and of consumers, or `None` if the queue cannot be asked.
    pub(crate) async fn probe(
        &mut self,
        queue: ShortStr<'static>,
        seen: &mut Seen,
    ) -> Option<(u32, u32)> {
        if !self.probe_is_open {
            self.raw().await.open_channel(PROBE).await;
            self.probe_is_open = true;
        }
        self.raw()
            .await
            .send(
                PROBE,
                queue::Declare {
                    queue,
                    passive: true,
                    ..Default::default()
                },
            )
            .await;
        match self.read(PROBE, seen).await? {
            Method::QueueDeclareOk(ok) => Some((ok.message_count, ok.consumer_count)),
            _ => None,
        }
    }

    pub(crate) async fn close(&mut self) {
        if self.raw.is_some() {
            self.raw().await.send(0, connection::Close::default()).await;
            self.read(0, &mut Seen::default()).await;
        }
    }

    /// Notes all events until the awaited channel answers or ends.
    async fn read(&mut self, awaited: u16, seen: &mut Seen) -> Option<Method<'static>> {
        loop {
            let event = self.raw().await.next().await;
            let (Event::Frame(frame), Some(method)) = (&event, event.method()) else {
                seen.note(&self.name, event.to_string());
                self.forget_connection();
                return None;
            };
            let number = frame.channel;
            match &method {
                Method::ConnectionClose(_) | Method::ConnectionCloseOk(_) => {
                    if matches!(method, Method::ConnectionClose(_)) {
                        self.raw()
                            .await
                            .send(0, connection::CloseOk::default())
                            .await;
                    }
                    self.note(&method, seen).await;
                    seen.forget_consumers(&self.name);
                    self.forget_connection();
                    return None;
                }
                Method::ChannelClose(_) | Method::ChannelCloseOk(_) => {
                    if matches!(method, Method::ChannelClose(_)) {
                        self.raw()
                            .await
                            .send(number, channel::CloseOk::default())
                            .await;
                    }
                    if number == PROBE {
                        self.probe_is_open = false;
                    } else {
                        self.note(&method, seen).await;
                        seen.forget_consumers(&self.name);
                        self.channel = None;
                    }
                }
                Method::TxCommitOk(_) => self.note(&method, seen).await,
                Method::ChannelFlowOk(_) => {}
                _ if number == PROBE => {}
                _ => {
                    self.note(&method, seen).await;
                    continue;
                }
            }
            if number == awaited {
                return Some(method);
            }
        }
    }

    fn forget_connection(&mut self) {
        (self.raw, self.channel, self.probe_is_open) = (None, None, false);
    }

    async fn note(&mut self, method: &Method<'static>, seen: &mut Seen) {
        let (mut body, mut message) = (String::new(), String::new());
        if matches!(
            method,
            Method::BasicDeliver(_) | Method::BasicGetOk(_) | Method::BasicReturn(_)
        ) {
            // The method in the content does not matter here.
            let content = self
                .raw()
                .await
                .content_of(WORK, basic::Deliver::default())
                .await;
            body = content.body.escape_ascii().to_string();
            message = seen::message(&content.properties, &content.body);
        }
        let mut closed = Channel::default();
        let channel = self.channel.as_mut().unwrap_or(&mut closed);
        let lane = channel.lane(&self.name, method);
        let mut confirmed: Vec<u64> = Vec::new();
        for event in channel.observe(Side::Server, method.clone()) {
            match event {
                observer::Event::PublishEnded(publish) => confirmed.extend(publish.number),
                observer::Event::Delivered(delivery) => {
                    let held = Held {
                        step: self.step,
                        lane: lane.clone(),
                        tag: delivery.tag,
                        body: body.clone(),
                    };
                    channel.received.insert(delivery.tag, held);
                }
                _ => {}
            }
        }
        let events = match method {
            Method::BasicDeliver(deliver) => {
                let route = route(deliver.redelivered, &deliver.exchange, &deliver.routing_key);
                vec![format!(
                    "deliver {message} {route}{}",
                    channel.count(deliver.delivery_tag)
                )]
            }
            Method::BasicGetOk(ok) => {
                let route = route(ok.redelivered, &ok.exchange, &ok.routing_key);
                vec![format!(
                    "get-ok {message} {route} left={}{}",
                    ok.message_count,
                    channel.count(ok.delivery_tag)
                )]
            }
            Method::BasicReturn(_) => vec![format!("{} {message}", seen::method(method))],
            Method::BasicAck(ack) => confirms("ack", ack.delivery_tag, confirmed),
            Method::BasicNack(nack) => confirms("nack", nack.delivery_tag, confirmed),
            Method::BasicCancel(basic::Cancel { consumer_tag, .. })
            | Method::BasicCancelOk(basic::CancelOk { consumer_tag }) => {
                channel.consumers.remove(&String::from(consumer_tag));
                vec![seen::method(method)]
            }
            // RabbitMQ counts the messages of a stream every few seconds.
            Method::QueueDeclareOk(ok) if ok.queue.to_string_lossy().contains("stream") => {
                vec![seen::method(
                    &queue::DeclareOk {
                        message_count: 0,
                        ..ok.clone()
                    }
                    .into(),
                )]
            }
            Method::ChannelClose(channel::Close {
                reply_code,
                reply_text,
                class_id,
                method_id,
            })
            | Method::ConnectionClose(connection::Close {
                reply_code,
                reply_text,
                class_id,
                method_id,
            }) => {
                // The rest of this text describes the configuration of the node.
                let text = reply_text.to_string_lossy();
                let text = text
                    .split_inclusive("` is deprecated.")
                    .next()
                    .unwrap_or_default();
                vec![format!(
                    "{} {reply_code} {text:?} at {class_id}.{method_id}",
                    method.id()
                )]
            }
            _ => vec![seen::method(method)],
        };
        events
            .into_iter()
            .for_each(|event| seen.note(&lane, seen::plain(&event, &self.prefix)));
    }
}

fn route(redelivered: bool, exchange: &ShortStr<'_>, key: &ShortStr<'_>) -> String {
    let again = if redelivered { " redelivered" } else { "" };
    format!(
        "via={}/{}{again}",
        exchange.to_string_lossy(),
        key.to_string_lossy()
    )
}

/// One event for each publish, however the broker has grouped the confirms. The number in the frame
/// counts even if it was not open.
fn confirms(outcome: &str, named: u64, mut numbers: Vec<u64>) -> Vec<String> {
    numbers.push(named);
    numbers.dedup();
    numbers
        .iter()
        .map(|number| format!("{outcome} {number}"))
        .collect()
}
