//! Tests of the features that brokers and proxies need: assembling messages, relaying messages, and mapping errors to
//! reply codes.

use amqp_codec::basic::{self, Properties};
use amqp_codec::content::{self, Content, Received};
use amqp_codec::{
    Assembler, ContentError, DecodeErrorKind, Frame, Limits, Method, MethodFields, MethodId,
    OwnedFrame, RawFrame, RawTable, ReplyCode, channel, exchange, frame, queue, short,
};
use bytes::Bytes;

/// The id of a method, and the message body if the method carries content.
type Item = (MethodId, Option<Vec<u8>>);

/// Feeds the frames in `wire` to an assembler. Returns the methods and bodies received before the first error, and the
/// reply code of that error, if any.
fn received(wire: &[u8], limits: &Limits) -> (Vec<Item>, Option<ReplyCode>) {
    let mut channel = Assembler::new();
    let mut found = Vec::new();
    let mut rest = wire;
    while let Some((raw, len)) = RawFrame::parse(rest, limits).expect("frames") {
        rest = &rest[len..];
        match channel.receive(&raw, limits) {
            Ok(None) => {}
            Ok(Some(Received::Method(method))) => found.push((method.id(), None)),
            Ok(Some(Received::Content(content))) => {
                found.push((content.method.id(), Some(content.body().to_vec())));
            }
            Err(error) => return (found, Some(error.reply_code())),
        }
    }
    (found, None)
}

fn method(method: &impl MethodFields) -> Vec<u8> {
    let mut wire = Vec::new();
    frame::encode_method(1, method, &mut wire).expect("a vector has room");
    wire
}

fn publish(body: &[u8]) -> Vec<u8> {
    let (publish, none) = (basic::Publish::default(), Properties::EMPTY);
    let mut wire = Vec::new();
    content::encode(1, &publish, &none, body, 4096, &mut wire).expect("a vector has room");
    wire
}

#[test]
fn receive_handles_method_header_and_body_frames() {
    let limits = Limits::server(4096);
    let long = vec![7; 10_000];
    let wire = [
        method(&channel::Open::default()),
        publish(&long),
        publish(b""),
    ]
    .concat();
    let expected = vec![
        (MethodId::CHANNEL_OPEN, None),
        (MethodId::BASIC_PUBLISH, Some(long)),
        (MethodId::BASIC_PUBLISH, Some(Vec::new())),
    ];
    assert_eq!(received(&wire, &limits), (expected, None));
}

#[test]
fn a_frame_out_of_order_fails_with_a_reply_code() {
    let limits = Limits::server(4096);
    let publish_frame = method(&basic::Publish::default());
    for (next, code) in [
        (
            method(&channel::Close::default()),
            ReplyCode::UNEXPECTED_FRAME,
        ),
        (
            method(&basic::Publish::default()),
            ReplyCode::UNEXPECTED_FRAME,
        ),
        (
            b"\x03\0\x01\0\0\0\x01x\xce".to_vec(),
            ReplyCode::UNEXPECTED_FRAME,
        ),
        (
            b"\x02\0\x01\0\0\0\x01x\xce".to_vec(),
            ReplyCode::SYNTAX_ERROR,
        ),
        (b"\x08\0\x01\0\0\0\0\xce".to_vec(), ReplyCode::FRAME_ERROR),
    ] {
        let wire = [&publish_frame[..], &next].concat();
        assert_eq!(
            received(&wire, &limits),
            (Vec::new(), Some(code)),
            "{next:?}"
        );
    }
}

#[test]
fn a_frame_that_fails_to_decode_names_its_method() {
    // The payload is a truncated queue.declare.
    let payload = b"\0\x32\0\x0a\0";
    let raw = RawFrame {
        kind: frame::METHOD,
        channel: 1,
        payload,
    };
    assert!(raw.decode(&Limits::default()).is_err());
    assert_eq!(raw.method_id(), Some(MethodId::QUEUE_DECLARE));
    let header = RawFrame {
        kind: frame::HEADER,
        ..raw
    };
    assert_eq!(header.method_id(), None);
    let payload = &payload[..3];
    assert_eq!(RawFrame { payload, ..raw }.method_id(), None);
}

