//! The codec for `tokio_util::codec::Framed`.

use amqp_codec::framed::{FrameCodec, FramedError};
use amqp_codec::{Frame, Limits};
use bytes::BytesMut;
use tokio_util::codec::{Decoder, Encoder};

#[test]
fn frames_come_out_when_their_last_byte_is_there() {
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
    let mut again = BytesMut::new();
    codec.encode(first.clone(), &mut again).expect("it fits");
    codec.encode(second.clone(), &mut again).expect("it fits");
    assert_eq!(again, wire);
}

#[test]
fn invalid_bytes_fail_to_decode() {
    let mut codec = FrameCodec::new(Limits::server(4096));
    let error = codec.decode(&mut BytesMut::from(&b"HTTP/1.1"[..]));
    assert!(matches!(error, Err(FramedError::Decode(_))));
}
