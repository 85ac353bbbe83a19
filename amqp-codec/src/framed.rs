//! A frame codec for use with [`tokio_util::codec::Framed`].

use std::io;

use bytes::BytesMut;
use thiserror::Error;
use tokio_util::codec::{Decoder, Encoder};

use crate::frame::{Frame, OwnedFrame};
use crate::{DecodeError, EncodeError, Limits};

/// Turns a stream of bytes into [`OwnedFrame`]s, and frames into bytes.
///
/// The codec does not handle the protocol header that starts a connection. Read or write those eight bytes before you
/// wrap the transport in a `Framed`.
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
}

/// Why a [`FrameCodec`] failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FramedError {
    /// The transport failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The peer sent an invalid frame.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// A frame cannot be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeError),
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
