use bytes::BufMut;

use crate::{EncodeError, MethodId};

/// Which side may send a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Direction {
    /// Only clients send the method.
    ToServer,
    /// Only servers send the method.
    ToClient,
    /// Either side may send the method.
    Both,
}

/// The fields of a method, without the method's id. All method structs implement this trait.
pub trait MethodFields {
    /// The method's id.
    const ID: MethodId;

    /// The length of the encoded fields in bytes, without the id.
    fn fields_len(&self) -> usize;

    /// Writes the fields without the id.
    ///
    /// # Errors
    /// A long string or table has more than `u32::MAX` bytes. The preceding fields have already been written to `buf`.
    #[inline]
    fn encode_fields(&self, buf: &mut impl BufMut) -> Result<(), EncodeError> {
        self.encode_with_prefix(buf, |_, _| Ok(()))
    }

    /// Calls `write_prefix` with the length of the fields in bytes, and then writes the fields. This is faster than
    /// calling [`fields_len`](Self::fields_len) and [`encode_fields`](Self::encode_fields).
    ///
    /// # Errors
    /// `write_prefix` fails, or a long string or table has more than `u32::MAX` bytes.
    fn encode_with_prefix<B: BufMut>(
        &self,
        buf: &mut B,
        write_prefix: impl FnOnce(usize, &mut B) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeError>;
}
