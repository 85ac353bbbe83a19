#![expect(
    clippy::arithmetic_side_effects,
    reason = "sums and differences of lengths in memory"
)]

use alloc::vec::Vec;
use core::slice::Chunks;

use bytes::BufMut;

use super::header::{FIXED, fixed_bytes};
use super::properties::FLAGS;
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

/// Writes a method, its content header and its body, in frames of up to `frame_max` bytes. An empty body has no frame.
/// A method without content is a compile error.
///
/// # Errors
/// The method or header frame is larger than `frame_max`, or `buf` has no room. Nothing has been written.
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

    frame::put_method(channel, method, sizes.method - FRAME_OVERHEAD, buf)?;
    let header_len = sizes.header - FRAME_OVERHEAD;
    buf.put_slice(&header_start(M::ID, channel, header_len, body.len() as u64));
    properties.encode(buf)?;
    for chunk in body_chunks(body, frame_max) {
        // The frame-end octet of the frame before, and the start of this one.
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

/// Writes the method and the content header. The caller writes the body after them, in frames that start with
/// [`frame::body_frame_prefix`], and checks the sizes of all frames.
///
/// # Errors
/// If `buf` has no room, nothing has been written. If a string or table does not fit a 32-bit length, a part may have
/// been written.
pub fn encode_head<M: MethodFields>(
    channel: u16,
    method: &M,
    properties: &Properties<'_>,
    body_len: u64,
    buf: &mut impl BufMut,
) -> Result<(), EncodeError> {
    const { assert!(M::ID.carries_content(), "this method carries no content") };
    let method_len = 4 + method.fields_len();
    let header_len = FIXED + properties.encoded_len();
    let (needed, room) = (
        method_len + header_len + 2 * FRAME_OVERHEAD,
        buf.remaining_mut(),
    );
    if needed > room {
        return Err(EncodeError::NoRoom { needed, room });
    }
    frame::put_method(channel, method, method_len, buf)?;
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
/// frames, and clients accept them ([`Limits::method_frame_max`](crate::Limits::method_frame_max)). To avoid them,
/// compare [`relayed_header_len`] with the receiver's `frame_max` first, and drop or dead-letter the message.
///
/// # Errors
/// If `buf` has no room, nothing has been written. If a string or table in the method does not fit a 32-bit length, a
/// part may have been written.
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
    frame::put_method(channel, method, method_len, buf)?;
    let properties = properties.as_bytes();
    let header_len = FIXED + properties.len();
    buf.put_slice(&header_start(M::ID, channel, header_len, body_len));
    buf.put_slice(properties);
    buf.put_u8(FRAME_END);
    Ok(())
}

/// The size of a content header frame with these properties, to compare with a `frame_max`.
pub fn relayed_header_len(properties: RawProperties<'_>) -> usize {
    FIXED + properties.as_bytes().len() + FRAME_OVERHEAD
}

/// The fields of basic.publish, for [`encode_publish`].
#[derive(Debug, Clone, Copy)]
pub struct PublishFields<'a> {
    /// The exchange; empty for the default exchange.
    pub exchange: &'a ShortStr<'a>,
    /// The routing key.
    pub routing_key: &'a ShortStr<'a>,
    /// Whether the broker returns the message if no queue takes it.
    pub mandatory: bool,
}

/// A faster [`encode_head`] for basic.publish. The caller writes a body of `body_len` bytes afterwards, and checks the
/// sizes of the frames.
///
/// `header` is an encoded table entry to insert before the message's own headers, or empty.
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
    // Ids, a reserved field, two strings with their lengths, the flags.
    let method_len = 4 + 2 + (1 + exchange.len()) + (1 + routing_key.len()) + 1;
    let mut start = [0; PREFIX + 8];
    start[..PREFIX].copy_from_slice(&frame::prefix_bytes(METHOD, channel, method_len as u32));
    let MethodId { class, method } = MethodId::BASIC_PUBLISH;
    start[PREFIX..PREFIX + 2].copy_from_slice(&class.to_be_bytes());
    start[PREFIX + 2..PREFIX + 4].copy_from_slice(&method.to_be_bytes());
    start[PREFIX + 6] = exchange.len() as u8;
    if exchange.is_empty() {
        // The length of the routing key comes next, and is part of the same write.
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
        let header_len = FIXED + properties.len_with(header);
        let mut middle = [FRAME_END; MIDDLE + 1];
        middle[0] = u8::from(publish.mandatory);
        let header_start = header_start(MethodId::BASIC_PUBLISH, channel, header_len, body_len);
        middle[1..=HEADER_START].copy_from_slice(&header_start);
        middle[1 + HEADER_START..MIDDLE].copy_from_slice(&flags.to_be_bytes());
        middle
    };
    if flags == 0 {
        // The end of the frame comes next, and is part of the same write.
        buf.extend_from_slice(&middle());
    } else {
        buf.extend_from_slice(&middle()[..MIDDLE]);
        properties.write_values(header, buf);
        buf.push(FRAME_END);
    }
}

const HEADER_START: usize = 1 + PREFIX + FIXED;
/// The bytes between the routing key and the values of the properties.
const MIDDLE: usize = 1 + HEADER_START + FLAGS;

/// The frame-end octet of the method, and the header frame up to the properties. They are combined in one array,
/// because each write to a `Vec` costs a capacity check.
#[inline]
fn header_start(
    method: MethodId,
    channel: u16,
    header_len: usize,
    body_len: u64,
) -> [u8; HEADER_START] {
    let mut start = [FRAME_END; HEADER_START];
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
            header: FIXED + properties.encoded_len() + FRAME_OVERHEAD,
            bodies: bodies
                .saturating_mul(FRAME_OVERHEAD)
                .saturating_add(body_len),
        }
    }

    fn total(&self) -> usize {
        self.bodies.saturating_add(self.method + self.header)
    }
}

/// Splits the body into parts that fit one frame each; none for an empty body. If `frame_max` leaves no room for a
/// payload, each part has one byte.
pub fn body_chunks(body: &[u8], frame_max: u32) -> Chunks<'_, u8> {
    body.chunks(chunk_len(frame_max))
}

fn chunk_len(frame_max: u32) -> usize {
    (frame_max as usize).saturating_sub(FRAME_OVERHEAD).max(1)
}
