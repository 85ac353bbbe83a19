//! Finds the next frame in bytes that begin anywhere in a stream.
//!
//! A body can hold any bytes, even frames, so one frame that looks right proves little. A chain of them proves more:
//! true frames follow each other to the end, while a chain within a body breaks where the body's own frame ends.
//!
//! A body that contains frames can therefore be mistaken for frames only at the very edge of a gap
//! or of the capture, or in a frame above 1 MiB.

use amqp_codec::frame::{BODY, FRAME_END, FRAME_MIN_SIZE, HEADER, METHOD};
use amqp_codec::{Limits, MethodId, ProtocolHeader, RawFrame};

/// A chain of this length is true, however it goes on. RabbitMQ agrees to frames of 128 KiB unless it is configured
/// otherwise, so the search need not know `frame_max`.
const LONG_CHAIN: usize = 1 << 20;

/// The header of 0-9-1, and that of 0-9. RabbitMQ accepts both, and py-amqp has sent the second.
const HEADERS: [[u8; 8]; 2] = [
    ProtocolHeader::AMQP_0_9_1.to_bytes(),
    *b"AMQP\x01\x01\x00\x09",
];

#[derive(Debug, Clone, Copy)]
pub(crate) enum Verdict {
    /// A frame begins at this offset.
    Frame(usize),
    /// The bytes cannot tell yet. No frame begins before `start`. If no more bytes come, `guess` is the best offset.
    Open { start: usize, guess: Option<usize> },
}

impl Verdict {
    /// The offset of the frame if no more bytes come.
    pub(crate) fn best(self) -> Option<usize> {
        match self {
            Self::Frame(start) => Some(start),
            Self::Open { guess, .. } => guess,
        }
    }
}

pub(crate) fn search(bytes: &[u8], limits: &Limits) -> Verdict {
    let (mut open, mut guess) = (None, None);
    // A chain that joins an earlier one ends as that one did. This keeps the search linear.
    let mut visited = vec![false; bytes.len()];
    for start in 0..bytes.len() {
        // A load balancer may send something of its own before the protocol header.
        let is_header = bytes[start] == b'A'
            && HEADERS
                .iter()
                .any(|header| bytes[start..].starts_with(header));
        if !is_header && start > 0 && bytes[start - 1] != FRAME_END {
            continue;
        }
        let mut end = start;
        while !std::mem::replace(&mut visited[end], true) {
            match RawFrame::parse(&bytes[end..], limits) {
                _ if is_header && end == start => end += HEADERS[0].len(),
                Ok(Some((frame, length))) if end > start || is_plausible(&frame) => end += length,
                Ok(None) => {
                    open = open.or(Some(start));
                    guess = guess.or((end > start).then_some(start));
                    break;
                }
                Ok(Some(_)) | Err(_) => break,
            }
            if end == bytes.len() || end - start >= LONG_CHAIN {
                return Verdict::Frame(start);
            }
        }
    }
    // With a short snapshot length, all that is left of a packet can be the start of one method.
    let begins_method: bool = begun_frame(bytes).is_some_and(|(frame, size)| {
        frame.kind == METHOD && size <= FRAME_MIN_SIZE as usize && is_plausible(&frame)
    });
    let guess: Option<usize> = guess.or(open.filter(|&start| start == 0 && begins_method));
    let start = open.unwrap_or(bytes.len());
    Verdict::Open { start, guess }
}

/// Reads bytes as the start of one frame. Also returns the size that it gives for its payload.
pub(crate) fn begun_frame(bytes: &[u8]) -> Option<(RawFrame<'_>, usize)> {
    let (&[kind, high, low, size @ ..], payload) = bytes.split_first_chunk::<7>()?;
    let channel = u16::from_be_bytes([high, low]);
    let frame = RawFrame {
        kind,
        channel,
        payload,
    };
    Some((frame, u32::from_be_bytes(size) as usize))
}

/// Whether a peer that keeps to the protocol could have sent the frame.
pub(crate) fn is_plausible(frame: &RawFrame<'_>) -> bool {
    let basic = MethodId::BASIC_PUBLISH.class.to_be_bytes();
    match frame.kind {
        METHOD => frame.method_id().and_then(MethodId::name).is_some(),
        HEADER => frame.channel != 0 && frame.payload.starts_with(&basic),
        BODY => frame.channel != 0 && !frame.payload.is_empty(),
        _ => frame.channel == 0,
    }
}

/// Whether the bytes begin with the header of a TLS record: its type, version and length (RFC 8446, 5.1).
pub fn is_tls(bytes: &[u8]) -> bool {
    matches!(bytes, [20..=23, 3, 0..=4, 0..=0x48, _, ..])
}
