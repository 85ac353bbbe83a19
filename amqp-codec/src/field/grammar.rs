//! The grammar of tables and arrays.
//!
//! ```text
//! table = length *entry
//! array = length *value
//! entry = short-string value
//! value = tag, then the bytes of that type
//! ```
//!
//! No parser here enters a nested table or array, so the peer cannot make them recurse. They return its bytes. `check`
//! walks through those with a stack of its own, and the iterators parse one item at a time.

use nom::Parser;
use nom::number::complete::{
    be_f32, be_f64, be_i8, be_i16, be_i32, be_i64, be_u8, be_u16, be_u32, be_u64,
};

use super::{Array, Decimal, Table, Value};
use crate::primitive::{self, Parsed, fail, long_bytes, take};
use crate::{DecodeErrorKind, LongStr, ShortStr};

/// Parses a key and its value.
#[inline]
pub(super) fn entry(input: &[u8]) -> Parsed<'_, (ShortStr<'_>, Value<'_>)> {
    (ShortStr::parse, value).parse(input)
}

/// Parses a tag and its value. Nested tables and arrays must already have been validated.
pub(super) fn value(input: &[u8]) -> Parsed<'_, Value<'_>> {
    let (rest, tag) = primitive::be_u8(input)?;
    // A `match` goes straight to the type, where `alt` would try one after the other.
    match tag {
        b't' => be_u8.map(|octet| Value::Bool(octet != 0)).parse(rest),
        b'b' => be_i8.map(Value::I8).parse(rest),
        b'B' => be_u8.map(Value::U8).parse(rest),
        b's' => be_i16.map(Value::I16).parse(rest),
        b'u' => be_u16.map(Value::U16).parse(rest),
        b'I' => be_i32.map(Value::I32).parse(rest),
        b'i' => be_u32.map(Value::U32).parse(rest),
        b'l' | b'L' => be_i64.map(Value::I64).parse(rest),
        b'f' => be_f32.map(Value::F32).parse(rest),
        b'd' => be_f64.map(Value::F64).parse(rest),
        b'D' => (be_u8, be_i32)
            .map(|(scale, value)| Value::Decimal(Decimal { scale, value }))
            .parse(rest),
        b'S' => LongStr::parse.map(Value::LongStr).parse(rest),
        b'A' => long_bytes
            .map(|bytes| Value::Array(Array::trusted(bytes)))
            .parse(rest),
        b'T' => be_u64.map(Value::Timestamp).parse(rest),
        b'F' => long_bytes
            .map(|bytes| Value::Table(Table::trusted(bytes)))
            .parse(rest),
        b'V' => Ok((rest, Value::Void)),
        b'x' => LongStr::parse.map(Value::Bytes).parse(rest),
        _ => fail(input, DecodeErrorKind::UnknownFieldType(tag)),
    }
}

/// Parses a tag and its value without decoding the value. Returns the tag, and the value's bytes without their length.
///
/// Forced inlining saves about 20 instructions for each entry that a lookup passes.
#[inline(always)]
pub(super) fn raw_value(input: &[u8]) -> Parsed<'_, (u8, &[u8])> {
    let (rest, tag) = primitive::be_u8(input)?;
    let (rest, bytes) = match tag {
        b'V' => take(0)(rest),
        b't' | b'b' | b'B' => take(1)(rest),
        b's' | b'u' => take(2)(rest),
        b'I' | b'i' | b'f' => take(4)(rest),
        b'D' => take(5)(rest),
        b'l' | b'L' | b'd' | b'T' => take(8)(rest),
        b'S' | b'x' | b'F' | b'A' => long_bytes(rest),
        _ => fail(input, DecodeErrorKind::UnknownFieldType(tag)),
    }?;
    Ok((rest, (tag, bytes)))
}
