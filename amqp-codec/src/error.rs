#[cfg(feature = "std")]
use core::{fmt, iter};

use thiserror::Error;

use crate::{MethodId, ReplyCode};

/// The error for input that is not valid AMQP 0-9-1, or that exceeds the [`Limits`](crate::Limits).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{kind} at offset {offset}")]
pub struct DecodeError {
    /// What is wrong.
    pub kind: DecodeErrorKind,
    /// The byte offset of the error, counted from the start of the input passed to the failed function.
    pub offset: u64,
}

impl DecodeError {
    /// Adds `base` to the offset. Use this function if the decoded bytes start at offset `base` within a larger input.
    #[must_use]
    pub fn shifted(self, base: u64) -> Self {
        Self {
            offset: self.offset.saturating_add(base),
            ..self
        }
    }

    /// The code to close the connection with.
    pub fn reply_code(&self) -> ReplyCode {
        self.kind.reply_code()
    }
}

/// What is wrong with the bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DecodeErrorKind {
    /// A frame has a type other than method, header, body or heartbeat.
    #[error("unknown frame type {0}")]
    UnknownFrameType(u8),
    /// A frame exceeds its size limit. The error is detected from the frame header, without waiting for the payload.
    #[error("frame of {size} bytes is above the limit of {max}")]
    FrameTooLarge {
        /// The size of the whole frame in bytes.
        size: u64,
        /// The limit for this type of frame, in bytes.
        max: u32,
    },
    /// A frame does not end with the frame-end octet.
    #[error("frame ends with {0:#04x} instead of 0xce")]
    BadFrameEnd(u8),
    /// A heartbeat has a payload.
    #[error("heartbeat with a payload")]
    HeartbeatPayload,
    /// A heartbeat is on a channel other than 0.
    #[error("heartbeat on channel {0}")]
    HeartbeatChannel(u16),
    /// The input ends within a field.
    #[error("data ends within a field")]
    Truncated,
    /// Bytes are left after the last field.
    #[error("data after the last field")]
    TrailingBytes,
    /// The method is defined by neither the specification nor RabbitMQ.
    #[error("unknown method {0}")]
    UnknownMethod(MethodId),
    /// A content header has a weight other than 0.
    #[error("content header with weight {0}")]
    Weight(u16),
    /// The property flags contain a bit that belongs to no property, such as the continuation bit.
    #[error("undefined property flags {0:#06x}")]
    PropertyFlags(u16),
    /// A field type is defined by neither the specification nor RabbitMQ.
    #[error("unknown field type {0:#04x}")]
    UnknownFieldType(u8),
    /// Tables and arrays are nested deeper than [`Limits::table_depth`](crate::Limits::table_depth).
    #[error("table nested deeper than {0}")]
    TableTooDeep(u16),
    /// A table has more entries than [`Limits::table_entries`](crate::Limits::table_entries).
    #[error("table with more than {0} entries")]
    TableTooLong(u32),
}

impl DecodeErrorKind {
    /// The code to close the connection with.
    pub fn reply_code(&self) -> ReplyCode {
        match self {
            Self::UnknownFrameType(_)
            | Self::FrameTooLarge { .. }
            | Self::BadFrameEnd(_)
            | Self::HeartbeatPayload
            | Self::HeartbeatChannel(_) => ReplyCode::FRAME_ERROR,
            Self::Truncated
            | Self::TrailingBytes
            | Self::PropertyFlags(_)
            | Self::UnknownFieldType(_) => ReplyCode::SYNTAX_ERROR,
            Self::UnknownMethod(_) => ReplyCode::COMMAND_INVALID,
            // The specification names no reply code for this error, so the codec uses the same code as RabbitMQ.
            Self::Weight(_) => ReplyCode::UNEXPECTED_FRAME,
            Self::TableTooDeep(_) | Self::TableTooLong(_) => ReplyCode::RESOURCE_ERROR,
        }
    }
}

/// The reason why a value cannot be encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// A long string, table, array or frame is too long for its 32-bit length field.
    #[error("{len} bytes do not fit a 32-bit length")]
    TooLong {
        /// The length in bytes.
        len: u64,
    },
    /// A method or header frame is larger than `frame_max`. Only a body can be split across frames.
    #[error("frame of {size} bytes is above the frame_max of {frame_max}")]
    FrameTooLarge {
        /// The size of the whole frame in bytes.
        size: u64,
        /// The limit in bytes.
        frame_max: u32,
    },
    /// The output buffer has a fixed size and is too small. Nothing was written.
    #[error("{needed} bytes do not fit a buffer with room for {room}")]
    NoRoom {
        /// The number of bytes to write.
        needed: usize,
        /// The number of bytes that fit into the buffer.
        room: usize,
    },
}

/// Displays an error and its causes on one line. Each is formatted with `{}`, so an error's
/// `Display` can use this type for `{:#}`.
#[cfg(feature = "std")]
pub(crate) struct Chain<'a>(pub(crate) &'a dyn core::error::Error);

#[cfg(feature = "std")]
impl fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        iter::successors(self.0.source(), |&cause| cause.source())
            .try_for_each(|cause| write!(f, ": {cause}"))
    }
}
