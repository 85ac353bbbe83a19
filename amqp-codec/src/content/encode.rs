#![expect(
    clippy::arithmetic_side_effects,
    reason = "sums and differences of lengths in memory"
)]

use alloc::vec::Vec;
use core::slice::Chunks;

use bytes::BufMut;

use super::header::{FIXED_FIELDS_LEN, fixed_bytes};
use super::properties::FLAGS_LEN;
use super::{PropertyBuf, RawProperties};
use crate::basic::Properties;
use crate::frame::{self, FRAME_END, FRAME_OVERHEAD, HEADER, METHOD, PREFIX};
use crate::{EncodeError, MethodFields, MethodId, ShortStr};

/// The number of bytes that [`encode`] writes.
pub fn encoded_len(
    method: &impl MethodFields,
    properties: &Properties<'_>,
    body_len: usize,
    frame_max: u32,
) -> usize {
    Sizes::of(method, properties, body_len, frame_max).total()
}

/// Writes a method, its content header and its body, in frames of up to `frame_max` bytes. No body frame is written for
/// an empty body. Passing a method that carries no content is a compile error.
///
/// # Errors
/// The method or header frame is larger than `frame_max`, or `buf` is too small. Nothing has been written.
pub fn encode<M: MethodFields>(
    channel: u16,
    method: &M,
    properties: &Properties<'_>,
    body: &[u8],
    frame_max: u32,
    buf: &mut impl BufMut,
) -> Result<(), EncodeError> {
    const { assert!(M::ID.carries_content(), "this method carries no content") };
    let sizes = Sizes::of(method, properties, body.len(), frame_max);
    let size = sizes.method.max(sizes.header);
    if size > frame_max as usize {
        return Err(EncodeError::FrameTooLarge {
            size: size as u64,
            frame_max,
        });
    }
    let (needed, room) = (sizes.total(), buf.remaining_mut());
    if needed > room {
        return Err(EncodeError::NoRoom { needed, room });
    }

    frame::put_method(channel, method, buf)?;
    let header_len = sizes.header - FRAME_OVERHEAD;
    buf.put_slice(&header_start(M::ID, channel, header_len, body.len() as u64));
    properties.encode(buf)?;
    for chunk in body_chunks(body, frame_max) {
        // One write covers the frame-end octet of the previous frame and the start of this body frame.
        let mut prefix = [FRAME_END; 1 + PREFIX];
        #[expect(clippy::cast_possible_truncation, reason = "a chunk fits frame_max")]
        let len = chunk.len() as u32;
        prefix[1..].copy_from_slice(&frame::body_frame_prefix(channel, len));
        buf.put_slice(&prefix);
        buf.put_slice(chunk);
    }
    buf.put_u8(FRAME_END);
    Ok(())
}

/// Writes the method and the content header. The caller must write the body next, in frames that start with
/// [`frame::body_frame_prefix`]. The caller must also check that no frame exceeds `frame_max`.
///
/// # Errors
/// - `buf` is too small. Nothing has been written.
/// - A string or table is too long for its 32-bit length field. `buf` may contain partial output.
pub fn encode_head<M: MethodFields>(
    channel: u16,
    method: &M,
    properties: &Properties<'_>,
    body_len: u64,
    buf: &mut impl BufMut,
) -> Result<(), EncodeError> {
    const { assert!(M::ID.carries_content(), "this method carries no content") };
    let method_len = 4 + method.fields_len();
    let header_len = FIXED_FIELDS_LEN + properties.encoded_len();
    let (needed, room) = (
        method_len + header_len + 2 * FRAME_OVERHEAD,
        buf.remaining_mut(),
    );
    if needed > room {
        return Err(EncodeError::NoRoom { needed, room });
    }
    frame::put_method(channel, method, buf)?;
    buf.put_slice(&header_start(M::ID, channel, header_len, body_len));
    properties.encode(buf)?;
    buf.put_u8(FRAME_END);
    Ok(())
}

/// Writes the method and the content header of a message that is relayed. Copies the encoded properties, which
/// [`Content::raw_properties`](super::Content::raw_properties) returns.
///
/// The size of the header frame is not checked here, and a content header cannot be split. If the message came from a
/// peer with a larger `frame_max`, the header frame can exceed the `frame_max` of the receiver. RabbitMQ sends such
/// frames, and clients accept them ([`Limits::method_frame_max`](crate::Limits::method_frame_max)). To avoid sending an
/// oversized frame, compare [`relayed_header_len`] with the receiver's `frame_max` first, and drop or dead-letter the
/// message if its header is too large.
///
/// # Errors
/// - `buf` is too small. Nothing has been written.
/// - A string or table in the method is too long for its 32-bit length field. `buf` may contain partial output.
pub fn relay_head<M: MethodFields>(
    channel: u16,
    method: &M,
    properties: RawProperties<'_>,
    body_len: u64,
    buf: &mut impl BufMut,
) -> Result<(), EncodeError> {
    const { assert!(M::ID.carries_content(), "this method carries no content") };
    let method_len = 4 + method.fields_len();
    let (needed, room) = (
        method_len + FRAME_OVERHEAD + relayed_header_len(properties),
        buf.remaining_mut(),
    );
    if needed > room {
        return Err(EncodeError::NoRoom { needed, room });
    }
    frame::put_method(channel, method, buf)?;
    let properties = properties.as_bytes();
    let header_len = FIXED_FIELDS_LEN + properties.len();
    buf.put_slice(&header_start(M::ID, channel, header_len, body_len));
    buf.put_slice(properties);
    buf.put_u8(FRAME_END);
    Ok(())
}

