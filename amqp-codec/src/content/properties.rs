#![expect(
    clippy::arithmetic_side_effects,
    reason = "offsets into encoded properties in memory, and lengths read from those bytes"
)]
#![expect(
    clippy::cast_possible_truncation,
    reason = "properties without headers have less than 3 KiB, and headers have 4 GiB at most"
)]

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;

use crate::basic::Properties;
use crate::field::{self, locate_entry, write_entry};
use crate::{DecodeError, EncodeError, Limits, RawTable, ShortStr, TooLong, Value};

/// Identifies one property of a message. The variants are in the order in which the properties appear on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Property {
    /// `content-type`
    ContentType,
    /// `content-encoding`
    ContentEncoding,
    /// `headers`
    Headers,
    /// `delivery-mode`
    DeliveryMode,
    /// `priority`
    Priority,
    /// `correlation-id`
    CorrelationId,
    /// `reply-to`
    ReplyTo,
    /// `expiration`
    Expiration,
    /// `message-id`
    MessageId,
    /// `timestamp`
    Timestamp,
    /// `type`
    Kind,
    /// `user-id`
    UserId,
    /// `app-id`
    AppId,
    /// `cluster-id`
    ClusterId,
}

impl Property {
    /// Returns the bit that represents this property in the property flags.
    const fn flag(self) -> u16 {
        0x8000 >> self as u16
    }

    #[inline]
    const fn is_short_str(self) -> bool {
        !matches!(
            self,
            Self::Headers | Self::DeliveryMode | Self::Priority | Self::Timestamp
        )
    }
}

/// Shows the name that the specification gives to the property.
impl fmt::Display for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::ContentType => "content-type",
            Self::ContentEncoding => "content-encoding",
            Self::Headers => "headers",
            Self::DeliveryMode => "delivery-mode",
            Self::Priority => "priority",
            Self::CorrelationId => "correlation-id",
            Self::ReplyTo => "reply-to",
            Self::Expiration => "expiration",
            Self::MessageId => "message-id",
            Self::Timestamp => "timestamp",
            Self::Kind => "type",
            Self::UserId => "user-id",
            Self::AppId => "app-id",
            Self::ClusterId => "cluster-id",
        })
    }
}

/// The encoded properties of a message: the property flags, followed by the value of each property whose flag is set.
///
/// Each getter reads a single property without decoding the others, and returns `None` if the bytes are malformed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RawProperties<'a>(&'a [u8]);

/// The flags that belong to no property.
const UNDEFINED_FLAGS: u16 = Property::ClusterId.flag() - 1;
/// The length of the flags in bytes.
pub(super) const FLAGS_LEN: usize = 2;
/// The size in bytes of the prefix that holds a table's length.
const TABLE_PREFIX_LEN: usize = 4;

impl<'a> RawProperties<'a> {
    /// Wraps encoded properties without validating them.
    pub fn from_bytes(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The bytes, which start with the flags.
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Decodes all properties.
    ///
    /// # Errors
    /// Fails in the same cases as [`Properties::decode`].
    pub fn decode(self) -> Result<Properties<'a>, DecodeError> {
        Properties::decode(self.0)
    }

    /// Whether the property is set.
    #[inline]
    pub fn has(self, property: Property) -> bool {
        self.flags() & property.flag() != 0
    }

