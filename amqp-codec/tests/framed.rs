//! Tests of `FrameCodec`, the codec for `tokio_util::codec::Framed`.

use amqp_codec::framed::{FrameCodec, FramedError, Incoming};
use amqp_codec::{Frame, Limits, ProtocolHeader, RawFrame};
use bytes::BytesMut;
use tokio_util::codec::{Decoder, Encoder};

#[test]
fn a_frame_is_decoded_when_its_last_byte_arrives() {
    let mut codec = FrameCodec::new(Limits::server(4096));
    let (channel, payload) = (1, &b"body"[..]);
    let body = Frame::Body { channel, payload };
    let mut wire = BytesMut::new();
    codec.encode(body.clone(), &mut wire).expect("it fits");
    codec.encode(Frame::Heartbeat, &mut wire).expect("it fits");

    let mut received = BytesMut::new();
    let mut frames = Vec::new();
    for (count, byte) in wire.iter().enumerate() {
        received.extend_from_slice(&[*byte]);
        if let Some(frame) = codec.decode(&mut received).expect("valid") {
            frames.push((count + 1, frame));
        }
    }
    let [(12, first), (20, second)] = &frames[..] else {
        panic!("{frames:?}");
    };
    assert_eq!(first.as_raw().decode(&codec.limits), Ok(body));
    let mut reencoded = BytesMut::new();
    codec
        .encode(first.clone(), &mut reencoded)
        .expect("it fits");
    codec
        .encode(second.clone(), &mut reencoded)
        .expect("it fits");
    assert_eq!(reencoded, wire);
}

#[test]
fn invalid_bytes_fail_to_decode() {
    let mut codec = FrameCodec::new(Limits::server(4096));
    let error = codec.decode(&mut BytesMut::from(&b"HTTP/1.1"[..]));
    assert!(matches!(error, Err(FramedError::Decode(_))));
}

#[test]
fn a_protocol_header_is_read_only_at_the_start() {
    let mut codec = FrameCodec::new(Limits::server(4096)).with_protocol_header();
    let header = ProtocolHeader::AMQP_0_9_1;
    let raw = RawFrame {
        kind: 3,
        channel: 2,
        payload: b"AMQP",
    };
    let mut wire = BytesMut::new();
    codec.encode(header, &mut wire).expect("it fits");
    codec.encode(raw, &mut wire).expect("it fits");
    assert_eq!(wire, b"AMQP\0\0\x09\x01\x03\0\x02\0\0\0\x04AMQP\xce"[..]);

    let (mut received, mut items) = (BytesMut::new(), Vec::new());
    for byte in &wire {
        items.extend(codec.decode(&mut received).expect("valid"));
        received.extend_from_slice(&[*byte]);
    }
    items.extend(codec.decode(&mut received).expect("valid"));
    assert_eq!(
        items,
        [
            Incoming::ProtocolHeader(header),
            Incoming::Frame(raw.into())
        ]
    );
    assert!(matches!(
        codec.decode(&mut wire),
        Err(FramedError::Decode(_))
    ));
}

#[test]
fn a_stream_may_start_without_a_protocol_header() {
    let mut codec = FrameCodec::new(Limits::default()).with_protocol_header();
    let mut wire = BytesMut::new();
    codec
        .encode(Frame::Heartbeat.into_owned(), &mut wire)
        .expect("it fits");
    codec
        .encode(ProtocolHeader::AMQP_0_9_1, &mut wire)
        .expect("it fits");
    assert!(matches!(codec.decode(&mut wire), Ok(Some(Incoming::Frame(frame))) if frame.kind == 8));
    assert!(matches!(
        codec.decode(&mut wire),
        Err(FramedError::Decode(_))
    ));
}
