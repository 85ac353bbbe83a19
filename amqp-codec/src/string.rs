use alloc::borrow::Cow;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::convert::Infallible;
use core::fmt::{self, Write as _};
use core::hash::{Hash, Hasher};
use core::str::Utf8Error;

use bytes::BufMut;
use thiserror::Error;

use crate::EncodeError;
use crate::primitive::{Parsed, be_u8, long_bytes, put_long, take};

/// A string of up to 255 bytes, usually UTF-8. Names, routing keys, table keys and most properties have this type.
///
/// Decoded strings borrow from the input. Owned strings are cheap to clone: up to 22 bytes are stored inline, and
/// clones share longer strings.
///
/// To look up a decoded name in a map with owned names, use its bytes: `queues.get(name.as_bytes())`.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShortStr<'a>(ByteStr<'a>);

/// A string of up to `u32::MAX` bytes, which need not be text. A longer one can be created, but not encoded.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LongStr<'a>(ByteStr<'a>);

/// The error for a string that exceeds the 255 bytes of a [`ShortStr`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{len} bytes do not fit a short string of at most 255")]
pub struct TooLong {
    /// The length in bytes.
    pub len: usize,
}

impl From<Infallible> for TooLong {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// Makes a [`ShortStr`] of a string constant. Checks the length at compile time.
///
/// ```
/// let exchange = amqp_codec::short!("amq.topic");
/// assert_eq!(exchange, "amq.topic");
/// ```
#[macro_export]
macro_rules! short {
    ($text:expr) => {
        const { $crate::ShortStr::from_static($text) }
    };
}

impl ShortStr<'static> {
    /// A string that refers to a constant.
    ///
    /// # Panics
    /// If the text has more than 255 bytes. In a constant, as in [`short!`](crate::short), this is a compile error.
    #[must_use]
    pub const fn from_static(text: &'static str) -> Self {
        assert!(
            text.len() <= Self::MAX_LEN,
            "a short string has at most 255 bytes"
        );
        Self(ByteStr::Static(text.as_bytes()))
    }
}

impl<'a> ShortStr<'a> {
    /// The maximum length in bytes.
    pub const MAX_LEN: usize = 255;

    #[inline]
    pub(crate) fn parse(input: &'a [u8]) -> Parsed<'a, Self> {
        let (rest, len) = be_u8(input)?;
        let (rest, bytes) = take(rest, len.into())?;
        Ok((rest, Self::from_wire(bytes)))
    }

    /// Borrows `bytes` without checking the length. On the wire they had an 8-bit length prefix, so they always fit.
    #[inline]
    pub(crate) fn from_wire(bytes: &'a [u8]) -> Self {
        Self(ByteStr::Borrowed(bytes))
    }

    #[inline]
    fn checked(bytes: ByteStr<'a>) -> Result<Self, TooLong> {
        match bytes.as_bytes().len() {
            0..=Self::MAX_LEN => Ok(Self(bytes)),
            len => Err(TooLong { len }),
        }
    }

    /// Truncates the text to at most 255 bytes, at a character boundary. Use this for reply texts, so that a long text
    /// does not cause an error.
    ///
    /// ```
    /// use amqp_codec::ShortStr;
    ///
    /// let text = "ä".repeat(200);
    /// assert_eq!(ShortStr::cut(&text), text[..254]);
    /// ```
    #[must_use]
    pub fn cut(text: &'a str) -> Self {
        let ends = (0..=Self::MAX_LEN).rev();
        let longest = ends.filter_map(|end| text.get(..end)).next();
        Self(longest.unwrap_or_default().into())
    }

    /// The length of the encoded string in bytes, including one byte for the length.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "a slice has isize::MAX bytes at most"
    )]
    #[inline]
    pub fn encoded_len(&self) -> usize {
        1 + self.len()
    }

    /// Writes the length and the bytes. Panics if a buffer of fixed size is too small, like all writes to a [`BufMut`].
    #[inline]
    pub fn encode(&self, buf: &mut impl BufMut) {
        let bytes = self.as_bytes();
        #[expect(
            clippy::cast_possible_truncation,
            reason = "every constructor checks the length"
        )]
        let len = bytes.len() as u8;
        buf.put_u8(len);
        buf.put_slice(bytes);
    }
}

impl LongStr<'static> {
    /// A string that refers to a constant.
    #[must_use]
    pub const fn from_static(text: &'static str) -> Self {
        Self(ByteStr::Static(text.as_bytes()))
    }
}

impl<'a> LongStr<'a> {
    #[inline]
    pub(crate) fn parse(input: &'a [u8]) -> Parsed<'a, Self> {
        let (rest, bytes) = long_bytes(input)?;
        Ok((rest, Self::from(bytes)))
    }

    pub(crate) fn into_borrowed(self) -> Option<&'a [u8]> {
        self.0.into_borrowed()
    }

