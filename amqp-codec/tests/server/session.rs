//! A client and a broker around one connection.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_codec::content::{Assembler, Received};
use amqp_codec::server::{
    Batch, ChannelId, Config, Connection, ConsumerId, Delivered, Event, Feature, Input, Message,
    Publish, Redelivered,
};
use amqp_codec::{
    Limits, Method, MethodFields, RawFrame, ShortStr, Table, Value, basic, channel, connection,
    content, frame,
};
use bytes::Buf;

/// Where the client's connection.open-ok came from: the broker keeps a number for each delivery.
pub(crate) struct Session {
    pub(crate) connection: Connection<u32>,
    pub(crate) now: Instant,
    input: Input,
    channels: BTreeMap<u16, Assembler<Method<'static>>>,
}

/// A method from the server, with the body of its content.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Sent {
    channel: u16,
    method: Method<'static>,
    body: Option<Vec<u8>>,
}

/// A method that the server is to send.
pub(crate) fn on(channel: u16, method: impl Into<Method<'static>>) -> Sent {
    Sent {
        channel,
        method: method.into(),
        body: None,
    }
}

impl Sent {
    pub(crate) fn with(self, body: &str) -> Self {
        let body = Some(body.into());
        Sent { body, ..self }
    }
}

impl Session {
    /// A connection that was just accepted.
    pub(crate) fn accepted(config: Config) -> Self {
        let now = Instant::now();
        Self::around(Connection::accept(Arc::new(config), now), now)
    }

    fn around((connection, input): (Connection<u32>, Input), now: Instant) -> Self {
        Session {
            connection,
            now,
            input,
            channels: BTreeMap::new(),
        }
    }

    /// An open connection of a client with RabbitMQ's capabilities, and channel 1.
    pub(crate) fn open() -> Self {
        Self::open_with(Config::default())
    }

    pub(crate) fn open_with(config: Config) -> Self {
        let mut session = Self::opened_as(config, capabilities());
        session.call(1, channel::Open::default(), channel::OpenOk::default());
        session
    }

    /// Like [`open`](Self::open), with an id and the settings of [`late`].
    pub(crate) fn open_with_id(id: u64) -> Self {
        let now = Instant::now();
        let accepted = Connection::accept_with_id(Arc::new(late()), id, now);
        let mut session = Self::around(accepted, now)
            .log_in(capabilities())
            .finish_handshake();
        session.call(1, channel::Open::default(), channel::OpenOk::default());
        session
    }

    /// A connection that expects tune-ok, of a client with these properties.
    pub(crate) fn logged_in(config: Config, client_properties: Table<'static>) -> Self {
        Self::accepted(config).log_in(client_properties)
    }

    fn log_in(mut self, client_properties: Table<'static>) -> Self {
        self.bytes(b"AMQP\x00\x00\x09\x01");
        self.quiet();
        self.send(0, start_ok(client_properties));
        assert!(matches!(self.event(), Event::Login(_)));
        self.connection.accept_login();
        self
    }

    /// An open connection of a client with these properties.
    pub(crate) fn opened_as(config: Config, client_properties: Table<'static>) -> Self {
        Self::logged_in(config, client_properties).finish_handshake()
    }

    fn finish_handshake(mut self) -> Self {
        self.send(0, tune_ok());
        self.send(0, open_host());
        assert!(matches!(self.event(), Event::Open { .. }));
        self.connection.accept_open();
        let expected = ["connection.start", "connection.tune", "connection.open-ok"];
        assert_eq!(self.names(), expected);
        self
    }

    /// Starts a consumer on channel 1 and delivers messages to it. For each, the broker keeps its number.
    pub(crate) fn consume_messages(&mut self, count: u32) {
        let consumer = self.consumer(1, consume("c"));
        for keep in 1..=count {
            let delivered =
                self.connection
                    .deliver(consumer, &message("m"), Redelivered(false), keep);
            assert_eq!(delivered, Delivered::Unsettled);
        }
        let expected = (1..=count).map(|tag| on(1, deliver("c", tag.into())).with("m"));
        assert_eq!(self.sent(), Vec::from_iter(expected));
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.input.buffer().extend_from_slice(bytes);
    }

    pub(crate) fn send(&mut self, channel: u16, method: impl MethodFields) {
        frame::encode_method(channel, &method, self.input.buffer()).expect("a buffer has room");
    }

