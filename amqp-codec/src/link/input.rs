//! Splits the bytes from the transport into frames.

use core::fmt;

use bytes::{Buf, Bytes, BytesMut};

use crate::content::SmallContent;
use crate::generated::grammar;
use crate::redacted::Length;
use crate::{DecodeError, Limits, Method, MethodId, ProtocolHeader, RawFrame, frame};

/// Payloads of up to this many bytes are always copied. A larger payload may share the memory of the read buffer.
const MIN_SHARE_THRESHOLD: usize = 8 * 1024;
/// A shared payload keeps the whole allocation of the read buffer alive. A payload is therefore shared only if it fills
/// more than `1 / SHARE_DIVISOR` of that allocation.
const SHARE_DIVISOR: usize = 2;

/// The offset of the payload in a frame.
const PAYLOAD_OFFSET: usize = 7;

/// The read buffer of a connection. It holds bytes from the peer until they are decoded into frames.
///
/// The buffer is separate from the connection state, so that the caller can read from the transport without locking
/// that state.
pub struct Input {
    buffer: BytesMut,
    /// The size in bytes of the allocation that `buffer` points into.
    allocation_size: usize,
    limits: Limits,
    /// If a small message starts with this method, its frames are decoded together as one [`InputFrame::Content`].
    content_method: MethodId,
    /// True at the start of the stream, where the peer may send a protocol header instead of a frame.
    at_stream_start: bool,
    /// The stream offset of the first byte in `buffer`. Used for the offsets in errors.
    consumed: u64,
    failed: bool,
    /// After an error, true if `buffer` starts at a frame boundary, so that decoding can resume.
    can_resume: bool,
    /// The method id of the frame that caused the last error.
    failed_method: Option<MethodId>,
}

/// A decoded frame. Properties are left encoded, to keep the type small.
#[derive(Clone, Copy)]
pub enum InputFrame<'a> {
    /// A method that is not reported as [`Ack`](Self::Ack) or [`Content`](Self::Content).
    Method {
        /// The channel; 0 for the connection.
        channel: u16,
        /// The method. It is borrowed because `Method` is a large type.
        method: &'a Method<'a>,
    },
    /// A basic.ack method. It has its own variant because it is the most frequent frame.
    Ack {
        /// The channel.
        channel: u16,
        /// The delivery tag.
        tag: u64,
        /// Whether the ack covers all delivery tags up to and including `tag`.
        multiple: bool,
    },
    /// A small message whose frames have all arrived: method, header and body.
    ///
    /// This variant is used only for the method passed to [`Input::new`]. Other messages are reported frame by frame.
    Content {
        /// The channel.
        channel: u16,
        /// The method.
        method: &'a Method<'a>,
        /// The content header and the body.
        content: &'a SmallContent<'a>,
    },
    /// A content header.
    Header {
        /// The channel.
        channel: u16,
        /// The encoded class, weight, body size and properties.
        payload: &'a [u8],
        /// The offset of the payload, counted from the first byte of the connection.
        offset: u64,
    },
    /// A part of a message body.
    Body {
        /// The channel.
        channel: u16,
        /// The body bytes in this frame.
        payload: &'a [u8],
    },
    /// A heartbeat.
    Heartbeat,
}

/// Shows lengths instead of the bytes of a message.
impl fmt::Debug for InputFrame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Method { channel, method } => f
                .debug_struct("Method")
                .field("channel", channel)
                .field("method", method)
                .finish(),
            Self::Ack {
                channel,
                tag,
                multiple,
            } => f
                .debug_struct("Ack")
                .field("channel", channel)
                .field("tag", tag)
                .field("multiple", multiple)
                .finish(),
            Self::Content {
                channel,
                method,
                content,
            } => f
                .debug_struct("Content")
                .field("channel", channel)
                .field("method", method)
                .field("content", content)
                .finish(),
            Self::Header {
                channel,
                payload,
                offset,
            } => f
                .debug_struct("Header")
                .field("channel", channel)
                .field("payload", &Length(payload.len()))
                .field("offset", offset)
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

impl InputFrame<'_> {
    /// The channel, 0 for a heartbeat.
    pub fn channel(&self) -> u16 {
        match self {
            InputFrame::Method { channel, .. }
            | InputFrame::Ack { channel, .. }
            | InputFrame::Content { channel, .. }
            | InputFrame::Header { channel, .. }
            | InputFrame::Body { channel, .. } => *channel,
            InputFrame::Heartbeat => 0,
        }
    }
}