    /// The length of the encoded string in bytes, including four bytes for the length.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "a slice has isize::MAX bytes at most"
    )]
    #[inline]
    pub fn encoded_len(&self) -> usize {
        4 + self.len()
    }

    /// Writes the length and the bytes. Panics if a buffer of fixed size is too small, like all writes to a [`BufMut`].
    ///
    /// # Errors
    /// The string has more than `u32::MAX` bytes. Nothing has been written.
    pub fn encode(&self, buf: &mut impl BufMut) -> Result<(), EncodeError> {
        put_long(self.as_bytes(), buf)
    }
}

macro_rules! byte_string {
    ($name:ident) => {
        impl<'a> $name<'a> {
            /// The empty string.
            pub const EMPTY: $name<'static> = $name(ByteStr::EMPTY);

            /// The bytes.
            #[inline]
            pub fn as_bytes(&self) -> &[u8] {
                self.0.as_bytes()
            }

            /// The text.
            ///
            /// # Errors
            /// The bytes are not UTF-8.
            pub fn as_str(&self) -> Result<&str, Utf8Error> {
                core::str::from_utf8(self.as_bytes())
            }

            /// The text, with U+FFFD in place of bytes that are not UTF-8.
            pub fn to_string_lossy(&self) -> Cow<'_, str> {
                String::from_utf8_lossy(self.as_bytes())
            }

            /// The length in bytes.
            #[inline]
            pub fn len(&self) -> usize {
                self.as_bytes().len()
            }

            /// Whether the string is empty.
            pub fn is_empty(&self) -> bool {
                self.as_bytes().is_empty()
            }

            /// A string that borrows from this one.
            #[must_use]
            #[inline]
            pub fn as_borrowed(&self) -> $name<'_> {
                $name(self.0.as_borrowed())
            }

            /// A string that owns its bytes. Copies borrowed bytes.
            #[must_use]
            #[inline]
            pub fn into_owned(self) -> $name<'static> {
                $name(self.0.into_owned())
            }
        }

        impl AsRef<[u8]> for $name<'_> {
            #[inline]
            fn as_ref(&self) -> &[u8] {
                self.as_bytes()
            }
        }

        impl Borrow<[u8]> for $name<'_> {
            #[inline]
            fn borrow(&self) -> &[u8] {
                self.as_bytes()
            }
        }

        impl PartialEq<str> for $name<'_> {
            fn eq(&self, other: &str) -> bool {
                self.as_bytes() == other.as_bytes()
            }
        }

        impl PartialEq<&str> for $name<'_> {
            fn eq(&self, other: &&str) -> bool {
                self.as_bytes() == other.as_bytes()
            }
        }

        /// Quoted and escaped. Bytes that are not UTF-8 appear as `\xNN`.
        impl fmt::Debug for $name<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt_quoted(f)
            }
        }

        /// The text, with U+FFFD in place of bytes that are not UTF-8.
        impl fmt::Display for $name<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt_lossy(f)
            }
        }
    };
}

byte_string!(ShortStr);
byte_string!(LongStr);

macro_rules! short_from {
    ($($source:ty),*) => {$(
        impl<'a> TryFrom<$source> for ShortStr<'a> {
            type Error = TooLong;

            #[inline]
            fn try_from(source: $source) -> Result<Self, TooLong> {
                Self::checked(source.into())
            }
        }
    )*};
}

macro_rules! long_from {
    ($($source:ty),*) => {$(
        impl<'a> From<$source> for LongStr<'a> {
            fn from(source: $source) -> Self {
                Self(source.into())
            }
        }
    )*};
}

short_from!(
    &'a str,
    &'a [u8],
    String,
    &String,
    Vec<u8>,
    Cow<'a, str>,
    LongStr<'a>
);
long_from!(
    &'a str,
    &'a [u8],
    String,
    &String,
    Vec<u8>,
    Cow<'a, str>,
    ShortStr<'a>
);

impl<'a, const N: usize> TryFrom<&'a [u8; N]> for ShortStr<'a> {
    type Error = TooLong;

    fn try_from(source: &'a [u8; N]) -> Result<Self, TooLong> {
        Self::checked(ByteStr::Borrowed(source))
    }
}

impl<'a, const N: usize> From<&'a [u8; N]> for LongStr<'a> {
    fn from(source: &'a [u8; N]) -> Self {
        Self(ByteStr::Borrowed(source))
    }
}

