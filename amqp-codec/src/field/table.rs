use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;
use core::iter::FusedIterator;
use core::ops::Range;

use bytes::BufMut;
use nom::Parser;

use super::check::check_table;
use super::grammar::{self, raw_value};
use super::value::{DEBUG_DEPTH, ToDepth};
use super::{Array, Value};
use crate::primitive::{Parsed, fail, long_bytes, put_long, short_bytes};
use crate::string::ByteStr;
use crate::{DecodeError, EncodeError, Limits, ShortStr, TooLong};

/// An encoded table that has not been validated. It may be malformed or exceed the limits, but can still be relayed
/// unchanged.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct RawTable<'a>(ByteStr<'a>);

/// A field table, stored in its encoded form. If a key repeats, lookups return its first entry.
///
/// `==` compares the bytes. [`eq_as_map`](Self::eq_as_map) compares the keys and values, in any order.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Table<'a>(ByteStr<'a>);

impl<'a> RawTable<'a> {
    /// Wraps the bytes of a table. `content` must not include the 32-bit length prefix.
    pub fn from_bytes(content: &'a [u8]) -> Self {
        Self(ByteStr::Borrowed(content))
    }

    /// The bytes of the table, without the 32-bit length prefix.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Validates the bytes and returns them as a [`Table`].
    ///
    /// # Errors
    /// The table is malformed or exceeds a limit. The error's offset counts from the start of the table's first entry.
    pub fn decode(&self, limits: &Limits) -> Result<Table<'_>, DecodeError> {
        self.as_borrowed().check(limits)
    }

    /// Like [`decode`](Self::decode), but consumes the raw table.
    ///
    /// # Errors
    /// Fails in the same cases as [`decode`](Self::decode).
    pub fn into_table(self, limits: &Limits) -> Result<Table<'a>, DecodeError> {
        self.check(limits)
    }

    #[inline]
    pub(crate) fn parse(input: &'a [u8]) -> Parsed<'a, Self> {
        long_bytes.map(Self::from_bytes).parse(input)
    }

    pub(crate) fn check(self, limits: &Limits) -> Result<Table<'a>, DecodeError> {
        check_table(self.as_bytes(), limits)?;
        Ok(Table(self.0))
    }
}