    /// Returns the value of a short-string property, such as the message id.
    pub fn short_str(self, property: Property) -> Option<ShortStr<'a>> {
        match property.is_short_str() {
            true => short_str(self.value(property)?),
            false => None,
        }
    }

    /// Returns the `headers` table without validating it.
    pub fn headers(self) -> Option<RawTable<'a>> {
        self.header_entries().map(RawTable::from_bytes)
    }

    /// Returns the value of the first header with this name, without decoding the other headers. Returns `None` if the
    /// header is missing, if its value exceeds a limit, or if an earlier header is malformed.
    pub fn header(self, name: &[u8], limits: &Limits) -> Option<Value<'a>> {
        field::get(self.header_entries()?, name, limits)
    }

    fn header_entries(self) -> Option<&'a [u8]> {
        let value = self.value(Property::Headers)?;
        value.get(TABLE_PREFIX_LEN..value_end(HEADERS, value, 0)?)
    }

    /// Whether [`decode`](Self::decode) would succeed. This check is cheaper than decoding, because it skips the
    /// values.
    #[inline]
    pub(super) fn is_valid(self) -> bool {
        let (flags, values) = (self.flags(), self.0.get(FLAGS_LEN..));
        flags & UNDEFINED_FLAGS == 0
            && values.is_some_and(|values| skip(flags, values) == Some(values.len()))
    }

    /// The value of `delivery-mode` or `priority`.
    pub fn octet(self, property: Property) -> Option<u8> {
        match property {
            Property::DeliveryMode | Property::Priority => self.value(property)?.first().copied(),
            _ => None,
        }
    }

    /// The value of `timestamp`, in seconds since 1970-01-01 UTC.
    pub fn timestamp(self) -> Option<u64> {
        let value = self.value(Property::Timestamp)?;
        value.first_chunk().copied().map(u64::from_be_bytes)
    }

    #[inline]
    fn flags(self) -> u16 {
        self.0
            .first_chunk()
            .map_or(0, |flags| u16::from_be_bytes(*flags))
    }

    /// Returns the bytes from the property's value onward, or `None` if the property is not set.
    fn value(self, property: Property) -> Option<&'a [u8]> {
        value(self.flags(), self.0.get(FLAGS_LEN..)?, property)
    }
}

/// Reads the short string at the start of `value`.
fn short_str(value: &[u8]) -> Option<ShortStr<'_>> {
    let (len, rest) = value.split_first()?;
    rest.get(..usize::from(*len)).map(ShortStr::from_wire)
}

/// Returns the bytes from the property's value onward, or `None` if the property is not set.
fn value(flags: u16, values: &[u8], property: Property) -> Option<&[u8]> {
    match flags & property.flag() {
        0 => None,
        _ => values.get(position(flags, values, property)?..),
    }
}

/// Returns the offset of the property's value in `values`. For an unset property, returns where the value would start.
#[inline]
fn position(flags: u16, values: &[u8], property: Property) -> Option<usize> {
    let flag = property.flag();
    // Keeps only the bits above `flag`, which belong to the properties that come earlier on the wire.
    skip(flags & !(flag | (flag - 1)), values)
}

/// Skips the value of each property that is set in `flags`. Returns the number of bytes skipped.
#[inline]
fn skip(mut flags: u16, values: &[u8]) -> Option<usize> {
    let mut at = 0;
    while flags != 0 {
        let next = 0x8000 >> flags.leading_zeros();
        at = value_end(next, values, at)?;
        flags &= next - 1;
    }
    Some(at)
}

/// Returns the end offset of the value that starts at offset `at`. `flag` identifies the value's property.
#[inline]
fn value_end(flag: u16, values: &[u8], at: usize) -> Option<usize> {
    const OCTETS: u16 = DELIVERY_MODE | Property::Priority.flag();
    const TIMESTAMP: u16 = Property::Timestamp.flag();
    let end = match flag {
        // Short strings are tested first, with a single comparison, because most properties have this type.
        _ if flag & (HEADERS | OCTETS | TIMESTAMP) == 0 => at + 1 + usize::from(*values.get(at)?),
        HEADERS => {
            let len = u32::from_be_bytes(*values.get(at..)?.first_chunk()?);
            (at + TABLE_PREFIX_LEN).checked_add(usize::try_from(len).ok()?)?
        }
        TIMESTAMP => at + 8,
        _ => at + 1,
    };
    (end <= values.len()).then_some(end)
}

/// A builder for the properties of a message. It stores them already encoded in one buffer, so sending them is cheap.
///
/// ```
/// use amqp_codec::Value;
/// use amqp_codec::content::{Property, PropertyBuf};
///
/// let mut properties = PropertyBuf::new();
/// properties.set_short_str(Property::MessageId, b"order-17").unwrap();
/// properties.set_octet(Property::DeliveryMode, 2);
/// properties.set_header(&"attempt".try_into().unwrap(), &Value::from(1));
/// assert_eq!(properties.decode().message_id.unwrap(), "order-17");
/// ```
#[derive(Default)]
pub struct PropertyBuf {
    flags: u16,
    /// The delivery mode, which is stored outside `bytes`. Many programs set the delivery mode before `content-type`,
    /// although `content-type` comes first on the wire. If both were in `bytes`, setting `content-type` would have to
    /// move the delivery mode.
    delivery_mode: u8,
    /// The length of the values that precede the headers on the wire: `content-type` and `content-encoding`.
    len_before_headers: u16,
    /// The length of the property values in `bytes`, which is also the offset of the header entries.
    values_len: u16,
    /// The property values in wire order, except the headers and the delivery mode. The header entries are stored after
    /// these values, because most programs set headers last.
    bytes: Vec<u8>,
    /// How often `set_header` has searched the headers, since `header_names` was last built or tried.
    searches: u8,
    /// The name of each header, once there were many searches. Without this index, setting n headers one by one would
    /// take quadratic time.
    #[expect(
        clippy::box_collection,
        reason = "messages are moved often, and nearly none has an index"
    )]
    header_names: Option<Box<BTreeSet<Vec<u8>>>>,
}

