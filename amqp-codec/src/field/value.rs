use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::num::TryFromIntError;

use super::{Array, Table};
use crate::{LongStr, ShortStr};

/// A value in a table or array. The documentation of each variant starts with the type tag that is used on the wire.
/// RabbitMQ supports all of these types.
#[derive(Clone, PartialEq)]
pub enum Value<'a> {
    /// `t`, a boolean. Any octet other than 0 is decoded as true.
    Bool(bool),
    /// `b`, signed 8 bits.
    I8(i8),
    /// `B`, unsigned 8 bits.
    U8(u8),
    /// `s`, signed 16 bits.
    I16(i16),
    /// `u`, unsigned 16 bits.
    U16(u16),
    /// `I`, signed 32 bits.
    I32(i32),
    /// `i`, unsigned 32 bits.
    U32(u32),
    /// `l`, signed 64 bits. `L` is decoded as the same type, but never written.
    I64(i64),
    /// `f`, a 32-bit float.
    F32(f32),
    /// `d`, a 64-bit float.
    F64(f64),
    /// `D`, a decimal number.
    Decimal(Decimal),
    /// `S`, a long string, which usually holds text.
    LongStr(LongStr<'a>),
    /// `A`, an array.
    Array(Array<'a>),
    /// `T`, seconds since 1970-01-01 UTC.
    Timestamp(u64),
    /// `F`, a nested table.
    Table(Table<'a>),
    /// `V`, no value.
    Void,
    /// `x`, bytes that are not text.
    Bytes(LongStr<'a>),
}

/// A decimal number: `value` divided by ten to the power of `scale`.
///
/// The value is signed, as in the errata of the specification. RabbitMQ decodes it as unsigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Decimal {
    /// The number of digits after the decimal point.
    pub scale: u8,
    /// The unscaled value, such as 1234 for 12.34.
    pub value: i32,
}

impl Value<'_> {
    /// Returns the boolean, or `None` for another type.
    pub fn as_bool(&self) -> Option<bool> {
        match *self {
            Self::Bool(value) => Some(value),
            _ => None,
        }
    }

    /// The number, if the value is an integer of any type.
    pub fn as_i64(&self) -> Option<i64> {
        match *self {
            Self::I8(value) => Some(value.into()),
            Self::U8(value) => Some(value.into()),
            Self::I16(value) => Some(value.into()),
            Self::U16(value) => Some(value.into()),
            Self::I32(value) => Some(value.into()),
            Self::U32(value) => Some(value.into()),
            Self::I64(value) => Some(value),
            _ => None,
        }
    }

    /// The number, if the value is an integer of any type and not negative.
    pub fn as_u64(&self) -> Option<u64> {
        self.as_i64()?.try_into().ok()
    }

    /// The number, if the value is a float of either size.
    pub fn as_f64(&self) -> Option<f64> {
        match *self {
            Self::F32(value) => Some(value.into()),
            Self::F64(value) => Some(value),
            _ => None,
        }
    }

    /// The text, if the value is a [`LongStr`](Self::LongStr) in UTF-8.
    #[inline]
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::LongStr(value) => value.as_str().ok(),
            _ => None,
        }
    }

    /// The bytes, if the value is a [`LongStr`](Self::LongStr) or [`Bytes`](Self::Bytes).
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::LongStr(value) | Self::Bytes(value) => Some(value.as_bytes()),
            _ => None,
        }
    }

    /// Returns the table, or `None` for another type.
    pub fn as_table(&self) -> Option<&Table<'_>> {
        match self {
            Self::Table(value) => Some(value),
            _ => None,
        }
    }

    /// Returns the array, or `None` for another type.
    pub fn as_array(&self) -> Option<&Array<'_>> {
        match self {
            Self::Array(value) => Some(value),
            _ => None,
        }
    }

    /// The timestamp in seconds since 1970-01-01 UTC, or `None` for another type.
    pub fn as_timestamp(&self) -> Option<u64> {
        match *self {
            Self::Timestamp(value) => Some(value),
            _ => None,
        }
    }

    /// Copies the bytes that the value borrows.
    #[must_use]
    pub fn into_owned(self) -> Value<'static> {
        match self {
            Self::Bool(value) => Value::Bool(value),
            Self::I8(value) => Value::I8(value),
            Self::U8(value) => Value::U8(value),
            Self::I16(value) => Value::I16(value),
            Self::U16(value) => Value::U16(value),
            Self::I32(value) => Value::I32(value),
            Self::U32(value) => Value::U32(value),
            Self::I64(value) => Value::I64(value),
            Self::F32(value) => Value::F32(value),
            Self::F64(value) => Value::F64(value),
            Self::Decimal(value) => Value::Decimal(value),
            Self::LongStr(value) => Value::LongStr(value.into_owned()),
            Self::Array(value) => Value::Array(value.into_owned()),
            Self::Timestamp(value) => Value::Timestamp(value),
            Self::Table(value) => Value::Table(value.into_owned()),
            Self::Void => Value::Void,
            Self::Bytes(value) => Value::Bytes(value.into_owned()),
        }
    }

    /// Appends the tag and the value. A length that does not fit into 32 bits is written as `u32::MAX`. This wrong
    /// length is never sent, because the enclosing table is also too long and fails to encode.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Bool(value) => out.extend_from_slice(&[b't', u8::from(*value)]),
            Self::I8(value) => put(out, b'b', value.to_be_bytes()),
            Self::U8(value) => put(out, b'B', value.to_be_bytes()),
            Self::I16(value) => put(out, b's', value.to_be_bytes()),
            Self::U16(value) => put(out, b'u', value.to_be_bytes()),
            Self::I32(value) => put(out, b'I', value.to_be_bytes()),
            Self::U32(value) => put(out, b'i', value.to_be_bytes()),
            Self::I64(value) => put(out, b'l', value.to_be_bytes()),
            Self::F32(value) => put(out, b'f', value.to_be_bytes()),
            Self::F64(value) => put(out, b'd', value.to_be_bytes()),
            Self::Decimal(Decimal { scale, value }) => {
                out.extend_from_slice(&[b'D', *scale]);
                out.extend_from_slice(&value.to_be_bytes());
            }
            Self::LongStr(value) => put_long(out, b'S', value.as_bytes()),
            Self::Array(value) => put_long(out, b'A', value.as_bytes()),
            Self::Timestamp(value) => put(out, b'T', value.to_be_bytes()),
            Self::Table(value) => put_long(out, b'F', value.as_bytes()),
            Self::Void => out.push(b'V'),
            Self::Bytes(value) => put_long(out, b'x', value.as_bytes()),
        }
    }
}

