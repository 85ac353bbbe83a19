//! The owned form of a decoded frame, and the conversions between the forms of a frame.

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use super::{BODY, Frame, HEADER, HEARTBEAT, METHOD, OwnedFrame};
use crate::{ContentHeader, DecodeError, EncodeError, Limits, Method};

/// A [`Frame`] that owns its data, so that it can be stored or sent to another task. [`Frame::into_owned`] and
/// [`OwnedFrame::into_decoded`] return one.
///
/// ```
/// use amqp_codec::{DecodedFrame, Frame, Limits, OwnedFrame, tx};
///
/// let select = Frame::Method { channel: 1, method: tx::Select {}.into() };
/// let encoded = OwnedFrame::try_from(select.clone()).unwrap();
/// let decoded: DecodedFrame = encoded.into_decoded(&Limits::default()).unwrap();
/// assert_eq!(decoded, select.into_owned());
/// ```
#[derive(Clone, PartialEq, Eq)]
pub enum DecodedFrame {
    /// A method.
    Method {
        /// The channel; 0 for the connection.
        channel: u16,
        /// The method.
        method: Method<'static>,
    },
    /// A content header.
    Header {
        /// The channel.
        channel: u16,
        /// The header.
        header: ContentHeader<'static>,
    },
    /// A part of a message body.
    Body {
        /// The channel.
        channel: u16,
        /// The body bytes in this frame.
        payload: Bytes,
    },
    /// A heartbeat, on channel 0.
    Heartbeat,
}

/// Shows the same as a [`Frame`].
impl fmt::Debug for DecodedFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_frame().fmt(f)
    }
}

impl DecodedFrame {
    /// The channel, 0 for a heartbeat.
    pub fn channel(&self) -> u16 {
        match self {
            Self::Method { channel, .. }
            | Self::Header { channel, .. }
            | Self::Body { channel, .. } => *channel,
            Self::Heartbeat => 0,
        }
    }

    /// Returns the frame as a [`Frame`], which can be encoded. Does not allocate.
    pub fn to_frame(&self) -> Frame<'_> {
        let channel = self.channel();
        match self {
            Self::Method { method, .. } => Frame::Method {
                channel,
                method: method.clone(),
            },
            Self::Header { header, .. } => Frame::Header {
                channel,
                header: header.clone(),
            },
            Self::Body { payload, .. } => Frame::Body { channel, payload },
            Self::Heartbeat => Frame::Heartbeat,
        }
    }
}

impl Frame<'_> {
    /// Copies the bytes that the frame borrows.
    #[must_use]
    pub fn into_owned(self) -> DecodedFrame {
        match self {
            Self::Method { channel, method } => DecodedFrame::Method {
                channel,
                method: method.into_owned(),
            },
            Self::Header { channel, header } => DecodedFrame::Header {
                channel,
                header: header.into_owned(),
            },
            Self::Body { channel, payload } => DecodedFrame::Body {
                channel,
                payload: Bytes::copy_from_slice(payload),
            },
            Self::Heartbeat => DecodedFrame::Heartbeat,
        }
    }
}

impl OwnedFrame {
    /// Decodes the payload into a frame that owns its data. A body is not copied.
    ///
    /// # Errors
    /// Fails in the same cases as [`RawFrame::decode`](super::RawFrame::decode).
    pub fn into_decoded(self, limits: &Limits) -> Result<DecodedFrame, DecodeError> {
        match self.kind {
            BODY => Ok(DecodedFrame::Body {
                channel: self.channel,
                payload: self.payload,
            }),
            _ => self.decode(limits).map(Frame::into_owned),
        }
    }
}

/// Encodes the payload. Fails if a long string or table has more than `u32::MAX` bytes.
impl TryFrom<Frame<'_>> for OwnedFrame {
    type Error = EncodeError;

    fn try_from(frame: Frame<'_>) -> Result<Self, EncodeError> {
        let mut bytes = Vec::with_capacity(frame.encoded_len());
        let kind = match &frame {
            Frame::Method { method, .. } => method.encode(&mut bytes).map(|()| METHOD)?,
            Frame::Header { header, .. } => header.encode(&mut bytes).map(|()| HEADER)?,
            Frame::Body { payload, .. } => {
                bytes.extend_from_slice(payload);
                BODY
            }
            Frame::Heartbeat => HEARTBEAT,
        };
        Ok(Self {
            kind,
            channel: frame.channel(),
            payload: bytes.into(),
        })
    }
}

/// Encodes the payload, and does not copy a body. Fails if a long string or table has more than `u32::MAX` bytes.
impl TryFrom<DecodedFrame> for OwnedFrame {
    type Error = EncodeError;

    fn try_from(frame: DecodedFrame) -> Result<Self, EncodeError> {
        match frame {
            DecodedFrame::Body { channel, payload } => Ok(Self {
                kind: BODY,
                channel,
                payload,
            }),
            other => other.to_frame().try_into(),
        }
    }
}
