#![expect(
    clippy::arithmetic_side_effects,
    reason = "offsets into encoded properties in memory, and lengths read from those bytes"
)]
#![expect(
    clippy::cast_possible_truncation,
    reason = "properties without headers have less than 3 KiB, and headers have 4 GiB at most"
)]

use alloc::vec::Vec;
use core::fmt;

use crate::basic::Properties;
use crate::field::{self, locate_entry, write_entry};
use crate::{DecodeError, EncodeError, Limits, RawTable, ShortStr, TooLong, Value};

/// Names one property of a message. The order is that of the specification and of the wire.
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
    /// The flag of the property.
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

/// The name in the specification.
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

/// The encoded properties of a message: flags, then the values of the flagged properties.
///
/// Reads single properties without decoding the others. Returns `None` for malformed bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RawProperties<'a>(&'a [u8]);

/// The flags that belong to no property.
const UNDEFINED: u16 = Property::ClusterId.flag() - 1;
/// The length of the flags in bytes.
pub(super) const FLAGS: usize = 2;
/// The length of a table's length field in bytes.
const TABLE_LEN: usize = 4;

impl<'a> RawProperties<'a> {
    /// Wraps these bytes, unchecked.
    pub fn from_bytes(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The bytes, which start with the flags.
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// All properties.
    ///
    /// # Errors
    /// As [`Properties::decode`].
    pub fn decode(self) -> Result<Properties<'a>, DecodeError> {
        Properties::decode(self.0)
    }

    /// Whether the property is there.
    #[inline]
    pub fn has(self, property: Property) -> bool {
        self.flags() & property.flag() != 0
    }

    /// The text of a property that is a short string, such as the message id.
    pub fn short_str(self, property: Property) -> Option<ShortStr<'a>> {
        match property.is_short_str() {
            true => short_str(self.value(property)?),
            false => None,
        }
    }

    /// The headers, unchecked.
    pub fn headers(self) -> Option<RawTable<'a>> {
        self.header_entries().map(RawTable::from_bytes)
    }

    /// The first header with this name. Decodes only that header. Returns `None` if the header is missing, if its value
    /// exceeds a limit, or if an earlier header is malformed.
    pub fn header(self, name: &[u8], limits: &Limits) -> Option<Value<'a>> {
        field::get(self.header_entries()?, name, limits)
    }

    fn header_entries(self) -> Option<&'a [u8]> {
        let value = self.value(Property::Headers)?;
        value.get(TABLE_LEN..value_end(HEADERS, value, 0)?)
    }

    /// Whether [`decode`](Self::decode) would succeed. Cheaper, because the values are skipped.
    #[inline]
    pub(super) fn is_valid(self) -> bool {
        let (flags, values) = (self.flags(), self.0.get(FLAGS..));
        flags & UNDEFINED == 0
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

    /// The bytes that start with the property's value.
    fn value(self, property: Property) -> Option<&'a [u8]> {
        value(self.flags(), self.0.get(FLAGS..)?, property)
    }
}

/// The short string at the start of the bytes.
fn short_str(value: &[u8]) -> Option<ShortStr<'_>> {
    let (len, rest) = value.split_first()?;
    rest.get(..usize::from(*len)).map(ShortStr::from_wire)
}

/// The bytes that start with a property's value. `None` if the property is not set.
fn value(flags: u16, values: &[u8], property: Property) -> Option<&[u8]> {
    match flags & property.flag() {
        0 => None,
        _ => values.get(position(flags, values, property)?..),
    }
}

/// The offset of the property's value, or where to insert it.
#[inline]
fn position(flags: u16, values: &[u8], property: Property) -> Option<usize> {
    let flag = property.flag();
    // The higher flags belong to the properties before it.
    skip(flags & !(flag | (flag - 1)), values)
}

/// The length of the values of all properties in these flags.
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

/// The end of the value at `at`, for the property with this flag.
#[inline]
fn value_end(flag: u16, values: &[u8], at: usize) -> Option<usize> {
    const OCTETS: u16 = DELIVERY_MODE | Property::Priority.flag();
    const TIMESTAMP: u16 = Property::Timestamp.flag();
    let end = match flag {
        // Most properties are short strings, and one comparison finds them.
        _ if flag & (HEADERS | OCTETS | TIMESTAMP) == 0 => at + 1 + usize::from(*values.get(at)?),
        HEADERS => {
            let len = u32::from_be_bytes(*values.get(at..)?.first_chunk()?);
            (at + TABLE_LEN).checked_add(usize::try_from(len).ok()?)?
        }
        TIMESTAMP => at + 8,
        _ => at + 1,
    };
    (end <= values.len()).then_some(end)
}

/// A message's properties, built in one buffer that is quick to send.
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
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PropertyBuf {
    flags: u16,
    /// Stored outside `bytes`. Many programs set the delivery mode before `content-type`, which comes first on the
    /// wire. If both were in `bytes`, setting `content-type` would have to move the delivery mode.
    delivery_mode: u8,
    /// The length of the values that precede the headers on the wire: `content-type` and `content-encoding`.
    before_headers: u16,
    /// The length of all values except the headers.
    values_len: u16,
    /// The property values in wire order, except the headers and the delivery mode. The header entries follow, because
    /// most programs set headers last.
    bytes: Vec<u8>,
}