fn put<const N: usize>(out: &mut Vec<u8>, tag: u8, bytes: [u8; N]) {
    out.push(tag);
    out.extend_from_slice(&bytes);
}

fn put_long(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    put(
        out,
        tag,
        u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes(),
    );
    out.extend_from_slice(bytes);
}

macro_rules! value_from {
    ($($source:ty => $variant:ident),* $(,)?) => {$(
        impl<'a> From<$source> for Value<'a> {
            fn from(source: $source) -> Self {
                Self::$variant(source.into())
            }
        }
    )*};
}

value_from! {
    bool => Bool,
    i8 => I8,
    u8 => U8,
    i16 => I16,
    u16 => U16,
    i32 => I32,
    u32 => U32,
    i64 => I64,
    f32 => F32,
    f64 => F64,
    Decimal => Decimal,
    &'a str => LongStr,
    String => LongStr,
    &String => LongStr,
    Cow<'a, str> => LongStr,
    ShortStr<'a> => LongStr,
    LongStr<'a> => LongStr,
    Array<'a> => Array,
    Table<'a> => Table,
    &'a [u8] => Bytes,
    Vec<u8> => Bytes,
}

/// Converts the number to an `I64` if it fits, because brokers do not support unsigned 64-bit integers.
impl TryFrom<u64> for Value<'_> {
    type Error = TryFromIntError;

    fn try_from(source: u64) -> Result<Self, TryFromIntError> {
        i64::try_from(source).map(Self::I64)
    }
}

impl fmt::Debug for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_to_depth(f, DEBUG_DEPTH)
    }
}

/// The number of nested levels that `Debug` shows. Deeper tables and arrays appear as `{..}` and `[..]`.
pub(super) const DEBUG_DEPTH: u8 = 16;

impl Value<'_> {
    fn fmt_to_depth(&self, f: &mut fmt::Formatter<'_>, depth: u8) -> fmt::Result {
        match self {
            Self::Bool(value) => fmt::Debug::fmt(value, f),
            Self::I8(value) => f.debug_tuple("I8").field(value).finish(),
            Self::U8(value) => f.debug_tuple("U8").field(value).finish(),
            Self::I16(value) => f.debug_tuple("I16").field(value).finish(),
            Self::U16(value) => f.debug_tuple("U16").field(value).finish(),
            Self::I32(value) => f.debug_tuple("I32").field(value).finish(),
            Self::U32(value) => f.debug_tuple("U32").field(value).finish(),
            Self::I64(value) => f.debug_tuple("I64").field(value).finish(),
            Self::F32(value) => f.debug_tuple("F32").field(value).finish(),
            Self::F64(value) => f.debug_tuple("F64").field(value).finish(),
            Self::Decimal(value) => fmt::Debug::fmt(value, f),
            Self::LongStr(value) => fmt::Debug::fmt(value, f),
            Self::Array(value) => value.fmt_to_depth(f, depth),
            Self::Timestamp(value) => f.debug_tuple("Timestamp").field(value).finish(),
            Self::Table(value) => value.fmt_to_depth(f, depth),
            Self::Void => f.write_str("Void"),
            Self::Bytes(value) => f.debug_tuple("Bytes").field(value).finish(),
        }
    }
}

/// A wrapper whose `Debug` output shows a value only to the given nesting depth.
pub(super) struct ToDepth<'a>(pub(super) Value<'a>, pub(super) u8);

impl fmt::Debug for ToDepth<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt_to_depth(f, self.1)
    }
}
