use core::fmt;

use bytes::BufMut;
use nom::Parser;
use nom::combinator::map_res;

use super::RawProperties;
use crate::basic::Properties;
use crate::primitive::{Parsed, be_u16, be_u64, finish};
use crate::redacted::WithoutHeaderValues;
use crate::{DecodeError, DecodeErrorKind, EncodeError, MethodId};

/// The payload of a header frame: the class, the length of the body, and the properties.
#[derive(Clone, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ContentHeader<'a> {
    /// The class of the method that precedes the header. Only class 60 (`basic`) carries content, and it is the default.
    pub class_id: u16,
    /// The length of the whole body in bytes.
    pub body_size: u64,
    /// The message's properties.
    pub properties: Properties<'a>,
}

/// Shows the names of the headers, but not their values.
impl fmt::Debug for ContentHeader<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ContentHeader")
            .field("class_id", &self.class_id)
            .field("body_size", &self.body_size)
            .field("properties", &WithoutHeaderValues(&self.properties))
            .finish()
    }
}

impl Default for ContentHeader<'_> {
    #[inline]
    fn default() -> Self {
        Self {
            class_id: MethodId::BASIC_PUBLISH.class,
            body_size: 0,
            properties: Properties::default(),
        }
    }
}

impl<'a> ContentHeader<'a> {
    /// Decodes the payload of a header frame. Checks the length of the `headers` table, but not its entries.
    ///
    /// # Errors
    /// The payload is malformed, or the weight is not 0. The offset counts from the start of `payload`.
    #[inline]
    pub fn decode(payload: &'a [u8]) -> Result<Self, DecodeError> {
        let mut header = ContentHeader {
            class_id: 0,
            body_size: 0,
            properties: Properties::default(),
        };
        finish(payload, header.parse(payload))?;
        Ok(header)
    }

    /// Parses `input` into `self`, which must be empty. Like [`Properties::parse`], it works in place to avoid a copy.
    #[inline]
    fn parse(&mut self, input: &'a [u8]) -> Parsed<'a, ()> {
        let (rest, announced) = parse_fixed_fields(input)?;
        self.class_id = announced.class_id;
        self.body_size = announced.body_size;
        self.properties.parse(rest)
    }

    /// Copies the bytes that the header borrows.
    #[must_use]
    pub fn into_owned(self) -> ContentHeader<'static> {
        ContentHeader {
            class_id: self.class_id,
            body_size: self.body_size,
            properties: self.properties.into_owned(),
        }
    }

    /// The length of the encoded payload in bytes.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "a length in memory plus 12 cannot overflow"
    )]
    pub fn encoded_len(&self) -> usize {
        FIXED_FIELDS_LEN + self.properties.encoded_len()
    }

    /// Writes the payload.
    ///
    /// # Errors
    /// The table of headers has more than `u32::MAX` bytes. A part of the payload may have been written.
    pub fn encode(&self, buf: &mut impl BufMut) -> Result<(), EncodeError> {
        buf.put_slice(&fixed_bytes(self.class_id, self.body_size));
        self.properties.encode(buf)
    }
}

/// The length in bytes of the fields that precede the properties: class, weight and body size.
pub(super) const FIXED_FIELDS_LEN: usize = 12;

/// The class and body size that a content header announces. This type omits the properties, so it is cheaper to move
/// than a [`ContentHeader`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Announced {
    /// The class of the method that precedes the header.
    pub class_id: u16,
    /// The length of the body in bytes.
    pub body_size: u64,
}

impl Announced {
    /// Checks the whole payload of a header frame, like [`ContentHeader::decode`], but does not return the properties.
    ///
    /// # Errors
    /// Fails in the same cases as [`ContentHeader::decode`].
    #[inline]
    pub fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        finish(payload, validate_header(payload))
    }
}

impl From<&ContentHeader<'_>> for Announced {
    fn from(header: &ContentHeader<'_>) -> Self {
        Announced {
            class_id: header.class_id,
            body_size: header.body_size,
        }
    }
}

fn validate_header(input: &[u8]) -> Parsed<'_, Announced> {
    let (rest, announced) = parse_fixed_fields(input)?;
    if RawProperties::from_bytes(rest).is_valid() {
        return Ok((&[], announced));
    }
    // The properties are invalid. Parse them to get the kind and offset of the error.
    let (rest, ()) = Properties::default().parse(rest)?;
    Ok((rest, announced))
}

#[inline]
fn parse_fixed_fields(input: &[u8]) -> Parsed<'_, Announced> {
    let weight = map_res(be_u16, |weight| match weight {
        0 => Ok(()),
        _ => Err(DecodeErrorKind::Weight(weight)),
    });
    (be_u16, weight, be_u64)
        .map(|(class_id, (), body_size)| Announced {
            class_id,
            body_size,
        })
        .parse(input)
}

pub(super) fn fixed_bytes(class_id: u16, body_size: u64) -> [u8; FIXED_FIELDS_LEN] {
    let [c0, c1] = class_id.to_be_bytes();
    let [s0, s1, s2, s3, s4, s5, s6, s7] = body_size.to_be_bytes();
    [c0, c1, 0, 0, s0, s1, s2, s3, s4, s5, s6, s7]
}