/// Why the bytes from the peer cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InputError {
    /// The peer does not support AMQP 0-9-1. Instead of a frame, it sent the protocol header of a version that it
    /// supports.
    #[error("the peer answered with the header of another protocol")]
    Protocol(ProtocolHeader),
    /// The peer's first bytes are a TLS alert, which means that the peer expects TLS.
    #[error("the peer answered in TLS")]
    Tls,
    /// The bytes are not AMQP. The offset counts from the first byte of the connection.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

/// Does not show the bytes, because they can contain messages and passwords.
impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Input")
            .field("buffered", &self.buffer.len())
            .field("consumed", &self.consumed)
            .field("failed", &self.failed)
            .finish_non_exhaustive()
    }
}

impl Input {
    /// Creates an empty buffer. Small messages that start with `content_method` are decoded as one
    /// [`InputFrame::Content`]. Clients pass `basic.deliver`, and servers pass `basic.publish`.
    ///
    /// `limits` applies until [`set_limits`](Self::set_limits) is called.
    pub fn new(limits: Limits, content_method: MethodId) -> Self {
        Input {
            buffer: BytesMut::new(),
            allocation_size: 0,
            limits,
            content_method,
            at_stream_start: true,
            consumed: 0,
            failed: false,
            can_resume: false,
            failed_method: None,
        }
    }

    /// Sets the limits for all later frames. Call this function when `frame_max` has been negotiated.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// The number of bytes received so far, including bytes that have not been decoded yet.
    pub fn received(&self) -> u64 {
        self.consumed.saturating_add(self.buffer.len() as u64)
    }

    /// Returns the method id of the frame that made [`decode`](Self::decode) fail, if the id was readable. The caller
    /// must report this id in connection.close.
    pub fn failed_method(&self) -> Option<MethodId> {
        self.failed_method
    }

    /// Resumes decoding after an invalid frame, so that the caller can receive the reply to its connection.close.
    ///
    /// Returns false if decoding cannot resume. This happens if the end of the invalid frame is unknown, or if a call
    /// to [`decode`](Self::decode) has discarded bytes since the error.
    pub fn resume(&mut self) -> bool {
        if self.can_resume {
            self.failed = false;
        }
        !self.failed
    }

    /// Reserves capacity for at least `bytes` more bytes.
    pub fn reserve(&mut self, bytes: usize) {
        if self.buffer.spare_capacity_mut().len() < bytes {
            self.buffer.reserve(bytes);
            self.allocation_size = self.buffer.capacity();
        }
    }

    /// The received bytes that have not been handled yet.
    pub fn unhandled(&self) -> &[u8] {
        &self.buffer
    }

    /// The buffer that the transport appends received bytes to.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Consumes the protocol header that a client sends at the start of a connection. Returns `None` until all eight
    /// bytes have arrived. Fails as soon as the received bytes cannot be the start of a protocol header.
    ///
    /// # Errors
    /// The connection does not start with `AMQP`.
    pub fn protocol_header(&mut self) -> Result<Option<ProtocolHeader>, NotAmqp> {
        if !ProtocolHeader::is_prefix(&self.buffer) {
            self.failed = true;
            return Err(NotAmqp);
        }
        let header = ProtocolHeader::parse(&self.buffer);
        if header.is_some() {
            self.at_stream_start = false;
            self.consume(header.map_or(0, |header| header.to_bytes().len()));
        }
        Ok(header)
    }

    /// Returns the channel of the next frame, if enough bytes have arrived. The frame may still turn out to be invalid.
    pub fn next_channel(&self) -> Option<u16> {
        match *self.buffer.first_chunk()? {
            [_, c0, c1] => Some(u16::from_be_bytes([c0, c1])),
        }
    }

    /// Returns the method id of the next frame, or `None` if it is not a method frame or the id has not arrived yet.
    pub fn next_method(&self) -> Option<MethodId> {
        match *self.buffer.first_chunk()? {
            [frame::METHOD, _, _, _, _, _, _, c0, c1, m0, m1] => Some(MethodId {
                class: u16::from_be_bytes([c0, c1]),
                method: u16::from_be_bytes([m0, m1]),
            }),
            _ => None,
        }
    }

