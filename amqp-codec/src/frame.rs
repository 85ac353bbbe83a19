//! Frames carry everything on the wire except the protocol header.
//!
//! [`RawFrame::parse`] returns a frame once all of its bytes have arrived. An invalid frame type or size is refused
//! earlier, as soon as the seven bytes of the frame header have arrived.
//!
//! A frame has four forms:
//!
//! | | borrows its bytes | owns its bytes |
//! |---|---|---|
//! | the payload is encoded | [`RawFrame`] | [`OwnedFrame`] |
//! | the payload is decoded and valid | [`Frame`] | [`DecodedFrame`] |
//!
//! To write a method, call [`encode_method`] for a struct such as `basic::Ack`, or [`Method::encode_frame`] for a
//! [`Method`].

mod decoded;

use core::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::content::ContentHeader;
use crate::redacted::Length;
use crate::{DecodeError, DecodeErrorKind, EncodeError, Limits, Method, MethodFields, MethodId};

pub use decoded::DecodedFrame;

/// The frame type of methods.
pub const METHOD: u8 = 1;
/// The frame type of content headers.
pub const HEADER: u8 = 2;
/// The frame type of bodies.
pub const BODY: u8 = 3;
/// The frame type of heartbeats.
pub const HEARTBEAT: u8 = 8;

/// The octet after every payload.
pub const FRAME_END: u8 = 0xCE;
/// The number of bytes that a frame adds to its payload: the type, the channel, the size and the frame-end octet. These
/// bytes count towards `frame_max`.
pub const FRAME_OVERHEAD: usize = 8;
/// The smallest `frame_max` that a peer may ask for, in bytes. It is also the limit until `frame_max` is negotiated.
pub const FRAME_MIN_SIZE: u32 = 4096;

/// The length in bytes of the frame header (type, channel and size), which precedes the payload.
pub(crate) const PREFIX: usize = 7;

/// A frame whose payload has not been decoded. It can hold any type, channel and payload, including invalid ones.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct RawFrame<'a> {
    /// The frame type.
    pub kind: u8,
    /// The channel.
    pub channel: u16,
    /// The bytes between the frame header and the frame-end octet.
    pub payload: &'a [u8],
}

/// Shows the length of the payload, which can be a password or a part of a message.
impl fmt::Debug for RawFrame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawFrame")
            .field("kind", &self.kind)
            .field("channel", &self.channel)
            .field("payload", &Length(self.payload.len()))
            .finish()
    }
}

