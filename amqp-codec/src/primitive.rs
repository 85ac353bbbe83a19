//! The error type and the leaves of the nom grammar. The rules are in `field::grammar` and `generated::grammar`.

use bytes::BufMut;
use nom::IResult;
use nom::error::{ErrorKind, FromExternalError};

use crate::{DecodeError, DecodeErrorKind, EncodeError};

/// The result of a parser: the rest of the input, and the value.
pub(crate) type Parsed<'a, T> = IResult<&'a [u8], T, ParseError<'a>>;

/// Where parsing stopped and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ParseError<'a> {
    /// The rest of the input, starting at the byte that caused the error.
    pub(crate) rest: &'a [u8],
    pub(crate) kind: DecodeErrorKind,
}

impl<'a> nom::error::ParseError<&'a [u8]> for ParseError<'a> {
    /// The grammar uses only those parsers of nom that fail for lack of input. Other errors come from `map_res` and
    /// [`fail`].
    #[inline]
    fn from_error_kind(rest: &'a [u8], _: ErrorKind) -> Self {
        let kind = DecodeErrorKind::Truncated;
        Self { rest, kind }
    }

    fn append(_: &'a [u8], _: ErrorKind, innermost: Self) -> Self {
        innermost
    }
}

/// Lets `map_res` refuse a value. The error points at the first byte of the value.
impl<'a> FromExternalError<&'a [u8], DecodeErrorKind> for ParseError<'a> {
    #[inline]
    fn from_external_error(rest: &'a [u8], _: ErrorKind, kind: DecodeErrorKind) -> Self {
        Self { rest, kind }
    }
}

/// Returns a parse error that points at the first byte of `rest`.
#[inline]
pub(crate) fn fail<'a, T>(rest: &'a [u8], kind: DecodeErrorKind) -> Parsed<'a, T> {
    Err(nom::Err::Error(ParseError { rest, kind }))
}

/// Returns the parsed value if the parser consumed all of `input`. Otherwise returns an error with the offset at which
/// parsing stopped.
#[inline]
pub(crate) fn finish<'a, T>(input: &'a [u8], parsed: Parsed<'a, T>) -> Result<T, DecodeError> {
    let (rest, kind) = match parsed {
        Ok(([], value)) => return Ok(value),
        Ok((rest, _)) => (rest, DecodeErrorKind::TrailingBytes),
        Err(nom::Err::Error(error) | nom::Err::Failure(error)) => (error.rest, error.kind),
        Err(nom::Err::Incomplete(_)) => (&[][..], DecodeErrorKind::Truncated),
    };
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "the rest is a part of the input"
    )]
    let offset = (input.len() - rest.len()) as u64;
    Err(DecodeError { kind, offset })
}

// The parsers below are the leaves on the path of a message. They do what nom's `take`, `be_u*` and `length_data` do,
// but they are inlined. Each of nom's calls `Input::take_from`, which is not: with nom's `take`, a frame needs half as
// many instructions again.

#[inline]
fn chunk<const N: usize>(input: &[u8]) -> Parsed<'_, [u8; N]> {
    match input.split_first_chunk() {
        Some((chunk, rest)) => Ok((rest, *chunk)),
        None => fail(input, DecodeErrorKind::Truncated),
    }
}

#[inline]
pub(crate) fn take<'a>(len: usize) -> impl Fn(&'a [u8]) -> Parsed<'a, &'a [u8]> {
    move |input| match input.split_at_checked(len) {
        Some((taken, rest)) => Ok((rest, taken)),
        None => fail(input, DecodeErrorKind::Truncated),
    }
}

#[inline]
pub(crate) fn be_u8(input: &[u8]) -> Parsed<'_, u8> {
    let (rest, [byte]) = chunk(input)?;
    Ok((rest, byte))
}

#[inline]
pub(crate) fn be_u16(input: &[u8]) -> Parsed<'_, u16> {
    let (rest, bytes) = chunk(input)?;
    Ok((rest, u16::from_be_bytes(bytes)))
}

#[inline]
pub(crate) fn be_u32(input: &[u8]) -> Parsed<'_, u32> {
    let (rest, bytes) = chunk(input)?;
    Ok((rest, u32::from_be_bytes(bytes)))
}

#[inline]
pub(crate) fn be_u64(input: &[u8]) -> Parsed<'_, u64> {
    let (rest, bytes) = chunk(input)?;
    Ok((rest, u64::from_be_bytes(bytes)))
}

/// Parses an 8-bit length followed by that many bytes, and returns the bytes.
#[inline]
pub(crate) fn short_bytes(input: &[u8]) -> Parsed<'_, &[u8]> {
    let (rest, len) = be_u8(input)?;
    take(len.into())(rest)
}

/// Parses a 32-bit length followed by that many bytes, and returns the bytes.
#[inline]
pub(crate) fn long_bytes(input: &[u8]) -> Parsed<'_, &[u8]> {
    let (rest, len) = be_u32(input)?;
    // A length that does not fit `usize` is longer than any input.
    take(usize::try_from(len).unwrap_or(usize::MAX))(rest)
}

/// Writes the length of `bytes` as a 32-bit number, followed by the bytes.
pub(crate) fn put_long(bytes: &[u8], buf: &mut impl BufMut) -> Result<(), EncodeError> {
    let len = u32::try_from(bytes.len()).map_err(|_| EncodeError::TooLong {
        len: bytes.len() as u64,
    })?;
    buf.put_u32(len);
    buf.put_slice(bytes);
    Ok(())
}

/// Writes the bytes of a short string, preceded by their length.
#[inline]
pub(crate) fn put_short(bytes: &[u8], buf: &mut impl BufMut) {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "a short string has at most 255 bytes"
    )]
    buf.put_u8(bytes.len() as u8);
    buf.put_slice(bytes);
}
