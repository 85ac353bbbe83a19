//! Tests of `FrameCodec`, the codec for `tokio_util::codec::Framed`.

use amqp_codec::framed::{FrameCodec, FramedError};
use amqp_codec::{Frame, Limits};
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