/// Returns the size of a content header frame with these properties. Like `frame_max`, the size includes the framing.
pub fn relayed_header_len(properties: RawProperties<'_>) -> usize {
    FIXED_FIELDS_LEN + properties.as_bytes().len() + FRAME_OVERHEAD
}

/// The fields of basic.publish, for [`encode_publish`].
#[derive(Debug, Clone, Copy)]
pub struct PublishFields<'a> {
    /// The exchange; empty for the default exchange.
    pub exchange: &'a ShortStr<'a>,
    /// The routing key.
    pub routing_key: &'a ShortStr<'a>,
    /// Whether the broker returns the message if it cannot be routed to any queue.
    pub mandatory: bool,
}

/// A faster version of [`encode_head`] for basic.publish. The caller must write a body of `body_len` bytes next, and
/// must check that no frame exceeds `frame_max`.
///
/// `header` is an extra entry for the `headers` table, already encoded. The entry is inserted at the start of the
/// table. An empty slice inserts nothing.
#[inline]
#[expect(
    clippy::cast_possible_truncation,
    reason = "short strings have 255 bytes at most, and the caller checks the sizes of the frames"
)]
pub fn encode_publish(
    channel: u16,
    publish: PublishFields<'_>,
    properties: &PropertyBuf,
    header: &[u8],
    body_len: u64,
    buf: &mut Vec<u8>,
) {
    let (exchange, routing_key) = (publish.exchange.as_bytes(), publish.routing_key.as_bytes());
    // The payload holds the class and method ids, a reserved field, two length-prefixed strings and the flags.
    let method_len = 4 + 2 + (1 + exchange.len()) + (1 + routing_key.len()) + 1;
    let mut start = [0; PREFIX + 8];
    start[..PREFIX].copy_from_slice(&frame::prefix_bytes(METHOD, channel, method_len as u32));
    let MethodId { class, method } = MethodId::BASIC_PUBLISH;
    start[PREFIX..PREFIX + 2].copy_from_slice(&class.to_be_bytes());
    start[PREFIX + 2..PREFIX + 4].copy_from_slice(&method.to_be_bytes());
    start[PREFIX + 6] = exchange.len() as u8;
    if exchange.is_empty() {
        // The exchange name is empty, so the length of the routing key follows directly and can share this write.
        start[PREFIX + 7] = routing_key.len() as u8;
        buf.extend_from_slice(&start);
    } else {
        buf.extend_from_slice(&start[..PREFIX + 7]);
        buf.extend_from_slice(exchange);
        buf.push(routing_key.len() as u8);
    }
    buf.extend_from_slice(routing_key);

    // `middle` holds the end of the method frame (`mandatory`, frame-end), and the header frame up to and including the
    // property flags.
    let flags = properties.flags_with(header);
    let middle = || {
        let header_len = FIXED_FIELDS_LEN + properties.len_with(header);
        let mut middle = [FRAME_END; MIDDLE_LEN + 1];
        middle[0] = u8::from(publish.mandatory);
        let header_start = header_start(MethodId::BASIC_PUBLISH, channel, header_len, body_len);
        middle[1..=HEADER_START_LEN].copy_from_slice(&header_start);
        middle[1 + HEADER_START_LEN..MIDDLE_LEN].copy_from_slice(&flags.to_be_bytes());
        middle
    };
    if flags == 0 {
        // There are no property values, so the frame-end octet follows directly. It is the last byte of `middle`.
        buf.extend_from_slice(&middle());
    } else {
        buf.extend_from_slice(&middle()[..MIDDLE_LEN]);
        properties.write_values(header, buf);
        buf.push(FRAME_END);
    }
}

const HEADER_START_LEN: usize = 1 + PREFIX + FIXED_FIELDS_LEN;
/// The number of bytes between the routing key and the property values.
const MIDDLE_LEN: usize = 1 + HEADER_START_LEN + FLAGS_LEN;

/// Returns the frame-end octet of the method frame, followed by the part of the header frame that precedes the
/// properties. Both are combined in one array, because each write to a `Vec` costs a capacity check.
#[inline]
fn header_start(
    method: MethodId,
    channel: u16,
    header_len: usize,
    body_len: u64,
) -> [u8; HEADER_START_LEN] {
    let mut start = [FRAME_END; HEADER_START_LEN];
    let (prefix, fixed) = start[1..].split_at_mut(PREFIX);
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the caller checks the frame's size"
    )]
    let header_len = header_len as u32;
    prefix.copy_from_slice(&frame::prefix_bytes(HEADER, channel, header_len));
    fixed.copy_from_slice(&fixed_bytes(method.class, body_len));
    start
}

/// The sizes of a content's frames in bytes.
struct Sizes {
    method: usize,
    header: usize,
    bodies: usize,
}

impl Sizes {
    fn of(
        method: &impl MethodFields,
        properties: &Properties<'_>,
        body_len: usize,
        frame_max: u32,
    ) -> Self {
        let bodies = body_len.div_ceil(chunk_len(frame_max));
        Self {
            method: frame::method_frame_len(method),
            header: FIXED_FIELDS_LEN + properties.encoded_len() + FRAME_OVERHEAD,
            bodies: bodies
                .saturating_mul(FRAME_OVERHEAD)
                .saturating_add(body_len),
        }
    }

    fn total(&self) -> usize {
        self.bodies.saturating_add(self.method + self.header)
    }
}

/// Splits the body into chunks that each fit into one frame. An empty body yields no chunks. If `frame_max` is too
/// small for any payload, each chunk has one byte.
pub fn body_chunks(body: &[u8], frame_max: u32) -> Chunks<'_, u8> {
    body.chunks(chunk_len(frame_max))
}

fn chunk_len(frame_max: u32) -> usize {
    (frame_max as usize).saturating_sub(FRAME_OVERHEAD).max(1)
}
