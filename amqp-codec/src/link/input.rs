//! Splits the bytes from the transport into frames.

use core::fmt;

use bytes::{Buf, Bytes, BytesMut};

use crate::content::SmallContent;
use crate::{DecodeError, Limits, Method, MethodId, ProtocolHeader, RawFrame, basic, frame};

/// Payloads of up to this many bytes are always copied. A larger payload may share the memory of the read buffer.
const SHARE_ABOVE: usize = 8 * 1024;
/// A shared payload keeps the whole allocation of the read buffer alive. A payload is therefore shared only if it fills
/// more than `1 / SHARE_DIVISOR` of that allocation.
const SHARE_DIVISOR: usize = 2;

/// The offset of the payload in a frame.
const PAYLOAD_OFFSET: usize = 7;

/// Bytes from the peer that have not been handled yet.
///
/// Separate from the state of the connection, so that the transport can be read without a lock on the state.
pub struct Input {
    buffer: BytesMut,
    /// The size of the memory block that `buffer` is a part of.
    block: usize,
    limits: Limits,
    /// Small messages with this method are decoded as one [`InputFrame::Content`].
    whole: MethodId,
    /// Nothing has been decoded yet. The first bytes may be a protocol header instead of a frame.
    first: bool,
    /// The stream offset of the first byte in `buffer`. Used for the offsets in errors.
    consumed: u64,
    failed: bool,
    /// True if the end of the invalid frame is known.
    can_resume: bool,
    /// The method in the invalid frame.
    failed_method: Option<MethodId>,
}