    pub(crate) fn send_any(&mut self, channel: u16, method: &Method<'_>) {
        let buffer = self.input.buffer();
        method
            .encode_frame(channel, buffer)
            .expect("a buffer has room");
    }

    /// Publishes to the default exchange.
    pub(crate) fn publish(&mut self, channel: u16, key: &str, body: &str) {
        let publish = basic::Publish {
            routing_key: name(key),
            ..Default::default()
        };
        self.publish_as(channel, publish, &basic::Properties::EMPTY, body.as_bytes());
    }

    pub(crate) fn publish_as(
        &mut self,
        channel: u16,
        publish: basic::Publish<'_>,
        properties: &basic::Properties<'_>,
        body: &[u8],
    ) {
        let buffer = self.input.buffer();
        content::encode(channel, &publish, properties, body, 4096, buffer)
            .expect("a buffer has room");
    }

    pub(crate) fn next(&mut self) -> Option<Event<u32>> {
        self.connection.poll(&mut self.input, self.now)
    }

    /// The next event; there has to be one.
    pub(crate) fn event(&mut self) -> Event<u32> {
        self.next().expect("an event")
    }

    pub(crate) fn events(&mut self) -> Vec<Event<u32>> {
        std::iter::from_fn(|| self.next()).collect()
    }

    /// There is nothing to tell the broker.
    #[track_caller]
    pub(crate) fn quiet(&mut self) {
        let event = self.next();
        assert!(event.is_none(), "{event:?}");
    }

    /// All that there is to tell the broker is the end of this many channels.
    #[track_caller]
    pub(crate) fn channels_end(&mut self, count: usize) {
        let events = self.events();
        let is_end = |event| matches!(event, &Event::ChannelClosed { .. });
        assert!(
            events.len() == count && events.iter().all(is_end),
            "{events:?}"
        );
    }

    /// All that the server has sent, as bytes.
    pub(crate) fn output(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut batch = Batch::new();
        loop {
            self.connection.take_output(&mut batch, self.now);
            if batch.is_empty() {
                return bytes;
            }
            while batch.has_remaining() {
                bytes.extend_from_slice(batch.chunk());
                batch.advance(batch.chunk().len());
            }
        }
    }

    /// All methods that the server has sent. A heartbeat or a part of a message fails the test.
    pub(crate) fn sent(&mut self) -> Vec<Sent> {
        let bytes = self.output();
        let limits = Limits::default();
        let mut rest = &bytes[..];
        let mut sent = Vec::new();
        while let Some((frame, len)) = RawFrame::parse(rest, &limits).expect("valid frames") {
            rest = &rest[len..];
            assert_ne!(frame.kind, frame::HEARTBEAT);
            let channel = self.channels.entry(frame.channel).or_default();
            let received = channel.receive(&frame, &limits).expect("frames in order");
            let (method, body) = match received {
                None => continue,
                Some(Received::Method(method)) => (method.into_owned(), None),
                Some(Received::Content(content)) => {
                    let body = content.body().to_vec();
                    (content.method, Some(body))
                }
            };
            let channel = frame.channel;
            sent.push(Sent {
                channel,
                method,
                body,
            });
        }
        assert!(rest.is_empty(), "the server sends whole frames");
        assert!(
            self.channels.values().all(Assembler::is_idle),
            "the server sends whole messages"
        );
        sent
    }

    /// Sends a method that the connection answers by itself.
    #[track_caller]
    pub(crate) fn call(
        &mut self,
        channel: u16,
        method: impl MethodFields,
        reply: impl Into<Method<'static>>,
    ) {
        self.send(channel, method);
        self.quiet();
        assert_eq!(self.sent(), [on(channel, reply)]);
    }