impl Table<'_> {
    /// Returns an iterator over the entries, in order and including duplicate keys.
    pub fn iter(&self) -> TableIter<'_> {
        TableIter::over(self.as_bytes())
    }

    /// The number of entries, including duplicate keys. Takes time in proportion to the size of the table.
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// The value of the first entry with this key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Value<'_>> {
        let (_, at_value) = self.locate_entry(key.as_ref())?;
        grammar::value(at_value).ok().map(|(_, value)| value)
    }

    /// Whether there is an entry with this key.
    pub fn contains_key(&self, key: impl AsRef<[u8]>) -> bool {
        self.locate_entry(key.as_ref()).is_some()
    }

    /// Returns the value for `key` if the value is a boolean.
    pub fn get_bool(&self, key: impl AsRef<[u8]>) -> Option<bool> {
        self.get(key)?.as_bool()
    }

    /// Returns the value for `key` if the value is an integer of any type.
    pub fn get_i64(&self, key: impl AsRef<[u8]>) -> Option<i64> {
        self.get(key)?.as_i64()
    }

    /// Returns the value for `key` if the value is a non-negative integer of any type.
    pub fn get_u64(&self, key: impl AsRef<[u8]>) -> Option<u64> {
        self.get(key)?.as_u64()
    }

    /// Returns the value for `key` if the value is a 32-bit or 64-bit float.
    pub fn get_f64(&self, key: impl AsRef<[u8]>) -> Option<f64> {
        self.get(key)?.as_f64()
    }

    /// Returns the value for `key` if the value is a long string that is valid UTF-8.
    pub fn get_str(&self, key: impl AsRef<[u8]>) -> Option<&str> {
        match self.get(key)? {
            Value::LongStr(text) => core::str::from_utf8(text.into_borrowed()?).ok(),
            _ => None,
        }
    }

    /// Returns the value for `key` if the value is a long string or a byte array.
    pub fn get_bytes(&self, key: impl AsRef<[u8]>) -> Option<&[u8]> {
        match self.get(key)? {
            Value::LongStr(bytes) | Value::Bytes(bytes) => bytes.into_borrowed(),
            _ => None,
        }
    }

    /// Returns the value for `key` if the value is a table.
    pub fn get_table(&self, key: impl AsRef<[u8]>) -> Option<Table<'_>> {
        match self.get(key)? {
            Value::Table(table) => Some(table),
            _ => None,
        }
    }

    /// Returns the value for `key` if the value is an array.
    pub fn get_array(&self, key: impl AsRef<[u8]>) -> Option<Array<'_>> {
        match self.get(key)? {
            Value::Array(array) => Some(array),
            _ => None,
        }
    }

    /// Returns the value for `key` if the value is a timestamp. The result is in seconds since 1970-01-01 UTC.
    pub fn get_timestamp(&self, key: impl AsRef<[u8]>) -> Option<u64> {
        self.get(key)?.as_timestamp()
    }

    /// Replaces the first entry with this key, or appends an entry if the key is new. Each call copies the whole table,
    /// so use `collect` to build a large table.
    ///
    /// # Errors
    /// The key has more than 255 bytes.
    pub fn insert<'v, K>(&mut self, key: K, value: impl Into<Value<'v>>) -> Result<(), TooLong>
    where
        K: TryInto<ShortStr<'v>>,
        TooLong: From<K::Error>,
    {
        let key = key.try_into()?;
        let end = self.as_bytes().len();
        let range = self
            .locate_entry(key.as_bytes())
            .map_or(end..end, |(range, _)| range);
        let mut entry = Vec::new();
        write_entry(&mut entry, &key, &value.into());
        let mut content = self.as_bytes().to_vec();
        content.splice(range, entry);
        self.0 = content.into();
        Ok(())
    }

    /// Removes all entries with this key, and returns the first removed value. The other entries are not re-encoded.
    pub fn remove(&mut self, key: impl AsRef<[u8]>) -> Option<Value<'static>> {
        let key = key.as_ref();
        let value = self.get(key)?.into_owned();
        let mut rest = self.as_bytes();
        let mut content = Vec::new();
        while let Some((entry, _)) = locate_entry(rest, key) {
            content.extend_from_slice(rest.get(..entry.start)?);
            rest = rest.get(entry.end..)?;
        }
        content.extend_from_slice(rest);
        self.0 = content.into();
        Some(value)
    }

    /// Creates a table from key-value pairs, and checks the length of each key.
    ///
    /// # Errors
    /// A key has more than 255 bytes.
    pub fn try_from_iter<'v, K, V>(
        entries: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, TooLong>
    where
        K: TryInto<ShortStr<'v>>,
        TooLong: From<K::Error>,
        V: Into<Value<'v>>,
    {
        let mut content = Vec::new();
        for (key, value) in entries {
            write_entry(&mut content, &key.try_into()?, &value.into());
        }
        Ok(Self(content.into()))
    }

    /// Finds the first entry with this key. Returns its byte range, and the table's bytes from its value onward.
    fn locate_entry(&self, key: &[u8]) -> Option<(Range<usize>, &[u8])> {
        locate_entry(self.as_bytes(), key)
    }

    pub(super) fn fmt_to_depth(&self, f: &mut fmt::Formatter<'_>, depth: u8) -> fmt::Result {
        match depth.checked_sub(1) {
            Some(depth) => f
                .debug_map()
                .entries(self.iter().map(|(key, value)| (key, ToDepth(value, depth))))
                .finish(),
            None => f.write_str("{..}"),
        }
    }
}

impl<'a> Table<'a> {
    /// Validates `content` and returns it as a table. `content` must not include the 32-bit length prefix.
    ///
    /// # Errors
    /// The table is malformed or exceeds a limit. The error's offset counts from the start of `content`.
    pub fn decode(content: &'a [u8], limits: &Limits) -> Result<Self, DecodeError> {
        RawTable::from_bytes(content).check(limits)
    }

