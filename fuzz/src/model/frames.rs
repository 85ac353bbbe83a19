//! Frames: their limits, and the code with which each fault is answered.

use amqp_codec::{DecodeErrorKind, Limits, RawFrame};

use super::payloads::{read_header, read_method, write_header};
use super::reader::{Read, refuse};

pub(crate) const METHOD: u8 = 1;
pub(crate) const HEADER: u8 = 2;
pub(crate) const BODY: u8 = 3;
pub(crate) const HEARTBEAT: u8 = 8;
const FRAME_END: u8 = 0xce;

/// The first frame and its length, or `None` until it is complete. The type and the size are judged
/// once seven bytes have arrived.
pub(crate) fn read_frame<'a>(
    input: &'a [u8],
    limits: &Limits,
) -> Read<Option<(RawFrame<'a>, usize)>> {
    let &[kind, c0, c1, s0, s1, s2, s3, ..] = input else {
        return Ok(None);
    };
    let size: u64 = u64::from(u32::from_be_bytes([s0, s1, s2, s3])) + 8;
    let max: u32 = match kind {
        METHOD | HEADER => limits.frame_max.max(limits.method_frame_max),
        BODY => limits.frame_max.max(limits.body_frame_max),
        HEARTBEAT if size > 8 => return refuse(DecodeErrorKind::HeartbeatPayload, 3),
        HEARTBEAT => 8,
        _ => return refuse(DecodeErrorKind::UnknownFrameType(kind), 0),
    };
    if size > u64::from(max) {
        return refuse(DecodeErrorKind::FrameTooLarge { size, max }, 3);
    }
    let len: usize = size as usize;
    match input.get(7..len) {
        Some([payload @ .., FRAME_END]) => {
            let channel: u16 = u16::from_be_bytes([c0, c1]);
            Ok(Some((
                RawFrame {
                    kind,
                    channel,
                    payload,
                },
                len,
            )))
        }
        Some([.., end]) => refuse(DecodeErrorKind::BadFrameEnd(*end), len - 1),
        Some([]) | None => Ok(None),
    }
}

/// Judges the payload of a frame that `read_frame` has returned. Offsets count from the frame.
pub(crate) fn check_payload(frame: &RawFrame<'_>, limits: &Limits) -> Read<()> {
    let checked: Read<()> = match (frame.kind, frame.channel) {
        (METHOD, _) => read_method(frame.payload, limits).map(drop),
        (HEADER, _) => read_header(frame.payload).map(drop),
        (HEARTBEAT, 1..) => return refuse(DecodeErrorKind::HeartbeatChannel(frame.channel), 1),
        _ => Ok(()),
    };
    checked.or_else(|error| refuse(error.kind, 7 + error.offset as usize))
}

pub(crate) fn reply_code(kind: DecodeErrorKind) -> u16 {
    use DecodeErrorKind as Kind;
    match kind {
        Kind::UnknownFrameType(_)
        | Kind::FrameTooLarge { .. }
        | Kind::BadFrameEnd(_)
        | Kind::HeartbeatPayload
        | Kind::HeartbeatChannel(_) => 501,
        Kind::Truncated
        | Kind::TrailingBytes
        | Kind::PropertyFlags(_)
        | Kind::UnknownFieldType(_) => 502,
        Kind::UnknownMethod(_) => 503,
        Kind::Weight(_) => 505,
        Kind::TableTooDeep(_) | Kind::TableTooLong(_) => 506,
        _ => panic!("the model does not know {kind:?}"),
    }
}

pub(crate) fn write_frame(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    let size: [u8; 4] = (payload.len() as u32).to_be_bytes();
    [
        &[kind][..],
        &channel.to_be_bytes(),
        &size,
        payload,
        &[FRAME_END],
    ]
    .concat()
}

/// The frames of a message, from its encoded method and properties. Body frames are as large as
/// `frame_max` allows.
pub(crate) fn write_message(
    channel: u16,
    [method, properties, body]: [&[u8]; 3],
    frame_max: u32,
) -> Vec<Vec<u8>> {
    let header: Vec<u8> = write_header(body.len() as u64, properties);
    let mut frames: Vec<Vec<u8>> = vec![
        write_frame(METHOD, channel, method),
        write_frame(HEADER, channel, &header),
    ];
    let chunks = body.chunks(frame_max as usize - 8);
    frames.extend(chunks.map(|chunk| write_frame(BODY, channel, chunk)));
    frames
}
