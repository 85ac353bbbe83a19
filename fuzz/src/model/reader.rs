//! Reads numbers and strings, and knows at which offset it is.

use amqp_codec::{DecodeError, DecodeErrorKind};

pub(super) type Read<T> = Result<T, DecodeError>;

pub(super) fn refuse<T>(kind: DecodeErrorKind, offset: usize) -> Read<T> {
    let offset: u64 = offset as u64;
    Err(DecodeError { kind, offset })
}

#[derive(Clone)]
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
    pub(super) at: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Reader { bytes, at: 0 }
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        &self.bytes[self.at..]
    }

    pub(super) fn take(&mut self, len: usize) -> Read<&'a [u8]> {
        let Some(taken) = self.rest().get(..len) else {
            return refuse(DecodeErrorKind::Truncated, self.at);
        };
        self.at += len;
        Ok(taken)
    }

    /// An unsigned number of `len` bytes.
    pub(super) fn number(&mut self, len: usize) -> Read<u64> {
        let digits = self.take(len)?.iter();
        Ok(digits.fold(0, |number, digit| number * 256 + u64::from(*digit)))
    }

    /// A length of `prefix` bytes, and that many bytes after it.
    pub(super) fn string(&mut self, prefix: usize) -> Read<&'a [u8]> {
        let len: u64 = self.number(prefix)?;
        self.take(len as usize)
    }

    /// Skips a table or an array, and returns a reader of its content with the same offsets.
    pub(super) fn container(&mut self) -> Read<Self> {
        let len: usize = self.string(4)?.len();
        Ok(Reader {
            bytes: &self.bytes[..self.at],
            at: self.at - len,
        })
    }

    pub(super) fn finish<T>(self, value: T) -> Read<T> {
        match self.rest() {
            [] => Ok(value),
            _ => refuse(DecodeErrorKind::TrailingBytes, self.at),
        }
    }
}