    /// Decodes up to `max_frames` frames and passes each to `handle`. An [`InputFrame::Content`] counts as one frame.
    /// Returns true if the caller should call `decode` again before reading from the transport.
    ///
    /// For a large frame, the second argument of `handle` holds the encoded frame as [`Bytes`]. The handler can slice
    /// these bytes to avoid a copy.
    ///
    /// # Errors
    /// A frame is invalid. The frames before it have been handled. Nothing more is decoded unless
    /// [`resume`](Self::resume) returns true.
    pub fn decode(
        &mut self,
        max_frames: usize,
        mut handle: impl FnMut(InputFrame<'_>, Option<&Bytes>),
    ) -> Result<bool, InputError> {
        if self.failed {
            // After an error, all buffered bytes are discarded. They may end in the middle of a frame, so decoding
            // cannot resume once any bytes are discarded.
            self.can_resume &= self.buffer.is_empty();
            self.consume(self.buffer.len());
            return Ok(false);
        }
        let result = match self.at_stream_start {
            true => self.check_first_bytes(),
            false => Ok(true),
        };
        let result = result.and_then(|can_decode| match can_decode {
            true => self.decode_frames(max_frames, &mut handle),
            false => Ok(false),
        });
        self.failed = result.is_err();
        result
    }

    /// Checks that the stream starts with neither a protocol header nor a TLS alert. Returns `Ok(false)` if more bytes
    /// are needed to decide.
    fn check_first_bytes(&mut self) -> Result<bool, InputError> {
        if ProtocolHeader::is_prefix(&self.buffer) {
            return match ProtocolHeader::parse(&self.buffer) {
                Some(header) => Err(InputError::Protocol(header)),
                None => Ok(false),
            };
        }
        // A server that expects TLS answers the protocol header with a TLS alert (record type 21, major version 3).
        match &self.buffer[..] {
            [21, 3, ..] => Err(InputError::Tls),
            [21] => Ok(false),
            _ => {
                self.at_stream_start = false;
                Ok(true)
            }
        }
    }

    #[expect(
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing,
        reason = "`at` and `len` are offsets in the buffer, which contains the whole frame"
    )]
    fn decode_frames(
        &mut self,
        max_frames: usize,
        handle: &mut impl FnMut(InputFrame<'_>, Option<&Bytes>),
    ) -> Result<bool, InputError> {
        // The offset of the next frame in the buffer.
        let mut at = 0;
        let allocation_size = self.allocation_size.max(self.buffer.capacity());
        let share_threshold = MIN_SHARE_THRESHOLD.max(allocation_size / SHARE_DIVISOR);
        let mut result = Ok(true);
        for _ in 0..max_frames {
            let offset = self.consumed + at as u64;
            match RawFrame::parse(&self.buffer[at..], &self.limits) {
                Ok(Some((raw, len))) if raw.payload.len() > share_threshold => {
                    let RawFrame { kind, channel, .. } = raw;
                    self.consume(core::mem::take(&mut at));
                    let frame_bytes = self.buffer.split_to(len).freeze();
                    self.consumed += len as u64;
                    let payload = &frame_bytes[PAYLOAD_OFFSET..len - 1];
                    let raw = RawFrame {
                        kind,
                        channel,
                        payload,
                    };
                    let decoded = self.decode_frame(raw, &[], offset, |frame| {
                        handle(frame, Some(&frame_bytes));
                    });
                    if let Err(error) = decoded {
                        self.failed_method = raw.method_id();
                        self.can_resume = true;
                        return Err(error.into());
                    }
                }
                Ok(Some((raw, len))) => {
                    let rest = &self.buffer[at + len..];
                    let decoded = self.decode_frame(raw, rest, offset, |frame| {
                        handle(frame, None);
                    });
                    match decoded {
                        Ok(extra_len) => at += len + extra_len,
                        Err(error) => {
                            self.failed_method = raw.method_id();
                            self.can_resume = true;
                            at += len;
                            result = Err(error.into());
                            break;
                        }
                    }
                }
                Ok(None) => {
                    result = Ok(false);
                    break;
                }
                Err(error) => {
                    self.failed_method = None;
                    self.can_resume = false;
                    result = Err(error.shifted(offset).into());
                    break;
                }
            }
        }
        self.consume(at);
        result
    }

    fn consume(&mut self, len: usize) {
        self.buffer.advance(len);
        self.consumed = self.consumed.saturating_add(len as u64);
    }

    /// Decodes a frame. `rest` holds the bytes after the frame. If the frame starts an [`InputFrame::Content`], also
    /// decodes the header and the body from `rest`. Returns the number of bytes used from `rest`.
    #[inline]
    fn decode_frame(
        &self,
        raw: RawFrame<'_>,
        rest: &[u8],
        offset: u64,
        handle: impl FnOnce(InputFrame<'_>),
    ) -> Result<usize, DecodeError> {
        let RawFrame {
            kind,
            channel,
            payload,
        } = raw;
        let limits = &self.limits;
        let payload_offset = offset.saturating_add(PAYLOAD_OFFSET as u64);
        if let Some((tag, multiple)) = fast_ack(kind, payload)
            && channel != 0
        {
            handle(InputFrame::Ack {
                channel,
                tag,
                multiple,
            });
            return Ok(0);
        }
        match kind {
            frame::METHOD => match &decode_method(payload, limits) {
                Ok(method) => {
                    if channel != 0
                        && method.id() == self.content_method
                        && let Some((content, len)) = parse_small_content(channel, rest, limits)
                    {
                        handle(InputFrame::Content {
                            channel,
                            method,
                            content: &content,
                        });
                        return Ok(len);
                    }
                    handle(InputFrame::Method { channel, method });
                }
                Err(error) => return Err(error.shifted(payload_offset)),
            },
            frame::HEADER => handle(InputFrame::Header {
                channel,
                payload,
                offset: payload_offset,
            }),
            frame::BODY => handle(InputFrame::Body { channel, payload }),
            // Any other frame is either a heartbeat or invalid.
            _ => match raw.decode(limits) {
                Ok(_) => handle(InputFrame::Heartbeat),
                Err(error) => return Err(error.shifted(offset)),
            },
        }
        Ok(0)
    }
}

/// The error returned when a connection does not start with a protocol header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the connection does not begin with an AMQP protocol header")]
pub struct NotAmqp;

/// Parses the header frame and the body frame that follow a method. Returns the content and the total length of both
/// frames. Returns `None` if the frames do not form a complete and valid [`SmallContent`]. In that case the caller
/// handles the frames one by one, which costs 50% more.
#[inline]
fn parse_small_content<'a>(
    channel: u16,
    rest: &'a [u8],
    limits: &Limits,
) -> Option<(SmallContent<'a>, usize)> {
    let (header, header_len) = RawFrame::parse(rest, limits).ok()??;
    let (body, body_len) = RawFrame::parse(rest.get(header_len..)?, limits).ok()??;
    let in_order = (header.kind, body.kind) == (frame::HEADER, frame::BODY);
    let on_same_channel = (header.channel, body.channel) == (channel, channel);
    if !in_order || !on_same_channel {
        return None;
    }
    let content = SmallContent::new(header.payload, body.payload, limits)?;
    Some((content, header_len.saturating_add(body_len)))
}

