//! What the input of `content` chooses.

use amqp_codec::basic::Properties;
use amqp_codec::{ContentHeader, Limits};
use arbitrary::Arbitrary;

use crate::model::SMALL_BODY;

/// A frame on one of a few channels.
#[derive(Debug, Arbitrary)]
pub(super) enum Step<'a> {
    Method,
    Start {
        strings: [&'a [u8]; 4],
    },
    /// A correct header.
    Header {
        size: Size,
        properties: Properties<'a>,
    },
    OddHeader(ContentHeader<'a>),
    Body {
        len: u16,
        source: Source,
    },
    /// The missing bytes, or one less or more.
    Rest {
        offset: Offset,
        source: Source,
    },
    /// The frames of a whole message, with its body in two parts.
    Message {
        size: Size,
        first_part: u16,
        source: Source,
    },
    /// The channel closes.
    Reset,
    /// The user drops the oldest body, whose buffer may then be used again.
    DropBody,
    ReleaseBuffers,
}

#[derive(Debug, Clone, Copy, Arbitrary)]
pub(super) enum Size {
    Any(u16),
    AroundSmall(Offset),
    AroundLimit(Offset),
}

#[derive(Debug, Clone, Copy, Arbitrary)]
pub(super) enum Offset {
    Exact = 0,
    Below = -1,
    Above = 1,
}

/// Where the bytes of a body frame are.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(super) enum Source {
    /// In a slice. The assembler may copy them into one of its buffers.
    Borrowed,
    /// In the middle of the `Bytes` that are passed with them.
    Shared,
    /// Outside the `Bytes` that are passed with them.
    Elsewhere,
}

impl Size {
    pub(super) fn bytes(self, limits: &Limits) -> u64 {
        match self {
            Size::Any(size) => size.into(),
            Size::AroundSmall(offset) => offset.added_to(SMALL_BODY),
            Size::AroundLimit(offset) => offset.added_to(limits.body_max),
        }
    }
}

impl Offset {
    pub(super) fn added_to(self, size: u64) -> u64 {
        size.saturating_add_signed(self as i64)
    }
}
