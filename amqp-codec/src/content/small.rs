use super::SMALL_BODY;
use super::header::{Announced, FIXED};
use crate::{Limits, MethodId};

/// The header and the body of a small content, if both frames have arrived. This is the case for nearly all messages.
///
/// [`Content::from_small`](super::Content::from_small) builds the same content as an [`Assembler`](super::Assembler)
/// does, but keeps no state between frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SmallContent<'a> {
    properties: &'a [u8],
    body: &'a [u8],
}

impl<'a> SmallContent<'a> {
    /// Checks the payloads of a header frame and a body frame. Returns `None` for an invalid frame, for an incomplete
    /// or empty body, and for a body that is not small. The caller then passes the frames to an
    /// [`Assembler`](super::Assembler), which handles the other cases and returns the errors.
    #[inline]
    pub fn new(header: &'a [u8], body: &'a [u8], limits: &Limits) -> Option<Self> {
        let announced = Announced::decode(header).ok()?;
        let whole = announced.class_id == MethodId::BASIC_PUBLISH.class
            && announced.body_size == body.len() as u64
            && announced.body_size <= limits.body_max;
        let properties = header.get(FIXED..)?;
        (whole && !body.is_empty() && body.len() <= SMALL_BODY)
            .then_some(SmallContent { properties, body })
    }

    /// The encoded properties, which start with the flags.
    #[inline]
    pub(super) fn properties(&self) -> &'a [u8] {
        self.properties
    }

    /// The length of the header frame's payload in bytes.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "a length in memory plus 12 cannot overflow"
    )]
    pub fn header_len(&self) -> usize {
        FIXED + self.properties.len()
    }

    /// The body.
    #[inline]
    pub fn body(&self) -> &'a [u8] {
        self.body
    }
}