impl<'a> RawFrame<'a> {
    /// Returns the frame at the start of `input` and its length in bytes. Returns `None` if the frame is incomplete, in
    /// which case [`needed`] tells how many more bytes to read. Checks the type and size as soon as the first seven
    /// bytes have arrived.
    ///
    /// # Errors
    /// The frame has an unknown type, is larger than its limit, is a heartbeat with a payload, or does not end with the
    /// frame-end octet. The offset counts from the start of `input`.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "the sums are lengths within the input"
    )]
    #[inline]
    pub fn parse(
        input: &'a [u8],
        limits: &Limits,
    ) -> Result<Option<(RawFrame<'a>, usize)>, DecodeError> {
        // Every frame passes here. A tuple of nom parsers would add 12 instructions, and 1,700 in a debug build.
        let Some((prefix, rest)) = input.split_first_chunk::<PREFIX>() else {
            return Ok(None);
        };
        let [kind, channel @ .., s0, s1, s2, s3] = *prefix;
        let size = u32::from_be_bytes([s0, s1, s2, s3]);
        check_prefix(kind, size, limits)?;
        // On a 16-bit target, the size may not fit into a `usize`. No input can hold such a frame, so the frame is
        // reported as incomplete.
        let Ok(size) = usize::try_from(size) else {
            return Ok(None);
        };
        let Some((payload, rest)) = rest.split_at_checked(size) else {
            return Ok(None);
        };
        match rest.first() {
            None => Ok(None),
            Some(&FRAME_END) => {
                let frame = RawFrame {
                    kind,
                    channel: u16::from_be_bytes(channel),
                    payload,
                };
                Ok(Some((frame, size + FRAME_OVERHEAD)))
            }
            Some(&other) => Err(DecodeError {
                kind: DecodeErrorKind::BadFrameEnd(other),
                offset: (PREFIX + size) as u64,
            }),
        }
    }

    /// Decodes the payload.
    ///
    /// # Errors
    /// The payload is invalid for the frame type, or exceeds a limit. The offset counts from the first byte of the
    /// frame.
    pub fn decode(&self, limits: &Limits) -> Result<Frame<'a>, DecodeError> {
        let channel = self.channel;
        match self.kind {
            METHOD => Method::decode(self.payload, limits)
                .map(|method| Frame::Method { channel, method })
                .map_err(|error| error.shifted(PREFIX as u64)),
            HEADER => match ContentHeader::decode(self.payload) {
                Ok(header) => Ok(Frame::Header { channel, header }),
                Err(error) => Err(error.shifted(PREFIX as u64)),
            },
            BODY => Ok(Frame::Body {
                channel,
                payload: self.payload,
            }),
            HEARTBEAT if !self.payload.is_empty() => Err(DecodeError {
                kind: DecodeErrorKind::HeartbeatPayload,
                offset: PREFIX as u64,
            }),
            HEARTBEAT if channel != 0 => Err(DecodeError {
                kind: DecodeErrorKind::HeartbeatChannel(channel),
                offset: 1,
            }),
            HEARTBEAT => Ok(Frame::Heartbeat),
            kind => Err(DecodeError {
                kind: DecodeErrorKind::UnknownFrameType(kind),
                offset: 0,
            }),
        }
    }

    /// Returns the method id of a method frame, even if [`decode`](Self::decode) fails. Use the id to name the invalid
    /// method in `connection.close`.
    pub fn method_id(&self) -> Option<MethodId> {
        let &[c0, c1, m0, m1] = self.payload.first_chunk()?;
        (self.kind == METHOD).then_some(MethodId {
            class: u16::from_be_bytes([c0, c1]),
            method: u16::from_be_bytes([m0, m1]),
        })
    }

    /// The length of the encoded frame in bytes.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "a slice has isize::MAX bytes at most"
    )]
    pub fn encoded_len(&self) -> usize {
        self.payload.len() + FRAME_OVERHEAD
    }

    /// Writes the frame without checking it.
    ///
    /// # Errors
    /// The payload has more than `u32::MAX` bytes, or `buf` has no room for the frame. Nothing has been written.
    pub fn encode(&self, buf: &mut impl BufMut) -> Result<(), EncodeError> {
        let size = checked_size(self.payload.len(), buf)?;
        let prefix = prefix_bytes(self.kind, self.channel, size);
        buf.put_slice(&prefix);
        buf.put_slice(self.payload);
        buf.put_u8(FRAME_END);
        Ok(())
    }
}

/// A [`RawFrame`] that owns its payload, so that the frame can be stored or sent to another task.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct OwnedFrame {
    /// The frame type.
    pub kind: u8,
    /// The channel.
    pub channel: u16,
    /// The bytes between the frame header and the frame-end octet.
    pub payload: Bytes,
}

/// Shows the length of the payload, which can be a password or a part of a message.
impl fmt::Debug for OwnedFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnedFrame")
            .field("kind", &self.kind)
            .field("channel", &self.channel)
            .field("payload", &Length(self.payload.len()))
            .finish()
    }
}

impl OwnedFrame {
    /// Splits the first frame off `buffer`, without copying the payload. Returns `None` if the frame is incomplete.
    ///
    /// # Errors
    /// Fails in the same cases as [`RawFrame::parse`], and leaves the buffer unchanged.
    pub fn split_from(buffer: &mut BytesMut, limits: &Limits) -> Result<Option<Self>, DecodeError> {
        let Some((raw, len)) = RawFrame::parse(buffer, limits)? else {
            return Ok(None);
        };
        let (kind, channel, payload_len) = (raw.kind, raw.channel, raw.payload.len());
        let mut payload = buffer.split_to(len).freeze();
        payload.advance(PREFIX);
        payload.truncate(payload_len);
        Ok(Some(Self {
            kind,
            channel,
            payload,
        }))
    }

    /// Decodes the payload.
    ///
    /// # Errors
    /// Fails in the same cases as [`RawFrame::decode`].
    pub fn decode(&self, limits: &Limits) -> Result<Frame<'_>, DecodeError> {
        self.as_raw().decode(limits)
    }

    /// Returns a copy of the decoded method, or `None` if the frame is not a valid method frame. The method's tables
    /// are decoded with [`Limits::UNLIMITED`].
    pub fn method(&self) -> Option<Method<'static>> {
        match self.decode(&Limits::UNLIMITED) {
            Ok(Frame::Method { method, .. }) => Some(method.into_owned()),
            _ => None,
        }
    }

    /// Borrows the frame as a [`RawFrame`], which can be decoded or encoded.
    pub fn as_raw(&self) -> RawFrame<'_> {
        RawFrame {
            kind: self.kind,
            channel: self.channel,
            payload: &self.payload,
        }
    }
}

