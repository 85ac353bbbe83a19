mod input;
mod receive;
mod stream;

use amqp_codec::{DecodedFrame, Frame, Limits, OwnedFrame, RawFrame, frame};
use bytes::BytesMut;

use crate::answers::agree;
use crate::methods::log_line;
use crate::model;
use crate::properties::header_log_line;
use crate::{check_room, encoded};

pub(crate) use stream::{Start, Stream};

/// Any bytes in any pieces. Each frame is read or refused as the model says, also at the limits that
/// it just meets. `link::Input` finds the same frames, and `Assembler::receive` their messages.
pub fn frames(data: &[u8]) {
    let Some(stream) = Stream::of(data) else {
        return;
    };
    input::check_input(&stream);

    let mut rest: &[u8] = match Start::of(stream.bytes) {
        Start::ProtocolHeader(_) => &stream.bytes[8..],
        Start::Undecided | Start::Other => stream.bytes,
    };
    let mut channels: receive::Channels = receive::Channels::default();
    while let Some((raw, len)) = parse(rest, &stream.limits) {
        let bytes: &[u8] = rest
            .split_off(..len)
            .expect("the frame is a part of the stream");
        check_limits(bytes);
        check_forms(&raw, bytes, &stream.limits);
        channels.receive(&raw, &stream.limits);
    }
}

fn parse<'a>(input: &'a [u8], limits: &Limits) -> Option<(RawFrame<'a>, usize)> {
    let (found, expected) = agree(
        RawFrame::parse(input, limits),
        model::read_frame(input, limits),
    )?;
    assert_eq!(found, expected);
    found
}

/// A whole frame with each limit at its size, just below it, and at zero; and parts of the frame.
fn check_limits(bytes: &[u8]) {
    let len: usize = bytes.len();
    let sizes: [u32; 3] = [0, len as u32 - 1, len as u32];
    for choice in 0..27 {
        let limits: Limits = Limits::default()
            .frame_max(sizes[choice % 3])
            .method_frame_max(sizes[choice / 3 % 3])
            .body_frame_max(sizes[choice / 9]);
        parse(bytes, &limits);
        parse(&bytes[..7], &limits);
    }
    for part in [0, 6, 7, len - 1, len] {
        parse(&bytes[..part], &Limits::default());
        let goal: usize = if part < 7 { 7 } else { len };
        assert_eq!(frame::needed(&bytes[..part]), goal - part);
    }
}

/// Each of the four forms of a frame holds the same, and encodes to `bytes`.
fn check_forms(raw: &RawFrame<'_>, bytes: &[u8], limits: &Limits) {
    assert_eq!(raw.method_id(), input::method_id(raw.kind, raw.payload));
    assert_eq!(encoded(|buffer| raw.encode(buffer)), bytes);
    let mut buffer: BytesMut = BytesMut::from(&[bytes, b"next"].concat()[..]);
    let owned: OwnedFrame = OwnedFrame::from(*raw);
    assert_eq!(owned.as_raw(), *raw);
    assert_eq!(
        OwnedFrame::split_from(&mut buffer, limits),
        Ok(Some(owned.clone()))
    );
    assert_eq!(buffer, b"next"[..]);
    let is_method: bool =
        raw.kind == model::METHOD && model::check_payload(raw, &Limits::UNLIMITED).is_ok();
    assert_eq!(owned.method().is_some(), is_method);

    let decoded = agree(
        owned.clone().into_decoded(limits),
        model::check_payload(raw, limits),
    );
    let borrowed = agree(raw.decode(limits), model::check_payload(raw, limits));
    let Some(((decoded, ()), (frame, ()))) = decoded.zip(borrowed) else {
        return;
    };
    assert_eq!(
        (frame.channel(), frame.encoded_len()),
        (raw.channel, bytes.len())
    );
    check_room(bytes, |buffer| frame.encode(buffer));
    assert_eq!(decoded.to_frame(), frame);
    assert_eq!(OwnedFrame::try_from(frame.clone()).as_ref(), Ok(&owned));
    assert_eq!(OwnedFrame::try_from(decoded.clone()), Ok(owned));
    check_log_lines(raw, &frame, &decoded);
}

fn check_log_lines(raw: &RawFrame<'_>, frame: &Frame<'_>, decoded: &DecodedFrame) {
    let len: usize = raw.payload.len();
    let lines: [String; 2] = match raw.kind {
        model::METHOD => {
            let method = model::read_method(raw.payload, &Limits::UNLIMITED).expect("it is valid");
            [method.spec.name.to_owned(), log_line(&method)]
        }
        model::HEADER => {
            let header = model::read_header(raw.payload).expect("it is valid");
            let brief: String = format!("header for a body of {} bytes", header.body_size);
            [brief, header_log_line(&header)]
        }
        model::BODY => [format!("body, {len} bytes"), format!("body bytes={len}")],
        _ => return assert_eq!(format!("{frame} {decoded:#}"), "heartbeat heartbeat"),
    };
    let expected: [String; 2] = lines.map(|line| format!("channel {}: {line}", raw.channel));
    assert_eq!([format!("{frame}"), format!("{decoded:#}")], expected);
}
