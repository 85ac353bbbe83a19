use core::fmt;

use super::SMALL_BODY;
use super::header::{Announced, FIXED_FIELDS_LEN};
use crate::redacted::Length;
use crate::{Limits, MethodId};

/// The header and the body of a small message whose frames have all arrived. Small means that the body is a single
/// frame with at most [`SMALL_BODY`](super::Assembler::SMALL_BODY) bytes. Nearly all messages arrive this way.
///
/// [`Content::from_small`](super::Content::from_small) builds the same content as an [`Assembler`](super::Assembler)
/// does, but keeps no state between frames.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SmallContent<'a> {
    properties: &'a [u8],
    body: &'a [u8],
}

/// Shows lengths instead of the bytes.
impl fmt::Debug for SmallContent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SmallContent")
            .field("properties", &Length(self.properties.len()))
            .field("body", &Length(self.body.len()))
            .finish()
    }
}

impl<'a> SmallContent<'a> {
    /// Validates the payloads of a header frame and a body frame. Returns `None` if a frame is invalid, or if the body
    /// is incomplete, empty or too large. After `None`, pass the frames to an [`Assembler`](super::Assembler), which
    /// handles these cases and reports any error.
    #[inline]
    pub fn new(header: &'a [u8], body: &'a [u8], limits: &Limits) -> Option<Self> {
        let announced = Announced::decode(header).ok()?;
        let is_valid = announced.class_id == MethodId::BASIC_PUBLISH.class
            && announced.body_size == body.len() as u64
            && announced.body_size <= limits.body_max;
        let properties = header.get(FIXED_FIELDS_LEN..)?;
        (is_valid && !body.is_empty() && body.len() <= SMALL_BODY)
            .then_some(SmallContent { properties, body })
    }

    /// The encoded properties, which start with the flags.
    #[inline]
    pub(super) fn properties(&self) -> &'a [u8] {
        self.properties
    }

    /// The payload of a header frame for this content.
    #[cfg(feature = "server")]
    pub(crate) fn to_header(self) -> alloc::vec::Vec<u8> {
        let class: [u8; 2] = MethodId::BASIC_PUBLISH.class.to_be_bytes();
        let weight: [u8; 2] = [0, 0];
        let body_size: [u8; 8] = (self.body.len() as u64).to_be_bytes();
        [&class[..], &weight, &body_size, self.properties].concat()
    }

    /// The length of the header frame's payload in bytes.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "a length in memory plus 12 cannot overflow"
    )]
    pub fn header_len(&self) -> usize {
        FIXED_FIELDS_LEN + self.properties.len()
    }

    /// The body.
    #[inline]
    pub fn body(&self) -> &'a [u8] {
        self.body
    }
}
