//! Generates arbitrary values where `Arbitrary` cannot be derived: for strings and for the unused bits of flag octets.

use arbitrary::{Arbitrary, Result, Unstructured};

use crate::{LongStr, ShortStr};

/// Generates up to 255 arbitrary bytes.
impl<'a> Arbitrary<'a> for ShortStr<'a> {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        let len = usize::from(u.arbitrary::<u8>()?).min(u.len());
        u.bytes(len).map(Self::from_wire)
    }

    fn size_hint(_: usize) -> (usize, Option<usize>) {
        (1, Some(1 + Self::MAX_LEN))
    }
}

/// Generates arbitrary bytes.
impl<'a> Arbitrary<'a> for LongStr<'a> {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        u.arbitrary::<&[u8]>().map(Self::from)
    }

    fn arbitrary_take_rest(u: Unstructured<'a>) -> Result<Self> {
        Ok(u.take_rest().into())
    }
}

/// Generates an octet in which only the bits of `MASK` can be set.
pub(crate) fn bits<const MASK: u8>(u: &mut Unstructured<'_>) -> Result<u8> {
    Ok(u.arbitrary::<u8>()? & MASK)
}