impl From<RawFrame<'_>> for OwnedFrame {
    fn from(frame: RawFrame<'_>) -> Self {
        Self {
            kind: frame.kind,
            channel: frame.channel,
            payload: Bytes::copy_from_slice(frame.payload),
        }
    }
}

/// A method struct that owns its data. `try_into` converts a [`Method`] into the struct, and fails if the enum holds a
/// different method.
///
/// ```
/// use amqp_codec::{Method, OwnedMethod, tx};
///
/// fn expect<M: OwnedMethod>(received: Method<'static>) -> Option<M> {
///     received.try_into().ok()
/// }
///
/// assert_eq!(expect(tx::CommitOk {}.into()), Some(tx::CommitOk {}));
/// ```
pub trait OwnedMethod: MethodFields + TryFrom<Method<'static>> + 'static {}

impl<M: MethodFields + TryFrom<Method<'static>> + 'static> OwnedMethod for M {}

/// Returns how many more bytes [`RawFrame::parse`] needs to make progress; 0 if the frame is complete.
///
/// This function does not check the size in the frame header, so call `parse` first. Do not allocate memory based on
/// the result, because the peer may never send the bytes.
pub fn needed(input: &[u8]) -> usize {
    let Some([_, _, _, size @ ..]) = input.first_chunk::<PREFIX>() else {
        return PREFIX.saturating_sub(input.len());
    };
    (u32::from_be_bytes(*size) as usize)
        .saturating_add(FRAME_OVERHEAD)
        .saturating_sub(input.len())
}

#[inline]
fn check_prefix(kind: u8, size: u32, limits: &Limits) -> Result<(), DecodeError> {
    let max = match kind {
        BODY => limits.frame_max,
        // RabbitMQ sends content headers that are larger than the negotiated frame_max.
        METHOD | HEADER => limits.frame_max.max(limits.method_frame_max),
        HEARTBEAT if size == 0 => return Ok(()),
        HEARTBEAT => {
            return Err(DecodeError {
                kind: DecodeErrorKind::HeartbeatPayload,
                offset: 3,
            });
        }
        _ => {
            return Err(DecodeError {
                kind: DecodeErrorKind::UnknownFrameType(kind),
                offset: 0,
            });
        }
    };
    let size = u64::from(size).saturating_add(FRAME_OVERHEAD as u64);
    match size <= u64::from(max) {
        true => Ok(()),
        false => check_oversized(kind, size, max, limits),
    }
}

#[cold]
fn check_oversized(kind: u8, size: u64, max: u32, limits: &Limits) -> Result<(), DecodeError> {
    let max: u32 = match kind {
        BODY => max.max(limits.body_frame_max),
        _ => max,
    };
    match size <= u64::from(max) {
        true => Ok(()),
        false => Err(DecodeError {
            kind: DecodeErrorKind::FrameTooLarge { size, max },
            offset: 3,
        }),
    }
}

/// A valid frame. It may borrow from the bytes that it was decoded from; [`into_owned`](Self::into_owned) copies them.
#[derive(Clone, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Frame<'a> {
    /// A method.
    Method {
        /// The channel; 0 for the connection.
        channel: u16,
        /// The method.
        method: Method<'a>,
    },
    /// A content header.
    Header {
        /// The channel.
        channel: u16,
        /// The header.
        header: ContentHeader<'a>,
    },
    /// A part of a message body.
    Body {
        /// The channel.
        channel: u16,
        /// The body bytes in this frame.
        payload: &'a [u8],
    },
    /// A heartbeat, on channel 0.
    Heartbeat,
}

/// Shows no secrets of a login, no body and no header values.
impl fmt::Debug for Frame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Method { channel, method } => f
                .debug_struct("Method")
                .field("channel", channel)
                .field("method", method)
                .finish(),
            Self::Header { channel, header } => f
                .debug_struct("Header")
                .field("channel", channel)
                .field("header", header)
                .finish(),
            Self::Body { channel, payload } => f
                .debug_struct("Body")
                .field("channel", channel)
                .field("payload", &Length(payload.len()))
                .finish(),
            Self::Heartbeat => f.write_str("Heartbeat"),
        }
    }
}