/// A decoded frame. Properties are left encoded, to keep the type small.
#[derive(Debug, Clone, Copy)]
pub enum InputFrame<'a> {
    /// Any method, except for those in [`Ack`](Self::Ack) and [`Content`](Self::Content).
    Method {
        /// The channel; 0 for the connection.
        channel: u16,
        /// The method. Borrowed, because it is large.
        method: &'a Method<'a>,
    },
    /// basic.ack. It has a variant of its own because it is the most frequent frame.
    Ack {
        /// The channel.
        channel: u16,
        /// The delivery tag.
        tag: u64,
        /// Whether it covers all tags up to this one.
        multiple: bool,
    },
    /// A small message whose frames have all arrived: method, header and body.
    ///
    /// Used only for the method given to [`Input::new`]. Other messages arrive frame by frame.
    Content {
        /// The channel.
        channel: u16,
        /// The method.
        method: &'a Method<'a>,
        /// Header and body.
        content: &'a SmallContent<'a>,
    },
    /// A content header.
    Header {
        /// The channel.
        channel: u16,
        /// Class, weight, body size and properties.
        payload: &'a [u8],
        /// The offset of the payload, counted from the first byte of the connection.
        offset: u64,
    },
    /// A part of a message body.
    Body {
        /// The channel.
        channel: u16,
        /// The part.
        payload: &'a [u8],
    },
    /// A heartbeat.
    Heartbeat,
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
    /// The peer sent a protocol header instead of a frame. It does not support AMQP 0-9-1, and names the version that
    /// it supports.
    #[error("the peer answered with the header of another protocol")]
    Protocol(ProtocolHeader),
    /// The peer expects TLS: its first bytes are a TLS alert.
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
    /// Returns an empty buffer. `whole` names the method whose small messages are decoded as one
    /// [`InputFrame::Content`]. Clients pass `basic.deliver`, servers `basic.publish`.
    ///
    /// `limits` applies until [`set_limits`](Self::set_limits).
    pub fn new(limits: Limits, whole: MethodId) -> Self {
        Input {
            buffer: BytesMut::new(),
            block: 0,
            limits,
            whole,
            first: true,
            consumed: 0,
            failed: false,
            can_resume: false,
            failed_method: None,
        }
    }

    /// Sets the limits for the following frames. Call it when `frame_max` has been negotiated.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// The number of bytes received so far, handled or not.
    pub fn received(&self) -> u64 {
        self.consumed.saturating_add(self.buffer.len() as u64)
    }

    /// The method in the frame that [`decode`](Self::decode) failed on, if its id was readable. connection.close must
    /// name it.
    pub fn failed_method(&self) -> Option<MethodId> {
        self.failed_method
    }

    /// Resumes decoding after an invalid frame, so that the caller can receive the reply to its connection.close.
    ///
    /// Returns false if the end of the invalid frame is unknown, or if a call of [`decode`](Self::decode) has discarded
    /// bytes since the error. Then nothing more can be decoded.
    pub fn resume(&mut self) -> bool {
        if self.can_resume {
            self.failed = false;
        }
        !self.failed
    }

    /// Makes room for at least `bytes` more bytes.
    pub fn reserve(&mut self, bytes: usize) {
        if self.buffer.spare_capacity_mut().len() < bytes {
            self.buffer.reserve(bytes);
            self.block = self.buffer.capacity();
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

    /// Takes the protocol header from the start of a client's connection. Returns `None` until all eight bytes have
    /// arrived, and an error as soon as they cannot be a protocol header.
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
            self.first = false;
            self.consume(header.map_or(0, |header| header.to_bytes().len()));
        }
        Ok(header)
    }

    /// The channel of the next frame, if its first bytes have arrived. The frame can still be invalid.
    pub fn next_channel(&self) -> Option<u16> {
        match *self.buffer.first_chunk()? {
            [_, c0, c1] => Some(u16::from_be_bytes([c0, c1])),
        }
    }

    /// The method of the next frame, if its first bytes have arrived. `None` for other frames.
    pub fn next_method(&self) -> Option<MethodId> {
        match *self.buffer.first_chunk()? {
            [frame::METHOD, _, _, _, _, _, _, c0, c1, m0, m1] => Some(MethodId {
                class: u16::from_be_bytes([c0, c1]),
                method: u16::from_be_bytes([m0, m1]),
            }),
            _ => None,
        }
    }

    /// Decodes up to `most` frames and passes each to `handle`. An [`InputFrame::Content`] counts as one frame. Returns
    /// whether to call `decode` again before reading from the transport.
    ///
    /// For a large frame, the second argument of `handle` holds the encoded frame as [`Bytes`]. The handler can slice
    /// these bytes to avoid a copy.
    ///
    /// # Errors
    /// A frame is invalid. The frames before it have been handled. Nothing more is decoded unless
    /// [`resume`](Self::resume) returns true.
    pub fn decode(
        &mut self,
        most: usize,
        mut handle: impl FnMut(InputFrame<'_>, Option<&Bytes>),
    ) -> Result<bool, InputError> {
        if self.failed {
            // The discarded bytes may end in the middle of a frame.
            self.can_resume &= self.buffer.is_empty();
            self.consume(self.buffer.len());
            return Ok(false);
        }
        let result = match self.first {
            true => self.check_first_bytes(),
            false => Ok(true),
        };
        let result = result.and_then(|go_on| match go_on {
            true => self.decode_frames(most, &mut handle),
            false => Ok(false),
        });
        self.failed = result.is_err();
        result
    }

    /// Whether the connection starts with a frame. `false` until this is known.
    fn check_first_bytes(&mut self) -> Result<bool, InputError> {
        if ProtocolHeader::is_prefix(&self.buffer) {
            return match ProtocolHeader::parse(&self.buffer) {
                Some(header) => Err(InputError::Protocol(header)),
                None => Ok(false),
            };
        }
        // A server that expects TLS answers the protocol header with an alert of TLS 1.x.
        match &self.buffer[..] {
            [21, 3, ..] => Err(InputError::Tls),
            [21] => Ok(false),
            _ => {
                self.first = false;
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
        most: usize,
        handle: &mut impl FnMut(InputFrame<'_>, Option<&Bytes>),
    ) -> Result<bool, InputError> {
        // The length of the handled part of the buffer.
        let mut at = 0;
        let block = self.block.max(self.buffer.capacity());
        let share_from = SHARE_ABOVE.max(block / SHARE_DIVISOR);
        let mut result = Ok(true);
        for _ in 0..most {
            let offset = self.consumed + at as u64;
            match RawFrame::parse(&self.buffer[at..], &self.limits) {
                Ok(Some((raw, len))) if raw.payload.len() > share_from => {
                    let RawFrame { kind, channel, .. } = raw;
                    self.consume(core::mem::take(&mut at));
                    let whole = self.buffer.split_to(len).freeze();
                    self.consumed += len as u64;
                    let payload = &whole[PAYLOAD_OFFSET..len - 1];
                    let raw = RawFrame {
                        kind,
                        channel,
                        payload,
                    };
                    let decoded = self.decode_frame(raw, &[], offset, |frame| {
                        handle(frame, Some(&whole));
                    });
                    if let Err(fault) = decoded {
                        self.failed_method = raw.method_id();
                        self.can_resume = true;
                        return Err(fault.into());
                    }
                }
                Ok(Some((raw, len))) => {
                    let behind = &self.buffer[at + len..];
                    let decoded = self.decode_frame(raw, behind, offset, |frame| {
                        handle(frame, None);
                    });
                    match decoded {
                        Ok(extra_len) => at += len + extra_len,
                        Err(fault) => {
                            self.failed_method = raw.method_id();
                            self.can_resume = true;
                            at += len;
                            result = Err(fault.into());
                            break;
                        }
                    }
                }
                Ok(None) => {
                    result = Ok(false);
                    break;
                }
                Err(fault) => {
                    self.failed_method = None;
                    self.can_resume = false;
                    result = Err(fault.shifted(offset).into());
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

    /// Decodes a frame. `behind` holds the bytes after the frame. If the frame starts an [`InputFrame::Content`], also
    /// decodes the header and the body from `behind`. Returns the number of bytes used from `behind`.
    #[inline]
    fn decode_frame(
        &self,
        raw: RawFrame<'_>,
        behind: &[u8],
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
                        && method.id() == self.whole
                        && let Some((content, len)) = whole_content(channel, behind, limits)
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
                Err(fault) => return Err(fault.shifted(payload_offset)),
            },
            frame::HEADER => handle(InputFrame::Header {
                channel,
                payload,
                offset: payload_offset,
            }),
            frame::BODY => handle(InputFrame::Body { channel, payload }),
            // Another type is a heartbeat or an error.
            _ => match raw.decode(limits) {
                Ok(_) => handle(InputFrame::Heartbeat),
                Err(fault) => return Err(fault.shifted(offset)),
            },
        }
        Ok(0)
    }
}

/// The error of a connection that does not start with a protocol header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the connection does not begin with an AMQP protocol header")]
pub struct NotAmqp;

/// Parses the header frame and the body frame after a method. Returns the content and the total length of both frames.
/// Returns `None` if they are incomplete or invalid. The caller then handles the frames one by one, which costs 50%
/// more.
#[inline]
fn whole_content<'a>(
    channel: u16,
    behind: &'a [u8],
    limits: &Limits,
) -> Option<(SmallContent<'a>, usize)> {
    let (header, header_len) = RawFrame::parse(behind, limits).ok()??;
    let (body, body_len) = RawFrame::parse(behind.get(header_len..)?, limits).ok()??;
    let in_order = (header.kind, body.kind) == (frame::HEADER, frame::BODY);
    let of_channel = (header.channel, body.channel) == (channel, channel);
    if !in_order || !of_channel {
        return None;
    }
    let content = SmallContent::new(header.payload, body.payload, limits)?;
    Some((content, header_len.saturating_add(body_len)))
}

/// Decodes a method. Trying basic.deliver first saves a consumer 80 of 2,400 instructions for each message.
#[inline]
fn decode_method<'a>(payload: &'a [u8], limits: &Limits) -> Result<Method<'a>, DecodeError> {
    const DELIVER: [u8; 4] = [0, 60, 0, 60];
    if let Some((&DELIVER, fields)) = payload.split_first_chunk()
        && let Ok(([], deliver)) = basic::Deliver::decode(fields)
    {
        return Ok(Method::BasicDeliver(deliver));
    }
    Method::decode(payload, limits)
}

/// The delivery tag and `multiple`, if the frame is basic.ack. Comparing the bytes costs a third of decoding a
/// [`Method`], and half of the frames that a publisher receives are acks.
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