/// Decodes a method. Tries basic.deliver first, which saves 80 of the 2,400 instructions needed to consume a message.
#[inline]
fn decode_method<'a>(payload: &'a [u8], limits: &Limits) -> Result<Method<'a>, DecodeError> {
    const DELIVER: [u8; 4] = [0, 60, 0, 60];
    if let Some((&DELIVER, fields)) = payload.split_first_chunk()
        && let Ok(([], deliver)) = grammar::basic_deliver(fields)
    {
        return Ok(deliver);
    }
    Method::decode(payload, limits)
}

/// Returns the delivery tag and `multiple` if the frame is a basic.ack. This fast path exists because half of the
/// frames that a publisher receives are acks. It costs a third as much as decoding a [`Method`].
#[inline]
fn fast_ack(kind: u8, payload: &[u8]) -> Option<(u64, bool)> {
    const ACK: [u8; 4] = [0, 60, 0, 80];
    let (id, fields) = payload.split_first_chunk()?;
    let &[t0, t1, t2, t3, t4, t5, t6, t7, bits] = <&[u8; 9]>::try_from(fields).ok()?;
    let tag = u64::from_be_bytes([t0, t1, t2, t3, t4, t5, t6, t7]);
    (kind == frame::METHOD && *id == ACK).then_some((tag, bits & 1 == 1))
}

#[cfg(test)]
#[allow(
    clippy::arithmetic_side_effects,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests"
)]
mod tests;