impl Frame<'_> {
    /// The channel, 0 for a heartbeat.
    pub fn channel(&self) -> u16 {
        match self {
            Self::Method { channel, .. }
            | Self::Header { channel, .. }
            | Self::Body { channel, .. } => *channel,
            Self::Heartbeat => 0,
        }
    }

    /// The length of the encoded frame in bytes.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "an in-memory length plus a few bytes cannot overflow"
    )]
    pub fn encoded_len(&self) -> usize {
        FRAME_OVERHEAD
            + match self {
                Self::Method { method, .. } => method.payload_len(),
                Self::Header { header, .. } => header.encoded_len(),
                Self::Body { payload, .. } => payload.len(),
                Self::Heartbeat => 0,
            }
    }

    /// Writes the frame.
    ///
    /// # Errors
    /// The payload has more than `u32::MAX` bytes, or `buf` has no room for the frame. Nothing has been written.
    pub fn encode(&self, buf: &mut impl BufMut) -> Result<(), EncodeError> {
        match self {
            Self::Method { channel, method } => method.encode_frame(*channel, buf),
            Self::Header { channel, header } => encode_header(*channel, header, buf),
            Self::Body { channel, payload } => encode_body(*channel, payload, buf),
            Self::Heartbeat => encode_heartbeat(buf),
        }
    }
}

impl Method<'_> {
    /// Writes the method as a whole frame. For a method struct, [`encode_method`] does the same.
    ///
    /// # Errors
    /// Fails in the same cases as [`Frame::encode`].
    #[inline]
    pub fn encode_frame(&self, channel: u16, buf: &mut impl BufMut) -> Result<(), EncodeError> {
        let size = checked_size(self.payload_len(), buf)?;
        let prefix = prefix_bytes(METHOD, channel, size);
        buf.put_slice(&prefix);
        self.encode(buf)?;
        buf.put_u8(FRAME_END);
        Ok(())
    }
}

/// The length of an encoded frame with this method, in bytes.
#[expect(
    clippy::arithmetic_side_effects,
    reason = "an in-memory length plus a few bytes cannot overflow"
)]
pub fn method_frame_len(method: &impl MethodFields) -> usize {
    4 + method.fields_len() + FRAME_OVERHEAD
}

/// Writes a method struct as a frame. For a [`Method`], use [`Method::encode_frame`].
///
/// # Errors
/// Fails in the same cases as [`Frame::encode`].
// Without `always`, an ack can take 20 more instructions.
#[inline(always)]
pub fn encode_method<M: MethodFields>(
    channel: u16,
    method: &M,
    buf: &mut impl BufMut,
) -> Result<(), EncodeError> {
    put_method(channel, method, buf)?;
    buf.put_u8(FRAME_END);
    Ok(())
}

/// Writes a method frame without its frame-end octet.
#[inline]
pub(crate) fn put_method<M: MethodFields>(
    channel: u16,
    method: &M,
    buf: &mut impl BufMut,
) -> Result<(), EncodeError> {
    method.encode_with_prefix(buf, |fields_len, buf| {
        #[expect(
            clippy::arithmetic_side_effects,
            reason = "an in-memory length plus four bytes cannot overflow"
        )]
        let size = checked_size(4 + fields_len, buf)?;
        let [kind, c0, c1, s0, s1, s2, s3] = prefix_bytes(METHOD, channel, size);
        let [class, id] = [M::ID.class.to_be_bytes(), M::ID.method.to_be_bytes()];
        // The bytes are combined into one write, because each write to a `Vec` costs a capacity check.
        buf.put_slice(&[
            kind, c0, c1, s0, s1, s2, s3, class[0], class[1], id[0], id[1],
        ]);
        Ok(())
    })
}

/// Writes a content header frame.
///
/// # Errors
/// Fails in the same cases as [`Frame::encode`].
pub fn encode_header(
    channel: u16,
    header: &ContentHeader<'_>,
    buf: &mut impl BufMut,
) -> Result<(), EncodeError> {
    let size = checked_size(header.encoded_len(), buf)?;
    let prefix = prefix_bytes(HEADER, channel, size);
    buf.put_slice(&prefix);
    header.encode(buf)?;
    buf.put_u8(FRAME_END);
    Ok(())
}

/// Writes a body frame.
///
/// # Errors
/// Fails in the same cases as [`Frame::encode`].
pub fn encode_body(channel: u16, payload: &[u8], buf: &mut impl BufMut) -> Result<(), EncodeError> {
    RawFrame {
        kind: BODY,
        channel,
        payload,
    }
    .encode(buf)
}

