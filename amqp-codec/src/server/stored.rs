//! The form of a message on a disk.

use alloc::vec::Vec;
use core::fmt;

use bytes::{BufMut, Bytes};
use nom::Parser;

use super::Message;
use crate::basic::Properties;
use crate::error::Chain;
use crate::primitive::{Parsed, be_u64, take};
use crate::{Content, DecodeError, Limits, ShortStr};

/// A new layout gets a new version, and the old ones stay readable.
const VERSION: u8 = 1;
/// The bytes of the version and of the four lengths.
const OVERHEAD: usize = 19;

impl Message {
    /// Returns the message as one record for a file or a database. Every later release reads it
    /// with [`from_stored`](Self::from_stored).
    ///
    /// | field | bytes |
    /// |---|---|
    /// | the version, which is 1 | 1 |
    /// | the exchange, then the routing key | each has 1 for its length, then its bytes |
    /// | the properties as on the wire, then the body | each has 8 for its length, then its bytes |
    ///
    /// Lengths are big-endian. There is no checksum: a store needs one over its whole record.
    pub fn to_stored(&self) -> Vec<u8> {
        let mut stored: Vec<u8> = Vec::with_capacity(self.size().saturating_add(OVERHEAD));
        stored.put_u8(VERSION);
        self.exchange().encode(&mut stored);
        self.routing_key().encode(&mut stored);
        for part in [self.raw_properties().as_bytes(), self.body()] {
            stored.put_u64(part.len() as u64);
            stored.put_slice(part);
        }
        stored
    }

    /// Reads what [`to_stored`](Self::to_stored) has returned. The body is not copied.
    ///
    /// # Errors
    /// The record is cut short, too long, malformed, or of an unknown version. A changed byte
    /// within a name, a value or the body goes unnoticed. Malformed headers are refused even if
    /// you have passed them to [`new`](Self::new), which does not check them.
    pub fn from_stored(stored: impl Into<Bytes>) -> Result<Self, StoredError> {
        let stored: Bytes = stored.into();
        let (&version, fields) = stored.split_first().ok_or(StoredError::Truncated)?;
        if version != VERSION {
            return Err(StoredError::UnknownVersion(version));
        }
        let mut layout = (ShortStr::parse, ShortStr::parse, part, part);
        let (rest, (exchange, routing_key, properties, body)) =
            layout.parse(fields).map_err(|_| StoredError::Truncated)?;
        if !rest.is_empty() {
            return Err(StoredError::TrailingBytes);
        }
        let properties = Properties::decode(properties).map_err(StoredError::Properties)?;
        let address: [&[u8]; 2] = [exchange.as_bytes(), routing_key.as_bytes()];
        let content = Content::new((), &address, &properties, stored.slice_ref(body))
            .map_err(|_| StoredError::TooLarge)?;
        // A message that was once accepted must stay readable, whatever the limits are now.
        Message::received(content, &Limits::UNLIMITED).map_err(StoredError::Properties)
    }
}

fn part(input: &[u8]) -> Parsed<'_, &[u8]> {
    let (rest, len) = be_u64(input)?;
    take(usize::try_from(len).unwrap_or(usize::MAX))(rest)
}

/// Why [`Message::from_stored`] cannot read a record. `{:#}` also shows the causes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoredError {
    /// A later release wrote the record, or it is not a message.
    UnknownVersion(u8),
    /// The record is shorter than its lengths say.
    Truncated,
    /// The record is longer than its lengths say.
    TrailingBytes,
    /// The properties or their headers are malformed.
    Properties(#[source] DecodeError),
    /// The names and properties have 4 GiB or more, which no message has.
    TooLarge,
}

impl fmt::Display for StoredError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            _ if f.alternate() => Chain(self).fmt(f),
            StoredError::UnknownVersion(version) => {
                write!(f, "the stored message has the unknown version {version}")
            }
            StoredError::Truncated => f.write_str("the stored message is cut short"),
            StoredError::TrailingBytes => f.write_str("bytes follow the stored message"),
            StoredError::Properties(_) => {
                f.write_str("the stored message has malformed properties")
            }
            StoredError::TooLarge => {
                f.write_str("the properties of the stored message are too large")
            }
        }
    }
}
