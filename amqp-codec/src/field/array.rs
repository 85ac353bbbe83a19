use alloc::vec::Vec;
use core::fmt;
use core::iter::FusedIterator;

use super::value::{DEBUG_DEPTH, ToDepth};
use super::{Value, grammar};
use crate::string::ByteStr;

/// A field array, stored in its encoded form. The values can have different types.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Array<'a>(ByteStr<'a>);

impl<'a> Array<'a> {
    /// The empty array.
    pub const EMPTY: Array<'static> = Array(ByteStr::EMPTY);

    /// Wraps the bytes of an array without validating them. The enclosing table must already have been validated.
    pub(super) fn trusted(content: &'a [u8]) -> Self {
        Self(ByteStr::Borrowed(content))
    }

    pub(super) fn into_borrowed(self) -> Option<&'a [u8]> {
        self.0.into_borrowed()
    }

    /// The bytes of the array, without the 32-bit length prefix.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Returns an iterator over the values, in order.
    pub fn iter(&self) -> ArrayIter<'_> {
        ArrayIter::over(self.as_bytes())
    }

    /// The number of values. Takes time in proportion to the size of the array.
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether the array is empty.
    pub fn is_empty(&self) -> bool {
        self.as_bytes().is_empty()
    }

    /// The value at `index`, counted from 0.
    pub fn get(&self, index: usize) -> Option<Value<'_>> {
        self.iter().nth(index)
    }

    /// Appends a value. Each call copies the whole array, so use `collect` to build a large array.
    pub fn push<'v>(&mut self, value: impl Into<Value<'v>>) {
        self.extend([value]);
    }

    /// Returns an array that borrows its bytes from `self`.
    #[must_use]
    pub fn as_borrowed(&self) -> Array<'_> {
        Array(self.0.as_borrowed())
    }

    /// Copies the bytes that the array borrows.
    #[must_use]
    pub fn into_owned(self) -> Array<'static> {
        Array(self.0.into_owned())
    }

    pub(super) fn fmt_to_depth(&self, f: &mut fmt::Formatter<'_>, depth: u8) -> fmt::Result {
        match depth.checked_sub(1) {
            Some(depth) => f
                .debug_list()
                .entries(self.iter().map(|value| ToDepth(value, depth)))
                .finish(),
            None => f.write_str("[..]"),
        }
    }
}

/// An iterator over the values of an [`Array`].
#[derive(Debug, Clone)]
pub struct ArrayIter<'a> {
    rest: &'a [u8],
}

impl<'a> ArrayIter<'a> {
    /// Creates an iterator over the encoded values in `content`, which must already have been validated.
    pub(super) fn over(content: &'a [u8]) -> Self {
        Self { rest: content }
    }
}

impl<'a> Iterator for ArrayIter<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        // The array has been validated, so parsing fails only when no values are left.
        let (rest, value) = grammar::value(self.rest).ok()?;
        self.rest = rest;
        Some(value)
    }
}

impl FusedIterator for ArrayIter<'_> {}

impl<'t> IntoIterator for &'t Array<'_> {
    type Item = Value<'t>;
    type IntoIter = ArrayIter<'t>;

    fn into_iter(self) -> ArrayIter<'t> {
        self.iter()
    }
}

impl<'v, V: Into<Value<'v>>> FromIterator<V> for Array<'_> {
    fn from_iter<I: IntoIterator<Item = V>>(values: I) -> Self {
        let mut content = Vec::new();
        for value in values {
            value.into().write(&mut content);
        }
        Self(content.into())
    }
}

impl<'v, V: Into<Value<'v>>> Extend<V> for Array<'_> {
    fn extend<I: IntoIterator<Item = V>>(&mut self, values: I) {
        let mut content = self.as_bytes().to_vec();
        for value in values {
            value.into().write(&mut content);
        }
        self.0 = content.into();
    }
}

impl<'v, V: Into<Value<'v>>, const N: usize> From<[V; N]> for Array<'_> {
    fn from(values: [V; N]) -> Self {
        values.into_iter().collect()
    }
}

impl fmt::Debug for Array<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_to_depth(f, DEBUG_DEPTH)
    }
}
