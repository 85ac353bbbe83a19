//! `Debug` shows no password, body or header value. The test is here because this package sees the
//! codec, the client, the broker and the trace tool.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Instant;

use amqp_broker::Broker;
use amqp_client::proto::Challenge;
use amqp_client::{Connection, Message};
use amqp_codec::content::{self, SmallContent};
use amqp_codec::conversation::Action;
use amqp_codec::link::handshake::{ClientHandshake, ClientStep};
use amqp_codec::link::{Backlog, Input, Outgoing};
use amqp_codec::observer::{Observer, Side};
use amqp_codec::{
    Assembler, ContentHeader, Frame, Limits, MethodId, OwnedFrame, RawFrame, basic, channel,
    connection, server, short, table,
};
use amqp_trace::Described;
use bytes::Bytes;

const MARKER: &str = "xyzzy";

/// The names of the types that show the marker.
#[derive(Default)]
struct Leaks(Vec<&'static str>);

impl Leaks {
    fn check<T: Debug>(&mut self, value: &T) {
        let numbers = format!("{:?}", MARKER.as_bytes());
        let text = format!("{value:?}");
        if text.contains(MARKER) || text.contains(numbers.trim_matches(['[', ']'])) {
            self.0.push(std::any::type_name::<T>());
        }
    }
}

#[tokio::test]
async fn no_type_shows_the_marker() {
    let mut leaks = Leaks::default();
    frames(&mut leaks);
    contents(&mut leaks);
    links(&mut leaks);
    server_side(&mut leaks);
    capture(&mut leaks);
    client_and_broker(&mut leaks).await;

    leaks.0.sort_unstable();
    leaks.0.dedup();
    assert!(leaks.0.is_empty(), "{:#?}", leaks.0);
}

fn method(channel: u16, method: impl Into<amqp_codec::Method<'static>>) -> Frame<'static> {
    let method = method.into();
    Frame::Method { channel, method }
}

fn login() -> Frame<'static> {
    let start_ok = connection::StartOk {
        mechanism: short!("PLAIN"),
        response: format!("\0app\0{MARKER}").into(),
        ..Default::default()
    };
    method(0, start_ok)
}

fn challenge() -> Frame<'static> {
    let challenge = MARKER.into();
    method(0, connection::Secure { challenge })
}

fn properties() -> basic::Properties<'static> {
    basic::Properties {
        headers: Some(table! { "token" => MARKER }.into()),
        ..Default::default()
    }
}

/// The header of a body that is the marker, repeated.
fn header(repeats: usize) -> Frame<'static> {
    let header = ContentHeader {
        body_size: (repeats * MARKER.len()) as u64,
        properties: properties(),
        ..Default::default()
    };
    Frame::Header { channel: 1, header }
}

fn body() -> Frame<'static> {
    let payload = MARKER.as_bytes();
    Frame::Body {
        channel: 1,
        payload,
    }
}

fn encoded(frame: &Frame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes).unwrap();
    bytes
}

fn frames(leaks: &mut Leaks) {
    let limits = Limits::default();
    for frame in [login(), challenge(), header(1), body()] {
        let bytes = encoded(&frame);
        leaks.check(&frame);
        leaks.check(&RawFrame::parse(&bytes, &limits).unwrap().unwrap().0);
        leaks.check(&OwnedFrame::try_from(frame.clone()).unwrap());
        leaks.check(&frame.clone().into_owned());
        leaks.check(&Described::new(&frame));

        let mut input = Input::new(limits, MethodId::BASIC_PUBLISH);
        input.buffer().extend_from_slice(&bytes);
        leaks.check(&input);
        assert!(input.decode(1, |frame, _| leaks.check(&frame)).unwrap());
        leaks.check(&Action::Send(0, bytes));
    }
}

fn contents(leaks: &mut Leaks) {
    let limits = Limits::default();
    let payload = |frame| OwnedFrame::try_from(frame).unwrap().payload;
    leaks.check(&SmallContent::new(&payload(header(1)), MARKER.as_bytes(), &limits).unwrap());

    // The assembler keeps small and large bodies in different places.
    for repeats in [2, 100_000] {
        let Frame::Header {
            header: announced, ..
        } = header(repeats)
        else {
            unreachable!()
        };
        leaks.check(&announced);
        let mut assembler = Assembler::new();
        assembler.start((), &[]).unwrap();
        assembler
            .header(&announced, &payload(header(repeats)), &limits)
            .unwrap();
        assembler.body(MARKER.as_bytes(), None).unwrap();
        leaks.check(&assembler);
    }
    leaks.check(&content::Content::new((), &[], &properties(), MARKER.into()).unwrap());
}

