//! A frame codec for use with [`tokio_util::codec::Framed`].

use std::{fmt, io};

use bytes::{Buf, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

use crate::error::Chain;
use crate::frame::{DecodedFrame, Frame, OwnedFrame, ProtocolHeader, RawFrame};
use crate::{DecodeError, EncodeError, Limits};

/// Turns a stream of bytes into [`OwnedFrame`]s, and each [form of a frame](crate::frame) into bytes. An [`OwnedFrame`]
/// or a [`RawFrame`] is written without a check, so it may be invalid.
///
/// The codec also writes a [`ProtocolHeader`]. To read one, as a server must, call
/// [`with_protocol_header`](Self::with_protocol_header).
///
/// ```
/// use amqp_codec::{Frame, Limits, framed::FrameCodec, tx};
/// use bytes::BytesMut;
/// use tokio_util::codec::{Decoder, Encoder};
///
/// let mut codec = FrameCodec::new(Limits::default());
/// let select = Frame::Method { channel: 1, method: tx::Select {}.into() };
/// let mut wire = BytesMut::new();
/// codec.encode(select.clone(), &mut wire).unwrap();
/// let frame = codec.decode(&mut wire).unwrap().expect("the frame is complete");
/// assert_eq!(frame.decode(&codec.limits), Ok(select));
/// ```
#[derive(Debug, Clone)]
pub struct FrameCodec {
    /// The limits for received frames. Set `frame_max` when it has been negotiated.
    pub limits: Limits,
}

impl FrameCodec {
    /// Creates a codec with the given limits, such as [`Limits::server`].
    pub fn new(limits: Limits) -> Self {
        Self { limits }
    }

    /// Returns a codec that also reads a protocol header at the start of the stream.
    pub fn with_protocol_header(self) -> ConnectionCodec {
        ConnectionCodec {
            frames: self,
            at_start: true,
        }
    }
}

/// A [`FrameCodec`] for a whole connection, from its first byte. It writes the same items.
///
/// A client starts with a protocol header. A server starts with one only if it refuses the client's version. The codec
/// accepts a stream with or without a header, so a server must check that the header comes first.
///
/// ```
/// use amqp_codec::framed::{FrameCodec, Incoming};
/// use amqp_codec::{Limits, ProtocolHeader};
/// use bytes::BytesMut;
/// use tokio_util::codec::Decoder;
///
/// let mut codec = FrameCodec::new(Limits::server(4096)).with_protocol_header();
/// let first = codec.decode(&mut BytesMut::from(&b"AMQP\0\0\x09\x01"[..])).unwrap();
/// assert_eq!(first, Some(Incoming::ProtocolHeader(ProtocolHeader::AMQP_0_9_1)));
/// ```
#[derive(Debug, Clone)]
pub struct ConnectionCodec {
    /// The codec for the frames, with its limits.
    pub frames: FrameCodec,
    at_start: bool,
}

/// What a [`ConnectionCodec`] reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Incoming {
    /// A protocol header of any version. Only the first item can be one.
    ProtocolHeader(ProtocolHeader),
    /// A frame.
    Frame(OwnedFrame),
}

/// Why a [`FrameCodec`] failed. `{:#}` also shows the causes.
#[derive(Debug)]
#[non_exhaustive]
pub enum FramedError {
    /// The transport failed.
    Io(io::Error),
    /// The peer sent an invalid frame.
    Decode(DecodeError),
    /// A frame cannot be encoded.
    Encode(EncodeError),
}

impl fmt::Display for FramedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            _ if f.alternate() => Chain(self).fmt(f),
            FramedError::Io(error) => error.fmt(f),
            FramedError::Decode(error) => error.fmt(f),
            FramedError::Encode(error) => error.fmt(f),
        }
    }
}

/// `Display` already shows the error of a variant, so `source` skips it.
impl std::error::Error for FramedError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            FramedError::Io(error) => error.source(),
            FramedError::Decode(error) => error.source(),
            FramedError::Encode(error) => error.source(),
        }
    }
}

impl From<io::Error> for FramedError {
    fn from(error: io::Error) -> Self {
        FramedError::Io(error)
    }
}

impl From<DecodeError> for FramedError {
    fn from(error: DecodeError) -> Self {
        FramedError::Decode(error)
    }
}

impl From<EncodeError> for FramedError {
    fn from(error: EncodeError) -> Self {
        FramedError::Encode(error)
    }
}

impl Decoder for FrameCodec {
    type Item = OwnedFrame;
    type Error = FramedError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<OwnedFrame>, FramedError> {
        Ok(OwnedFrame::split_from(buffer, &self.limits)?)
    }
}

impl Encoder<Frame<'_>> for FrameCodec {
    type Error = FramedError;

    fn encode(&mut self, frame: Frame<'_>, buffer: &mut BytesMut) -> Result<(), FramedError> {
        Ok(frame.encode(buffer)?)
    }
}

impl Encoder<OwnedFrame> for FrameCodec {
    type Error = FramedError;

    fn encode(&mut self, frame: OwnedFrame, buffer: &mut BytesMut) -> Result<(), FramedError> {
        Ok(frame.as_raw().encode(buffer)?)
    }
}

impl Encoder<RawFrame<'_>> for FrameCodec {
    type Error = FramedError;

    fn encode(&mut self, frame: RawFrame<'_>, buffer: &mut BytesMut) -> Result<(), FramedError> {
        Ok(frame.encode(buffer)?)
    }
}

impl Encoder<DecodedFrame> for FrameCodec {
    type Error = FramedError;

    fn encode(&mut self, frame: DecodedFrame, buffer: &mut BytesMut) -> Result<(), FramedError> {
        Ok(frame.to_frame().encode(buffer)?)
    }
}

impl Encoder<ProtocolHeader> for FrameCodec {
    type Error = FramedError;

    fn encode(&mut self, header: ProtocolHeader, buffer: &mut BytesMut) -> Result<(), FramedError> {
        header.encode(buffer);
        Ok(())
    }
}

impl Decoder for ConnectionCodec {
    type Item = Incoming;
    type Error = FramedError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Incoming>, FramedError> {
        if self.at_start && ProtocolHeader::is_prefix(buffer) {
            let Some(header) = ProtocolHeader::parse(buffer) else {
                return Ok(None);
            };
            buffer.advance(header.to_bytes().len());
            self.at_start = false;
            return Ok(Some(Incoming::ProtocolHeader(header)));
        }
        self.at_start = false;
        Ok(self.frames.decode(buffer)?.map(Incoming::Frame))
    }
}

impl<T> Encoder<T> for ConnectionCodec
where
    FrameCodec: Encoder<T, Error = FramedError>,
{
    type Error = FramedError;

    fn encode(&mut self, item: T, buffer: &mut BytesMut) -> Result<(), FramedError> {
        self.frames.encode(item, buffer)
    }
}
