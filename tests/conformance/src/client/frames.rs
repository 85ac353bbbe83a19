//! Makes the frames that the server sends.

use amqp_codec::basic::Properties;
use amqp_codec::{ContentHeader, DecodedFrame, Method};
use bytes::Bytes;

use crate::wire::failure::Failure;

/// The largest body frame that suits every `frame_max`.
const SMALL_FRAME: usize = 4096 - 8;

pub(super) fn method(channel: u16, method: impl Into<Method<'static>>) -> DecodedFrame {
    let method = method.into();
    DecodedFrame::Method { channel, method }
}

pub(super) fn body(channel: u16, payload: &[u8]) -> DecodedFrame {
    let payload = Bytes::copy_from_slice(payload);
    DecodedFrame::Body { channel, payload }
}

/// The method, the header, and the body in frames that suit every client.
pub(super) fn content(
    channel: u16,
    first: impl Into<Method<'static>>,
    properties: Properties<'static>,
    bytes: &[u8],
) -> Vec<DecodedFrame> {
    let header = ContentHeader {
        body_size: bytes.len() as u64,
        properties,
        ..ContentHeader::default()
    };
    let mut frames = vec![
        method(channel, first),
        DecodedFrame::Header { channel, header },
    ];
    frames.extend(bytes.chunks(SMALL_FRAME).map(|chunk| body(channel, chunk)));
    frames
}

pub(super) fn encode(frames: &[DecodedFrame]) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    for frame in frames {
        frame.to_frame().encode(&mut bytes)?;
    }
    Ok(bytes)
}