/// For fewer headers, a search is cheaper than an index.
const SEARCHES_BEFORE_INDEX: u8 = 64;

const HEADERS: u16 = Property::Headers.flag();
const DELIVERY_MODE: u16 = Property::DeliveryMode.flag();

/// The capacity of the first allocation. Common allocators are slower for larger blocks.
const INITIAL_CAPACITY: usize = 120;

impl PropertyBuf {
    /// Creates a buffer with no properties set. Does not allocate.
    pub const fn new() -> Self {
        Self {
            flags: 0,
            delivery_mode: 0,
            len_before_headers: 0,
            values_len: 0,
            bytes: Vec::new(),
            searches: 0,
            header_names: None,
        }
    }

    /// Decodes all properties.
    pub fn decode(&self) -> Properties<'_> {
        let mut properties = Properties {
            headers: self.headers(),
            delivery_mode: self
                .has(Property::DeliveryMode)
                .then_some(self.delivery_mode),
            ..Properties::EMPTY
        };
        let parsed = properties.parse_values(self.flags_of_values(), self.split().0);
        debug_assert!(parsed.is_ok(), "the values were written by this type");
        properties
    }

    /// Whether there are no properties.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.flags == 0
    }

    /// Whether the property was set.
    #[inline]
    pub fn has(&self, property: Property) -> bool {
        self.flags & property.flag() != 0
    }

    /// Returns the value of a short-string property, such as the message id.
    pub fn short_str(&self, property: Property) -> Option<ShortStr<'_>> {
        match property.is_short_str() {
            true => short_str(value(self.flags_of_values(), self.split().0, property)?),
            false => None,
        }
    }

    /// Returns the `headers` table without validating it.
    pub fn headers(&self) -> Option<RawTable<'_>> {
        let entries = self.split().1;
        self.has(Property::Headers)
            .then(|| RawTable::from_bytes(entries))
    }

    /// Sets a property that is a short string. Does nothing for a property of another type.
    ///
    /// # Errors
    /// The value has more than 255 bytes. Nothing is set.
    #[inline]
    pub fn set_short_str(&mut self, property: Property, value: &[u8]) -> Result<(), TooLong> {
        let Ok(len) = u8::try_from(value.len()) else {
            return Err(TooLong { len: value.len() });
        };
        if property.is_short_str() {
            self.set(property, |buf| {
                buf.push(len);
                buf.extend_from_slice(value);
            });
        }
        Ok(())
    }

    /// Sets `delivery-mode` or `priority`. Does nothing for other properties.
    #[inline]
    pub fn set_octet(&mut self, property: Property, value: u8) {
        match property {
            Property::DeliveryMode => {
                self.flags |= DELIVERY_MODE;
                self.delivery_mode = value;
            }
            Property::Priority => self.set(property, |buf| buf.push(value)),
            _ => {}
        }
    }

    /// Sets `timestamp`, in seconds since 1970-01-01 UTC.
    pub fn set_timestamp(&mut self, seconds: u64) {
        self.set(Property::Timestamp, |buf| {
            buf.extend_from_slice(&seconds.to_be_bytes());
        });
    }

    /// Replaces the whole `headers` table.
    ///
    /// # Errors
    /// The table has more than `u32::MAX` bytes. Nothing is set.
    pub fn set_headers(&mut self, headers: &RawTable<'_>) -> Result<(), EncodeError> {
        let entries = headers.as_bytes();
        if u32::try_from(entries.len()).is_err() {
            let len = entries.len() as u64;
            return Err(EncodeError::TooLong { len });
        }
        self.header_names = None;
        self.bytes.truncate(self.values_len.into());
        self.bytes.extend_from_slice(entries);
        self.flags |= HEADERS;
        Ok(())
    }

    /// Sets one header. Replaces all headers with this name.
    #[inline]
    pub fn set_header(&mut self, name: &ShortStr<'_>, value: &Value<'_>) {
        if self.has(Property::Headers) {
            self.make_way_for_header(name.as_bytes());
        }
        self.ensure_allocated();
        write_entry(&mut self.bytes, name, value);
        self.flags |= HEADERS;
    }

    /// Removes the headers with the name of one that is about to be added.
    fn make_way_for_header(&mut self, name: &[u8]) {
        if self.header_names.is_none() {
            self.searches += 1;
            if self.searches < SEARCHES_BEFORE_INDEX {
                return self.remove_entries(name);
            }
            self.searches = 0;
            self.header_names = field::keys(self.split().1).map(Box::new);
        }
        let is_new = self
            .header_names
            .as_mut()
            .is_some_and(|names| names.insert(name.to_vec()));
        if !is_new {
            self.remove_entries(name);
        }
    }

    /// Removes all headers with this name. Removing the last header also unsets the `headers` property.
    pub fn remove_header(&mut self, name: &[u8]) {
        self.remove_entries(name);
        if !self.has(Property::Headers) {
            self.header_names = None;
        } else if let Some(names) = &mut self.header_names {
            names.remove(name);
        }
    }

    fn remove_entries(&mut self, name: &[u8]) {
        #[cfg(all(test, feature = "std"))]
        tests::SEARCHED_BYTES.set(tests::SEARCHED_BYTES.get() + self.split().1.len());
        let entries_start = usize::from(self.values_len);
        while let Some((entry, _)) = locate_entry(self.split().1, name) {
            self.bytes
                .drain(entries_start + entry.start..entries_start + entry.end);
            if self.bytes.len() == entries_start {
                self.flags &= !HEADERS;
            }
        }
    }

    /// Splits `bytes` into the property values and the header entries.
    #[inline]
    fn split(&self) -> (&[u8], &[u8]) {
        let split = self.bytes.split_at_checked(self.values_len.into());
        split.unwrap_or_default()
    }

    /// Returns the property flags without the headers and the delivery mode, which are stored separately.
    #[inline]
    fn flags_of_values(&self) -> u16 {
        self.flags & !(HEADERS | DELIVERY_MODE)
    }

    #[inline]
    fn ensure_allocated(&mut self) {
        if self.bytes.capacity() == 0 {
            self.bytes = Vec::with_capacity(INITIAL_CAPACITY);
        }
    }

    /// Sets a property other than the headers and the delivery mode. `write` must append the encoded value.
    #[inline]
    fn set(&mut self, property: Property, write: impl FnOnce(&mut Vec<u8>)) {
        self.ensure_allocated();
        let (flag, end) = (property.flag(), self.bytes.len());
        write(&mut self.bytes);
        let added = self.bytes.len() - end;
        // Most programs set properties in wire order, and set headers last. In that case the appended value is already
        // in the right place, and there is no old value to remove.
        let removed = match self.flags & !DELIVERY_MODE & (HEADERS | flag | (flag - 1)) {
            0 => 0,
            _ => self.move_to_place(property, added),
        };
        self.values_len = self.values_len + added as u16 - removed as u16;
        if flag > HEADERS {
            self.len_before_headers = self.len_before_headers + added as u16 - removed as u16;
        }
        self.flags |= flag;
    }

    /// Moves a newly appended value to its position in wire order. Removes the property's old value, if any, and
    /// returns the number of bytes removed.
    fn move_to_place(&mut self, property: Property, new_len: usize) -> usize {
        let (flags, values) = (self.flags_of_values(), self.split().0);
        let at = position(flags, values, property).unwrap_or(values.len());
        let old = value(flags, values, property);
        let old_len = old.and_then(|old| value_end(property.flag(), old, 0));
        let old_len = old_len.unwrap_or(0);
        if let Some(tail) = self.bytes.get_mut(at..) {
            tail.rotate_right(new_len);
        }
        self.bytes.drain(at + new_len..at + new_len + old_len);
        old_len
    }

    /// The length of the encoded properties in bytes.
    pub fn encoded_len(&self) -> usize {
        self.len_with(&[])
    }

    /// Returns the property flags as if the encoded table entry `header` were added. An empty `header` adds nothing.
    #[inline]
    pub(super) fn flags_with(&self, header: &[u8]) -> u16 {
        match header {
            [] => self.flags,
            _ => self.flags | HEADERS,
        }
    }

    /// Returns the encoded length in bytes as if the encoded table entry `header` were added.
    #[inline]
    pub(super) fn len_with(&self, header: &[u8]) -> usize {
        let flags = self.flags_with(header);
        let mode_len = usize::from(flags & DELIVERY_MODE != 0);
        let table_len = match flags & HEADERS {
            0 => 0,
            _ => TABLE_PREFIX_LEN + header.len(),
        };
        FLAGS_LEN + self.bytes.len() + mode_len + table_len
    }

    /// Writes the values of the properties, without the flags. Adds the encoded `header` before the other headers.
    #[inline]
    pub(super) fn write_values(&self, header: &[u8], buf: &mut Vec<u8>) {
        let flags = self.flags_with(header);
        let (values, entries) = self.split();
        let (before, after) = values
            .split_at_checked(self.len_before_headers.into())
            .unwrap_or_default();
        buf.extend_from_slice(before);
        if flags & HEADERS != 0 {
            let table_len = (header.len() + entries.len()) as u32;
            buf.extend_from_slice(&table_len.to_be_bytes());
            buf.extend_from_slice(header);
            buf.extend_from_slice(entries);
        }
        if flags & DELIVERY_MODE != 0 {
            buf.push(self.delivery_mode);
        }
        buf.extend_from_slice(after);
    }
}

