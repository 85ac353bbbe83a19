use alloc::borrow::Cow;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt::{self, Write as _};
use core::hash::{Hash, Hasher};
use core::str::Utf8Error;

use bytes::BufMut;
use nom::Parser;
use thiserror::Error;

use crate::EncodeError;
use crate::primitive::{Parsed, long_bytes, put_long, put_short, short_bytes};

/// A string of up to 255 bytes, usually UTF-8. Names, routing keys, table keys and most properties have this type.
///
/// Decoded strings borrow from the input. Owned strings are cheap to clone, because strings of up to 22 bytes are
/// stored inline and longer strings are reference-counted.
///
/// To look up a decoded name in a map whose keys are owned strings, pass the name's bytes:
/// `queues.get(name.as_bytes())`.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShortStr<'a>(ByteStr<'a>);

/// A string of up to `u32::MAX` bytes, which need not be UTF-8. A longer string can be created, but encoding it fails.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LongStr<'a>(ByteStr<'a>);

/// The error for a string that exceeds the 255-byte limit of a [`ShortStr`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{len} bytes do not fit a short string of at most 255")]
pub struct TooLong {
    /// The length of the rejected string in bytes.
    pub len: usize,
}

impl From<!> for TooLong {
    fn from(never: !) -> Self {
        never
    }
}

/// Creates a [`ShortStr`] from a string constant, and checks its length at compile time.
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
    /// Creates a string from static text without copying it.
    ///
    /// # Panics
    /// Panics if the text has more than 255 bytes. In a const context, such as [`short!`](crate::short), the panic
    /// becomes a compile error.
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
        short_bytes.map(Self::from_wire).parse(input)
    }

    /// Borrows `bytes` without checking their length. The caller must pass at most 255 bytes.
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
        let longest = text.get(..text.floor_char_boundary(Self::MAX_LEN));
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

    /// Writes the length and the bytes. Like any write to a [`BufMut`], this panics if a fixed-size buffer is too
    /// small.
    #[inline]
    pub fn encode(&self, buf: &mut impl BufMut) {
        put_short(self.as_bytes(), buf);
    }
}

impl LongStr<'static> {
    /// Creates a string from static text without copying it.
    #[must_use]
    pub const fn from_static(text: &'static str) -> Self {
        Self(ByteStr::Static(text.as_bytes()))
    }
}

impl<'a> LongStr<'a> {
    #[inline]
    pub(crate) fn parse(input: &'a [u8]) -> Parsed<'a, Self> {
        long_bytes.map(Self::from).parse(input)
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

    /// Writes the length and the bytes. Like any write to a [`BufMut`], this panics if a fixed-size buffer is too
    /// small.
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

            /// Returns the bytes of the string.
            #[inline]
            pub fn as_bytes(&self) -> &[u8] {
                self.0.as_bytes()
            }

            /// Returns the string as a `&str`.
            ///
            /// # Errors
            /// The bytes are not UTF-8.
            #[inline]
            pub fn as_str(&self) -> Result<&str, Utf8Error> {
                core::str::from_utf8(self.as_bytes())
            }

            /// Returns the string as text, with U+FFFD in place of bytes that are not UTF-8.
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

            /// Returns a string that borrows its bytes from `self`.
            #[must_use]
            #[inline]
            pub fn as_borrowed(&self) -> $name<'_> {
                $name(self.0.as_borrowed())
            }

            /// Converts `self` into a string that owns its bytes. The bytes are copied if they are borrowed.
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

        /// Writes the string quoted and escaped. Bytes that are not UTF-8 appear as `\xNN`.
        impl fmt::Debug for $name<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt_quoted(f)
            }
        }

        /// Writes the string as text, with U+FFFD in place of bytes that are not UTF-8.
        impl fmt::Display for $name<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.to_string_lossy())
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

/// Lets a call that takes a name accept a reference to one.
impl<'a> From<&ShortStr<'a>> for ShortStr<'a> {
    #[inline]
    fn from(source: &ShortStr<'a>) -> Self {
        source.clone()
    }
}

/// Returns the string as text, with U+FFFD in place of bytes that are not UTF-8.
impl From<&ShortStr<'_>> for String {
    fn from(source: &ShortStr<'_>) -> Self {
        source.to_string_lossy().into_owned()
    }
}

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
    /// Static bytes. Unlike borrowed bytes, they are not copied by `into_owned`.
    Static(&'static [u8]),
    /// Up to [`INLINE_CAPACITY`] owned bytes, stored inline.
    Inline(Inline),
    /// More than [`INLINE_CAPACITY`] owned bytes, shared by all clones.
    Shared(Arc<[u8]>),
}

/// Inline storage for up to [`INLINE_CAPACITY`] bytes.
#[derive(Clone)]
pub(crate) struct Inline {
    len: u8,
    bytes: [u8; INLINE_CAPACITY],
}

/// The maximum number of bytes that are stored inline.
const INLINE_CAPACITY: usize = 22;

const _: () = assert!(size_of::<ByteStr<'_>>() == 24);

impl Inline {
    #[inline]
    fn as_bytes(&self) -> &[u8] {
        self.bytes.get(..usize::from(self.len)).unwrap_or_default()
    }
}

impl<'a> ByteStr<'a> {
    /// Points into memory. `&[]` does not, and comparing it is slow with AVX-512.
    pub(crate) const EMPTY: ByteStr<'static> = ByteStr::Static([0].split_at(0).0);

    #[inline]
    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Static(bytes) => bytes,
            Self::Inline(inline) => inline.as_bytes(),
            Self::Shared(bytes) => bytes,
        }
    }

    /// Copies the bytes. Does not allocate if they fit inline.
    #[inline]
    fn copy_of(bytes: &[u8]) -> ByteStr<'static> {
        let mut inline = [0; INLINE_CAPACITY];
        match inline.get_mut(..bytes.len()) {
            Some(place) => {
                place.copy_from_slice(bytes);
                #[expect(
                    clippy::cast_possible_truncation,
                    reason = "the length is at most INLINE_CAPACITY"
                )]
                let len = bytes.len() as u8;
                ByteStr::Inline(Inline { len, bytes: inline })
            }
            None => ByteStr::Shared(bytes.into()),
        }
    }

    #[inline]
    pub(crate) fn as_borrowed(&self) -> ByteStr<'_> {
        ByteStr::Borrowed(self.as_bytes())
    }

    /// Returns the borrowed slice with its original lifetime `'a`, or `None` if the bytes are owned.
    pub(crate) fn into_borrowed(self) -> Option<&'a [u8]> {
        match self {
            Self::Borrowed(bytes) => Some(bytes),
            Self::Static(bytes) => Some(bytes),
            Self::Inline(..) | Self::Shared(_) => None,
        }
    }

    #[inline]
    pub(crate) fn into_owned(self) -> ByteStr<'static> {
        match self {
            Self::Borrowed([]) => ByteStr::EMPTY,
            Self::Borrowed(bytes) => Self::copy_of(bytes),
            Self::Static(bytes) => ByteStr::Static(bytes),
            Self::Inline(inline) => ByteStr::Inline(inline),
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
}

impl Default for ByteStr<'_> {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl PartialEq for ByteStr<'_> {
    #[inline]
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