const HEADERS: u16 = Property::Headers.flag();
const DELIVERY_MODE: u16 = Property::DeliveryMode.flag();

/// The capacity of the first allocation. Common allocators are slower for larger blocks.
const FIRST_CAPACITY: usize = 120;

impl PropertyBuf {
    /// No properties. Does not allocate.
    pub const fn new() -> Self {
        Self {
            flags: 0,
            delivery_mode: 0,
            before_headers: 0,
            values_len: 0,
            bytes: Vec::new(),
        }
    }

    /// All properties.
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

    /// The text of a property that is a short string, such as the message id.
    pub fn short_str(&self, property: Property) -> Option<ShortStr<'_>> {
        match property.is_short_str() {
            true => short_str(value(self.flags_of_values(), self.split().0, property)?),
            false => None,
        }
    }

    /// The headers, unchecked.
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

    /// Sets all headers.
    ///
    /// # Errors
    /// The table has more than `u32::MAX` bytes. Nothing is set.
    pub fn set_headers(&mut self, headers: &RawTable<'_>) -> Result<(), EncodeError> {
        let entries = headers.as_bytes();
        if u32::try_from(entries.len()).is_err() {
            let len = entries.len() as u64;
            return Err(EncodeError::TooLong { len });
        }
        self.bytes.truncate(self.values_len.into());
        self.bytes.extend_from_slice(entries);
        self.flags |= HEADERS;
        Ok(())
    }

    /// Sets one header. Replaces all headers with this name.
    #[inline]
    pub fn set_header(&mut self, name: &ShortStr<'_>, value: &Value<'_>) {
        if self.has(Property::Headers) {
            self.remove_header(name.as_bytes());
        }
        self.reserve_first();
        write_entry(&mut self.bytes, name, value);
        self.flags |= HEADERS;
    }

    /// Removes all headers with this name. If no header is left, the property `headers` is not set any more.
    pub fn remove_header(&mut self, name: &[u8]) {
        let first = usize::from(self.values_len);
        while let Some((entry, _)) = locate_entry(self.split().1, name) {
            self.bytes.drain(first + entry.start..first + entry.end);
            if self.bytes.len() == first {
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

    #[inline]
    fn flags_of_values(&self) -> u16 {
        self.flags & !(HEADERS | DELIVERY_MODE)
    }

    #[inline]
    fn reserve_first(&mut self) {
        if self.bytes.capacity() == 0 {
            self.bytes = Vec::with_capacity(FIRST_CAPACITY);
        }
    }

    /// Sets one of the values to what `write` appends.
    #[inline]
    fn set(&mut self, property: Property, write: impl FnOnce(&mut Vec<u8>)) {
        self.reserve_first();
        let (flag, end) = (property.flag(), self.bytes.len());
        write(&mut self.bytes);
        let added = self.bytes.len() - end;
        // Most programs set properties in wire order, and headers last. Then there is nothing to replace or move.
        let removed = match self.flags & !DELIVERY_MODE & (HEADERS | flag | (flag - 1)) {
            0 => 0,
            _ => self.move_to_place(property, added),
        };
        self.values_len = self.values_len + added as u16 - removed as u16;
        if flag > HEADERS {
            self.before_headers = self.before_headers + added as u16 - removed as u16;
        }
        self.flags |= flag;
    }

    /// Moves a new value from the end of the buffer to its place. Removes the old value and returns its length.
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

    /// The property flags after the encoded table entry `header` is added. An empty `header` adds nothing.
    #[inline]
    pub(super) fn flags_with(&self, header: &[u8]) -> u16 {
        match header {
            [] => self.flags,
            _ => self.flags | HEADERS,
        }
    }

    /// The length in bytes if the encoded `header` is added.
    #[inline]
    pub(super) fn len_with(&self, header: &[u8]) -> usize {
        let flags = self.flags_with(header);
        let mode_len = usize::from(flags & DELIVERY_MODE != 0);
        let table_len = match flags & HEADERS {
            0 => 0,
            _ => TABLE_LEN + header.len(),
        };
        FLAGS + self.bytes.len() + mode_len + table_len
    }

    /// Writes the values of the properties, without the flags. Adds the encoded `header` before the other headers.
    #[inline]
    pub(super) fn write_values(&self, header: &[u8], buf: &mut Vec<u8>) {
        let flags = self.flags_with(header);
        let (values, entries) = self.split();
        let (before, after) = values
            .split_at_checked(self.before_headers.into())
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
            bytes.drain(..FLAGS);
        }
        let flags = values.flags();
        let mut buf = Self {
            flags,
            delivery_mode: 0,
            before_headers: position(flags, &bytes, Property::Headers).unwrap_or(0) as u16,
            values_len: bytes.len() as u16,
            bytes,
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