/// A copy often gets one more property, so it has room for that, as a new buffer has.
impl Clone for PropertyBuf {
    #[inline]
    fn clone(&self) -> Self {
        let mut bytes = Vec::new();
        if !self.bytes.is_empty() {
            bytes = Vec::with_capacity(self.bytes.len().max(INITIAL_CAPACITY));
            bytes.extend_from_slice(&self.bytes);
        }
        Self {
            bytes,
            searches: 0,
            header_names: None,
            ..*self
        }
    }
}

/// Leaves out the index, and the two lengths that follow from the rest.
impl PartialEq for PropertyBuf {
    fn eq(&self, other: &Self) -> bool {
        (self.flags, self.delivery_mode, &self.bytes)
            == (other.flags, other.delivery_mode, &other.bytes)
    }
}

impl Eq for PropertyBuf {}

impl TryFrom<&Properties<'_>> for PropertyBuf {
    type Error = EncodeError;

    /// # Errors
    /// The headers have more than `u32::MAX` bytes.
    fn try_from(properties: &Properties<'_>) -> Result<Self, EncodeError> {
        let values = Properties {
            headers: None,
            delivery_mode: None,
            ..properties.clone()
        };
        let mut bytes = Vec::new();
        if !values.is_empty() {
            values.encode(&mut bytes)?;
            bytes.drain(..FLAGS_LEN);
        }
        let flags = values.flags();
        let mut buf = Self {
            flags,
            delivery_mode: 0,
            len_before_headers: position(flags, &bytes, Property::Headers).unwrap_or(0) as u16,
            values_len: bytes.len() as u16,
            bytes,
            searches: 0,
            header_names: None,
        };
        if let Some(mode) = properties.delivery_mode {
            buf.set_octet(Property::DeliveryMode, mode);
        }
        if let Some(headers) = &properties.headers {
            buf.set_headers(headers)?;
        }
        Ok(buf)
    }
}

impl fmt::Debug for PropertyBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.decode().fmt(f)
    }
}

/// Shows the decoded properties, or the bytes if they are malformed.
impl fmt::Debug for RawProperties<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.decode() {
            Ok(properties) => properties.fmt(f),
            Err(_) => f.debug_tuple("RawProperties").field(&self.0).finish(),
        }
    }
}

#[cfg(all(test, feature = "std"))]
mod tests {
    use alloc::format;
    use core::cell::Cell;

    use super::*;

    std::thread_local! {
        /// The size of the headers at each search. Tests count this in place of time.
        pub(super) static SEARCHED_BYTES: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn a_chain_of_new_headers_does_not_search_the_earlier_ones() {
        let mut properties = PropertyBuf::new();
        for number in 0..10_000 {
            let name = ShortStr::try_from(format!("header-{number}")).unwrap();
            properties.set_header(&name, &Value::from(number));
        }
        let searched = SEARCHED_BYTES.get();
        assert!(searched < properties.encoded_len(), "{searched}");
    }
}