/// Bytes that are borrowed or owned. Strings and tables store their bytes in this type.
#[derive(Clone)]
pub(crate) enum ByteStr<'a> {
    Borrowed(&'a [u8]),
    /// Bytes of a constant. Unlike borrowed bytes, they need no copy to be owned.
    Static(&'static [u8]),
    /// A few bytes, stored inline.
    Short(Short),
    /// Many bytes, shared by all clones.
    Shared(Arc<[u8]>),
}

/// Up to [`SHORT`] bytes.
#[derive(Clone)]
pub(crate) struct Short {
    len: u8,
    bytes: [u8; SHORT],
}

/// The number of bytes that are stored inline.
const SHORT: usize = 22;

const _: () = assert!(size_of::<ByteStr<'_>>() == 24);

impl Short {
    #[inline]
    fn as_bytes(&self) -> &[u8] {
        self.bytes.get(..usize::from(self.len)).unwrap_or_default()
    }
}

impl<'a> ByteStr<'a> {
    pub(crate) const EMPTY: ByteStr<'static> = ByteStr::Static(&[]);

    #[inline]
    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Static(bytes) => bytes,
            Self::Short(short) => short.as_bytes(),
            Self::Shared(bytes) => bytes,
        }
    }

    /// Copies the bytes, without an allocation if they are few.
    fn copy_of(bytes: &[u8]) -> ByteStr<'static> {
        let mut short = [0; SHORT];
        match short.get_mut(..bytes.len()) {
            Some(place) => {
                place.copy_from_slice(bytes);
                #[expect(
                    clippy::cast_possible_truncation,
                    reason = "the length is at most SHORT"
                )]
                let len = bytes.len() as u8;
                ByteStr::Short(Short { len, bytes: short })
            }
            None => ByteStr::Shared(bytes.into()),
        }
    }

    #[inline]
    pub(crate) fn as_borrowed(&self) -> ByteStr<'_> {
        ByteStr::Borrowed(self.as_bytes())
    }

    /// Returns the borrowed slice with its original lifetime `'a`. `None` if the bytes are owned.
    pub(crate) fn into_borrowed(self) -> Option<&'a [u8]> {
        match self {
            Self::Borrowed(bytes) => Some(bytes),
            Self::Static(bytes) => Some(bytes),
            Self::Short(..) | Self::Shared(_) => None,
        }
    }

    #[inline]
    pub(crate) fn into_owned(self) -> ByteStr<'static> {
        match self {
            Self::Borrowed([]) => ByteStr::EMPTY,
            Self::Borrowed(bytes) => Self::copy_of(bytes),
            Self::Static(bytes) => ByteStr::Static(bytes),
            Self::Short(short) => ByteStr::Short(short),
            Self::Shared(bytes) => ByteStr::Shared(bytes),
        }
    }

    pub(crate) fn fmt_quoted(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for chunk in self.as_bytes().utf8_chunks() {
            for char in chunk.valid().chars() {
                match char {
                    '\'' => f.write_char(char)?,
                    _ => write!(f, "{}", char.escape_debug())?,
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        f.write_char('"')
    }

    fn fmt_lossy(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.as_bytes().utf8_chunks() {
            f.write_str(chunk.valid())?;
            if !chunk.invalid().is_empty() {
                f.write_char(char::REPLACEMENT_CHARACTER)?;
            }
        }
        Ok(())
    }
}

impl Default for ByteStr<'_> {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl PartialEq for ByteStr<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for ByteStr<'_> {}

impl PartialOrd for ByteStr<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ByteStr<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Hash for ByteStr<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl<'a> From<&'a str> for ByteStr<'a> {
    fn from(text: &'a str) -> Self {
        Self::Borrowed(text.as_bytes())
    }
}

impl<'a> From<&'a [u8]> for ByteStr<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self::Borrowed(bytes)
    }
}

impl From<String> for ByteStr<'_> {
    fn from(text: String) -> Self {
        text.into_bytes().into()
    }
}

impl From<&String> for ByteStr<'_> {
    fn from(text: &String) -> Self {
        Self::copy_of(text.as_bytes())
    }
}

impl From<Vec<u8>> for ByteStr<'_> {
    fn from(bytes: Vec<u8>) -> Self {
        Self::copy_of(&bytes)
    }
}

impl<'a> From<Cow<'a, str>> for ByteStr<'a> {
    fn from(text: Cow<'a, str>) -> Self {
        match text {
            Cow::Borrowed(text) => text.into(),
            Cow::Owned(text) => text.into(),
        }
    }
}

impl<'a> From<ShortStr<'a>> for ByteStr<'a> {
    fn from(string: ShortStr<'a>) -> Self {
        string.0
    }
}

impl<'a> From<LongStr<'a>> for ByteStr<'a> {
    fn from(string: LongStr<'a>) -> Self {
        string.0
    }
}