    /// Returns a parser of a table with its length, which validates the entries.
    pub(crate) fn parser(limits: &Limits) -> impl Fn(&'a [u8]) -> Parsed<'a, Self> {
        move |input| {
            let (rest, raw) = RawTable::parse(input)?;
            match raw.check(limits) {
                Ok(table) => Ok((rest, table)),
                Err(DecodeError { kind, offset }) => {
                    let content = input.get(4..).unwrap_or_default();
                    let offset = usize::try_from(offset).unwrap_or(usize::MAX);
                    fail(content.get(offset..).unwrap_or_default(), kind)
                }
            }
        }
    }

    /// Wraps the bytes of a nested table without validating them. The enclosing table must already have been validated.
    pub(super) fn trusted(content: &'a [u8]) -> Self {
        Self(ByteStr::Borrowed(content))
    }

    pub(super) fn into_borrowed(self) -> Option<&'a [u8]> {
        self.0.into_borrowed()
    }

    /// The bytes of the table, without the 32-bit length prefix.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

macro_rules! encoded_table {
    ($name:ident) => {
        impl $name<'_> {
            /// The empty table.
            pub const EMPTY: $name<'static> = $name(ByteStr::EMPTY);

            /// Whether the table is empty.
            pub fn is_empty(&self) -> bool {
                self.as_bytes().is_empty()
            }

            /// The length of the encoded table in bytes, including four bytes for the length.
            #[expect(
                clippy::arithmetic_side_effects,
                reason = "a slice has isize::MAX bytes at most"
            )]
            pub fn encoded_len(&self) -> usize {
                4 + self.as_bytes().len()
            }

            /// Writes the length prefix and the entries. Like any write to a [`BufMut`], this panics if `buf` has a
            /// fixed size and is too small.
            ///
            /// # Errors
            /// The table has more than `u32::MAX` bytes. Nothing has been written.
            pub fn encode(&self, buf: &mut impl BufMut) -> Result<(), EncodeError> {
                put_long(self.as_bytes(), buf)
            }

            /// Returns a table that borrows its bytes from `self`.
            #[must_use]
            #[inline]
            pub fn as_borrowed(&self) -> $name<'_> {
                $name(self.0.as_borrowed())
            }

            /// Copies the bytes that the table borrows.
            #[must_use]
            pub fn into_owned(self) -> $name<'static> {
                $name(self.0.into_owned())
            }
        }
    };
}

encoded_table!(RawTable);
encoded_table!(Table);

/// Finds the first entry with this key. Returns the entry's range in `content`, and the bytes from its value onward.
/// Returns `None` if there is no such entry, or if an earlier entry is malformed.
#[expect(
    clippy::arithmetic_side_effects,
    reason = "the entry and its value are parts of the content"
)]
pub(crate) fn locate_entry<'t>(content: &'t [u8], key: &[u8]) -> Option<(Range<usize>, &'t [u8])> {
    let (entry, at_value) = find(content, key)?;
    let (after, _) = raw_value(at_value).ok()?;
    let start = content.len() - entry.len();
    let end = content.len() - after.len();
    Some((start..end, at_value))
}

/// Returns the key of each entry in an unchecked table, or `None` if an entry is malformed.
pub(crate) fn keys(mut content: &[u8]) -> Option<BTreeSet<Vec<u8>>> {
    let mut keys = BTreeSet::new();
    while !content.is_empty() {
        let (at_value, key) = short_bytes(content).ok()?;
        keys.insert(key.to_vec());
        content = raw_value(at_value).ok()?.0;
    }
    Some(keys)
}

/// Finds the first entry with this key. Returns two suffixes of `content`: the first starts at the entry, and the
/// second starts at the entry's value.
///
/// Forced inlining saves 27 instructions for each header that is read.
#[inline(always)]
fn find<'t>(content: &'t [u8], key: &[u8]) -> Option<(&'t [u8], &'t [u8])> {
    let mut rest = content;
    loop {
        let (at_value, name) = short_bytes(rest).ok()?;
        // Names often have a common prefix, and the last byte spares a call of `memcmp`.
        if name.len() == key.len() && name.last() == key.last() && name == key {
            return Some((rest, at_value));
        }
        rest = match at_value {
            // Most values are strings, which then need no jump by their tag.
            [b'S', string @ ..] => long_bytes(string).ok()?.0,
            _ => raw_value(at_value).ok()?.0,
        };
    }
}