#[test]
fn a_message_is_relayed_byte_for_byte() {
    // The headers have a duplicate key and a boolean with the value 2. Relaying must preserve both.
    let headers = RawTable::from_bytes(b"\x01bt\x02\x01at\x01\x01at\x00");
    let properties = Properties {
        headers: Some(headers),
        priority: Some(0),
        ..Properties::EMPTY
    };
    let body = Bytes::from_static(b"body");
    let content = Content::new((), &[b"orders", b"key"], &properties, body).expect("small");
    assert_eq!(
        (content.string(0), content.string(1)),
        (&b"orders"[..], &b"key"[..])
    );
    assert_eq!(content.body(), b"body");

    let deliver = basic::Deliver::default();
    let mut relayed = Vec::new();
    let encoded = content.raw_properties();
    content::relay_head(9, &deliver, encoded, 4, &mut relayed).expect("a vector has room");
    let mut expected = Vec::new();
    content::encode_head(9, &deliver, &properties, 4, &mut expected).expect("a vector has room");
    assert_eq!(relayed, expected);
    let header_len = relayed.len() - frame::method_frame_len(&deliver);
    assert_eq!(content::relayed_header_len(encoded), header_len);
    // Nothing is written to a buffer that is too small.
    let mut small = &mut [0; 20][..];
    let error = content::relay_head(9, &deliver, encoded, 4, &mut small);
    assert!(error.is_err() && small.len() == 20);
}

#[test]
fn headers_are_checked_on_request() {
    let content_with = |table: &'static [u8]| {
        let properties = Properties {
            headers: Some(RawTable::from_bytes(table)),
            ..Properties::EMPTY
        };
        Content::new((), &[], &properties, Bytes::new()).expect("small")
    };
    let limits = Limits::default();
    let valid = content_with(b"\x01at\x01");
    let headers = valid
        .headers(&limits)
        .expect("valid")
        .expect("there are some");
    assert_eq!(headers.get_bool("a"), Some(true));
    let error = content_with(b"\x01aZ")
        .headers(&limits)
        .expect_err("no such type");
    assert_eq!(error.kind, DecodeErrorKind::UnknownFieldType(b'Z'));
    let none = Content::new((), &[], &Properties::EMPTY, Bytes::new()).expect("small");
    assert_eq!(none.headers(&limits), Ok(None));
}

#[test]
fn only_a_client_accepts_a_header_above_frame_max() {
    let header = RawFrame {
        kind: frame::HEADER,
        channel: 1,
        payload: &[0; 5000],
    };
    let mut wire = Vec::new();
    header.encode(&mut wire).expect("a vector has room");
    assert!(RawFrame::parse(&wire, &Limits::client(4096)).is_ok());
    let error = RawFrame::parse(&wire, &Limits::server(4096)).expect_err("too large");
    assert_eq!(error.reply_code(), ReplyCode::FRAME_ERROR);

    let limits = Limits::server(4096);
    let mut channel = Assembler::new();
    let publish = basic::Publish::default();
    channel.start(Method::from(publish), &[]).expect("idle");
    let announced = content::Announced {
        class_id: 60,
        body_size: (16 << 20) + 1,
    };
    let error = channel
        .header(announced, &[], &limits)
        .expect_err("too large");
    assert!(matches!(error, ContentError::TooLarge { .. }));
}

#[test]
fn no_wait() {
    let no_wait = true;
    let declare = queue::Declare {
        no_wait,
        ..Default::default()
    };
    assert!(Method::from(declare).no_wait());
    assert!(!Method::from(queue::Declare::default()).no_wait());
    let delete = exchange::Delete {
        no_wait,
        ..Default::default()
    };
    assert!(Method::from(delete).no_wait());
    assert!(!Method::from(basic::Publish::default()).no_wait());
}

#[test]
fn display_of_frames() {
    let secret = basic::Publish {
        exchange: short!("secret"),
        ..Default::default()
    };
    let frames = [
        Frame::Method {
            channel: 7,
            method: secret.into(),
        },
        Frame::Header {
            channel: 7,
            header: amqp_codec::ContentHeader {
                class_id: 60,
                body_size: 12,
                properties: Properties::EMPTY,
            },
        },
        Frame::Body {
            channel: 7,
            payload: b"secret",
        },
        Frame::Heartbeat,
    ];
    assert_eq!(
        frames.map(|frame| frame.to_string()),
        [
            "channel 7: basic.publish",
            "channel 7: header for a body of 12 bytes",
            "channel 7: body, 6 bytes",
            "heartbeat"
        ]
    );
}

#[test]
fn a_frame_may_own_its_payload() {
    let wire = method(&channel::Open::default());
    let limits = Limits::default();
    let (raw, _) = RawFrame::parse(&wire, &limits)
        .expect("valid")
        .expect("whole");
    let owned = OwnedFrame::from(raw);
    assert_eq!(owned.as_raw(), raw);
}