/// Writes a heartbeat.
///
/// # Errors
/// `buf` has no room for the eight bytes of the frame. Nothing has been written.
pub fn encode_heartbeat(buf: &mut impl BufMut) -> Result<(), EncodeError> {
    RawFrame {
        kind: HEARTBEAT,
        channel: 0,
        payload: &[],
    }
    .encode(buf)
}

/// Returns the frame header for a body frame with a payload of `len` bytes. Write the header, the payload and
/// [`FRAME_END`], in this order. Writing these parts separately avoids copying a large body into a buffer.
pub const fn body_frame_prefix(channel: u16, len: u32) -> [u8; 7] {
    prefix_bytes(BODY, channel, len)
}

pub(crate) const fn prefix_bytes(kind: u8, channel: u16, len: u32) -> [u8; PREFIX] {
    let [c0, c1] = channel.to_be_bytes();
    let [s0, s1, s2, s3] = len.to_be_bytes();
    [kind, c0, c1, s0, s1, s2, s3]
}

/// Returns the size field for a payload of `len` bytes. Fails if the length does not fit into 32 bits, or if the
/// whole frame does not fit into `buf`.
fn checked_size(len: usize, buf: &impl BufMut) -> Result<u32, EncodeError> {
    let size = u32::try_from(len).map_err(|_| EncodeError::TooLong { len: len as u64 })?;
    let (needed, room) = (len.saturating_add(FRAME_OVERHEAD), buf.remaining_mut());
    if needed > room {
        return Err(EncodeError::NoRoom { needed, room });
    }
    Ok(size)
}

/// The eight bytes that a client sends first, to request a protocol version. A server that does not support the
/// requested version answers with the header of a supported version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ProtocolHeader {
    /// The protocol id, normally 0. AMQP 1.0 also uses 2 for TLS and 3 for SASL. Historical headers use 1.
    pub id: u8,
    /// The major version.
    pub major: u8,
    /// The minor version.
    pub minor: u8,
    /// The revision.
    pub revision: u8,
}

impl ProtocolHeader {
    /// AMQP 0-9-1.
    pub const AMQP_0_9_1: Self = Self {
        id: 0,
        major: 0,
        minor: 9,
        revision: 1,
    };

    /// Parses the header at the start of `input`. Returns `None` if `input` does not start with `AMQP` or is shorter
    /// than eight bytes.
    pub fn parse(input: &[u8]) -> Option<Self> {
        match *input.first_chunk::<8>()? {
            [b'A', b'M', b'Q', b'P', id, major, minor, revision] => Some(Self {
                id,
                major,
                minor,
                revision,
            }),
            _ => None,
        }
    }

    /// Whether `input` could be the start of a protocol header. Compares the first four bytes, or as many as have
    /// arrived, with `AMQP`. No frame starts with these bytes. Returns true for an empty input.
    pub fn is_prefix(input: &[u8]) -> bool {
        input
            .iter()
            .zip(b"AMQP")
            .all(|(byte, expected)| byte == expected)
    }

    /// The header's eight bytes.
    pub const fn to_bytes(self) -> [u8; 8] {
        [
            b'A',
            b'M',
            b'Q',
            b'P',
            self.id,
            self.major,
            self.minor,
            self.revision,
        ]
    }

    /// Writes the header. Like any write to a [`BufMut`], this panics if `buf` has a fixed size and is too small.
    pub fn encode(self, buf: &mut impl BufMut) {
        buf.put_slice(&self.to_bytes());
    }
}

/// Names the protocol and gives the four numbers, as in `AMQP 0-10 (header AMQP 1 1 0 10)`.
impl core::fmt::Display for ProtocolHeader {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        // The numbers have other meanings in each generation, so they do not spell the version.
        let [.., id, major, minor, revision] = self.to_bytes();
        let name = match [id, major, minor, revision] {
            [1, 1, 8, 0] | [1, 1, 9, 1] => "AMQP 0-8",
            [1, 1, 0, 9] => "AMQP 0-9",
            [0, 0, 9, 1] => "AMQP 0-9-1",
            [1, 1, 0, 10] => "AMQP 0-10",
            [0, 1, 0, 0] => "AMQP 1.0",
            [2, 1, 0, 0] => "AMQP 1.0 with TLS",
            [3, 1, 0, 0] => "AMQP 1.0 with SASL",
            _ => "an unknown protocol",
        };
        write!(f, "{name} (header AMQP {id} {major} {minor} {revision})")
    }
}
