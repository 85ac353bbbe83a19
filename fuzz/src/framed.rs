use amqp_codec::framed::{ConnectionCodec, FrameCodec, FramedError, Incoming};
use amqp_codec::{DecodeError, Limits, OwnedFrame};
use bytes::BytesMut;
use tokio_util::codec::{Decoder, Encoder};

use crate::frames::{Start, Stream};
use crate::model;

type Decoded = Result<Option<Incoming>, DecodeError>;

/// Any bytes in any pieces, for the codecs of `tokio_util`. After each read they return the model's
/// frames or its error, and they write each form of a frame as it came.
pub fn framed(data: &[u8]) {
    let Some(stream) = Stream::of(data) else {
        return;
    };
    let mut frames: FrameCodec = FrameCodec::new(stream.limits);
    let mut connection: ConnectionCodec = frames.clone().with_protocol_header();
    let mut buffer: BytesMut = BytesMut::new();
    let (mut at, mut received): (usize, usize) = (0, 0);
    for read in stream.reads() {
        buffer.extend_from_slice(read);
        received += read.len();
        loop {
            let found = match stream.is_from_client {
                true => connection.decode(&mut buffer),
                false => frames
                    .decode(&mut buffer)
                    .map(|frame| frame.map(Incoming::Frame)),
            };
            let unhandled: &[u8] = &stream.bytes[at..received];
            let (expected, len) = next(unhandled, at == 0 && stream.is_from_client, &stream.limits);
            assert_eq!(found.map_err(decode_error), expected);
            assert_eq!(buffer, unhandled[len..]);
            at += len;
            match expected {
                Ok(Some(item)) => check_encoding(&mut connection, item, &unhandled[..len]),
                Ok(None) => break,
                Err(_) => return,
            }
        }
    }
}

/// The next item, and the bytes that it takes.
fn next(bytes: &[u8], may_be_header: bool, limits: &Limits) -> (Decoded, usize) {
    match Start::of(bytes) {
        Start::ProtocolHeader(header) if may_be_header => {
            (Ok(Some(Incoming::ProtocolHeader(header))), 8)
        }
        Start::Undecided if may_be_header => (Ok(None), 0),
        _ => match model::read_frame(bytes, limits) {
            Ok(Some((raw, len))) => (Ok(Some(Incoming::Frame(raw.into()))), len),
            Ok(None) => (Ok(None), 0),
            Err(error) => (Err(error), 0),
        },
    }
}

fn decode_error(error: FramedError) -> DecodeError {
    match error {
        FramedError::Decode(error) => error,
        other => panic!("{other:?}"),
    }
}

fn check_encoding(codec: &mut ConnectionCodec, item: Incoming, bytes: &[u8]) {
    let frame: OwnedFrame = match item {
        Incoming::ProtocolHeader(header) => return check_appends(codec, header, bytes),
        Incoming::Frame(frame) => frame,
    };
    check_appends(codec, frame.as_raw(), bytes);
    check_appends(codec, frame.clone(), bytes);
    if let Ok(decoded) = frame.decode(&Limits::default()) {
        check_appends(codec, decoded.clone().into_owned(), bytes);
        check_appends(codec, decoded, bytes);
    }
}

fn check_appends<T>(codec: &mut impl Encoder<T, Error = FramedError>, item: T, bytes: &[u8]) {
    let mut buffer: BytesMut = BytesMut::from("earlier");
    codec.encode(item, &mut buffer).expect("the buffer grows");
    assert_eq!(buffer, [b"earlier", bytes].concat());
}