fn links(leaks: &mut Leaks) {
    let (mut outgoing, mut backlog) = (Outgoing::new(1 << 20, 1 << 20), Backlog::default());
    let large = Bytes::from(MARKER.repeat(100_000));
    for _ in 0..2 {
        let encode = |frames: &mut Vec<u8>| frames.extend(encoded(&header(100_000)));
        outgoing.content(1, &mut backlog, None, encode, &large);
    }
    leaks.check(&outgoing);
    leaks.check(&backlog);

    let mut handshake = ClientHandshake::new();
    let start = connection::Start {
        version_minor: 9,
        mechanisms: "PLAIN".into(),
        locales: "en_US".into(),
        ..Default::default()
    };
    handshake.receive(&method(0, start));
    handshake.log_in_plain("app", MARKER);
    leaks.check(&handshake);
    leaks.check(&handshake.step().unwrap());
    handshake.receive(&challenge());
    leaks.check(&handshake);
    let step = handshake.step().unwrap();
    assert!(matches!(step, ClientStep::Challenge(_)));
    leaks.check(&step);
    leaks.check(&Challenge::Secure(MARKER.into()));
}

fn server_side(leaks: &mut Leaks) {
    let now = Instant::now();
    let (mut connection, mut input) = server::Connection::<()>::accept(Arc::default(), now);
    input.buffer().extend_from_slice(b"AMQP\0\0\x09\x01");
    let mut observer = Observer::default();
    let tune_ok = connection::TuneOk {
        channel_max: 1,
        frame_max: 4096,
        heartbeat: 0,
    };

    let mut has_published = false;
    for frame in [
        login(),
        method(0, tune_ok),
        method(0, connection::Open::default()),
        method(1, channel::Open::default()),
        method(1, basic::Publish::default()),
        header(2),
        body(),
        body(),
    ] {
        leaks.check(&observer.observe(Side::Client, &frame, now.elapsed()));
        leaks.check(&observer);
        input.buffer().extend_from_slice(&encoded(&frame));
        while let Some(event) = connection.poll(&mut input, now) {
            leaks.check(&event);
            leaks.check(&connection);
            match event {
                server::Event::Login(_) => connection.accept_login(),
                server::Event::Open { .. } => connection.accept_open(),
                server::Event::Publish(_) => has_published = true,
                other => panic!("{other:?}"),
            }
        }
        leaks.check(&connection);
    }
    assert!(has_published);
}

fn capture(leaks: &mut Leaks) {
    let file = include_bytes!("captures/lo-ipv4.pcap");
    // The file's header, and the start of a record that waits for its end.
    let bytes = [&file[..24 + 16], MARKER.as_bytes()].concat();
    let mut reader = amqp_capture::Reader::new(Limits::default());
    reader.read(&bytes, &mut |_| {}).unwrap();
    leaks.check(&reader);
}

async fn client_and_broker(leaks: &mut Leaks) {
    let builder = Broker::builder().user("app", MARKER);
    leaks.check(&builder);
    let broker = builder.start().await.unwrap();
    broker.add_password("guest", MARKER);
    let queue = broker.queue("orders");
    queue.declare();

    let url = format!("amqp://guest:{MARKER}@{}", broker.address());
    let connection = Connection::open(url).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let channel = channel.confirm_select().await.unwrap();
    let message = Message::new(MARKER).header("token", MARKER).mandatory();
    leaks.check(&message);
    for key in ["orders", "orders", "nowhere"] {
        leaks.check(
            &channel
                .publish("", key, message.clone())
                .await
                .unwrap()
                .await,
        );
    }
    let got = channel.get("orders").await.unwrap().unwrap();

    leaks.check(&got);
    leaks.check(&connection);
    leaks.check(&channel);
    leaks.check(&queue.messages()[0]);
    leaks.check(&queue);
    leaks.check(&broker.clients());
    leaks.check(&broker);
}