    pub(crate) fn published(&mut self) -> Publish {
        match self.event() {
            Event::Publish(publish) => publish,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn requested(&mut self) -> (ChannelId, Method<'static>) {
        match self.event() {
            Event::Request { channel, method } => (channel, method),
            other => panic!("{other:?}"),
        }
    }

    /// A consumer that the broker accepts.
    pub(crate) fn consumer(&mut self, channel: u16, consume: basic::Consume<'_>) -> ConsumerId {
        let tag = consume.consumer_tag.clone().into_owned();
        self.send(channel, consume);
        let Event::Consume { consumer, .. } = self.event() else {
            panic!("no consumer");
        };
        self.connection.accept_consumer(consumer);
        self.quiet();
        let consume_ok = basic::ConsumeOk { consumer_tag: tag };
        assert_eq!(self.sent(), [on(channel, consume_ok)]);
        consumer
    }

    /// Fails the test unless the only event is room for this consumer.
    #[track_caller]
    pub(crate) fn room_for(&mut self, consumer: ConsumerId) {
        assert_eq!(
            shown(self.events()),
            shown([Event::<u32>::Room { consumer }])
        );
    }

    /// The names of all methods that the server has sent.
    pub(crate) fn names(&mut self) -> Vec<String> {
        self.sent()
            .iter()
            .map(|sent| sent.method.id().to_string())
            .collect()
    }

    /// The code of connection.close, which must be all that the server has sent.
    #[track_caller]
    pub(crate) fn close_code(&mut self) -> u16 {
        match &self.sent()[..] {
            [
                Sent {
                    method: Method::ConnectionClose(close),
                    ..
                },
            ] => close.reply_code.0,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn after(&mut self, time: Duration) {
        self.now += time;
    }
}

/// The settings of a broker that answers late.
pub(crate) fn late() -> Config {
    Config::new(&[Feature::Transactions, Feature::Flow])
}

pub(crate) fn name(text: &str) -> ShortStr<'_> {
    text.try_into().expect("a short name")
}

/// A consumer of the queue `q`.
pub(crate) fn consume(tag: &str) -> basic::Consume<'_> {
    basic::Consume {
        queue: name("q"),
        consumer_tag: name(tag),
        ..Default::default()
    }
}

pub(crate) fn message(body: &str) -> Message {
    let body = bytes::Bytes::copy_from_slice(body.as_bytes());
    Message::new(&name(""), &name("q"), &basic::Properties::EMPTY, body)
}

/// What the client is sent for [`message`].
pub(crate) fn deliver(tag: &'static str, delivery_tag: u64) -> basic::Deliver<'static> {
    basic::Deliver {
        consumer_tag: name(tag),
        delivery_tag,
        routing_key: name("q"),
        ..Default::default()
    }
}

pub(crate) fn ack(delivery_tag: u64, multiple: bool) -> basic::Ack {
    basic::Ack {
        delivery_tag,
        multiple,
        ..Default::default()
    }
}

pub(crate) fn start_ok(client_properties: Table<'static>) -> connection::StartOk<'static> {
    connection::StartOk {
        client_properties,
        mechanism: name("PLAIN"),
        response: "\0guest\0secret".into(),
        locale: name("en_US"),
    }
}

pub(crate) fn tune_ok() -> connection::TuneOk {
    connection::TuneOk {
        channel_max: 2047,
        frame_max: 8192,
        heartbeat: 60,
    }
}

pub(crate) fn open_host() -> connection::Open<'static> {
    connection::Open {
        virtual_host: name("/"),
        ..Default::default()
    }
}

pub(crate) fn capabilities() -> Table<'static> {
    let all = [
        "authentication_failure_close",
        "connection.blocked",
        "consumer_cancel_notify",
    ];
    let all = Table::try_from_iter(all.map(|name| (name, true))).expect("short names");
    Table::try_from_iter([("capabilities", Value::from(all))]).expect("short names")
}

/// The only method closes the connection, with this code and text.
#[track_caller]
pub(crate) fn assert_closed(sent: &[Sent], code: u16, text: &str) {
    match sent {
        [
            Sent {
                channel: 0,
                method: Method::ConnectionClose(close),
                ..
            },
        ] => {
            assert_eq!(
                (close.reply_code.0, &*close.reply_text.to_string()),
                (code, text)
            );
        }
        _ => panic!("{sent:?}"),
    }
}

/// The only method closes channel 1, with this code and text.
#[track_caller]
pub(crate) fn assert_channel_closed(sent: &[Sent], code: u16, text: &str) {
    match sent {
        [
            Sent {
                channel: 1,
                method: Method::ChannelClose(close),
                ..
            },
        ] => {
            assert_eq!(
                (close.reply_code.0, &*close.reply_text.to_string()),
                (code, text)
            );
        }
        _ => panic!("{sent:?}"),
    }
}

/// The debug form of events, for comparison.
pub(crate) fn shown(events: impl Debug) -> String {
    format!("{events:?}")
}