/// Returns the first value with this key in an unchecked table. `None` if the value is missing, is malformed or exceeds
/// a limit.
pub(crate) fn get<'t>(content: &'t [u8], key: &[u8], limits: &Limits) -> Option<Value<'t>> {
    let (entry, at_value) = find(content, key)?;
    if let [b'F' | b'A', ..] = at_value {
        let (after, _) = raw_value(at_value).ok()?;
        // Checks only this entry, by treating its bytes as a whole table.
        check_table(entry.strip_suffix(after)?, limits).ok()?;
    }
    grammar::value(at_value).ok().map(|(_, value)| value)
}

pub(crate) fn write_entry(out: &mut Vec<u8>, key: &ShortStr<'_>, value: &Value<'_>) {
    key.encode(out);
    value.write(out);
}

/// An iterator over the entries of a [`Table`].
#[derive(Debug, Clone)]
pub struct TableIter<'a> {
    rest: &'a [u8],
}

impl<'a> TableIter<'a> {
    /// Creates an iterator over the encoded entries in `content`, which must already have been validated.
    pub(super) fn over(content: &'a [u8]) -> Self {
        Self { rest: content }
    }
}

impl<'a> Iterator for TableIter<'a> {
    type Item = (ShortStr<'a>, Value<'a>);

    #[inline]
    fn next(&mut self) -> Option<(ShortStr<'a>, Value<'a>)> {
        // The table has been validated, so parsing fails only when no entries are left.
        let (rest, entry) = grammar::entry(self.rest).ok()?;
        self.rest = rest;
        Some(entry)
    }
}

impl FusedIterator for TableIter<'_> {}

impl<'t> IntoIterator for &'t Table<'_> {
    type Item = (ShortStr<'t>, Value<'t>);
    type IntoIter = TableIter<'t>;

    fn into_iter(self) -> TableIter<'t> {
        self.iter()
    }
}

/// Preserves the order of the entries and any duplicate keys.
impl<'k, 'v, V: Into<Value<'v>>> FromIterator<(ShortStr<'k>, V)> for Table<'_> {
    fn from_iter<I: IntoIterator<Item = (ShortStr<'k>, V)>>(entries: I) -> Self {
        let mut table = Self::default();
        table.extend(entries);
        table
    }
}

/// Appends the entries. Keeps their order and duplicate keys.
impl<'k, 'v, V: Into<Value<'v>>> Extend<(ShortStr<'k>, V)> for Table<'_> {
    fn extend<I: IntoIterator<Item = (ShortStr<'k>, V)>>(&mut self, entries: I) {
        let mut content = self.as_bytes().to_vec();
        for (key, value) in entries {
            write_entry(&mut content, &key, &value.into());
        }
        self.0 = content.into();
    }
}

/// Preserves the order of the entries and any duplicate keys.
impl<'k, 'v, V: Into<Value<'v>>, const N: usize> From<[(ShortStr<'k>, V); N]> for Table<'_> {
    fn from(entries: [(ShortStr<'k>, V); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<'a> From<Table<'a>> for RawTable<'a> {
    fn from(table: Table<'a>) -> Self {
        Self(table.0)
    }
}

impl fmt::Debug for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_to_depth(f, DEBUG_DEPTH)
    }
}

/// Shows the entries if the table is valid and within the default limits. Otherwise shows the bytes.
impl fmt::Debug for RawTable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.decode(&Limits::default()) {
            Ok(table) => table.fmt(f),
            Err(_) => {
                f.write_str("RawTable(")?;
                self.0.fmt_quoted(f)?;
                f.write_str(")")
            }
        }
    }
}

/// Creates a [`Table`]. Checks the lengths of the keys at compile time.
///
/// ```
/// use amqp_codec::{Array, table};
///
/// let arguments = table! {
///     "x-queue-type" => "quorum",
///     "x-delivery-limit" => 5,
///     "CC" => Array::from(["a", "b"]),
/// };
/// assert_eq!(arguments.len(), 3);
/// ```
#[macro_export]
macro_rules! table {
    () => {
        $crate::Table::EMPTY
    };
    ($($key:expr => $value:expr),* $(,)?) => {
        <$crate::Table<'_> as ::core::convert::From<_>>::from([
            $(($crate::short!($key), $crate::Value::from($value))),+
        ])
    };
}
