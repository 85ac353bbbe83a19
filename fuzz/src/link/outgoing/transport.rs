//! Takes the bytes of a batch in any portions, and compares them with the model's.

use std::io::{self, ErrorKind, IoSlice};
use std::ptr;

use amqp_codec::link::{Batch, Outgoing};
use bytes::Buf;

use super::model::Contents;
use crate::link::choices::Choices;

#[derive(Default)]
pub struct Transport {
    batch: Batch,
    expected: Vec<u8>,
    taken: usize,
    /// A flush has failed, and is still owed.
    unflushed: bool,
}

impl Transport {
    pub fn rest(&self) -> &[u8] {
        &self.expected[self.taken..]
    }

    /// Takes the next batch, which must have these contents.
    pub fn refill(&mut self, outgoing: &mut Outgoing, contents: Contents) {
        outgoing.hand_out(&mut self.batch);
        let (frames, bodies) = self.batch.parts();
        let mut joined: Vec<u8> = Vec::with_capacity(contents.bytes.len());
        let mut large_bodies = contents.large_bodies.into_iter();
        let mut from: usize = 0;
        for (offset, body) in bodies {
            assert_eq!(
                Some(ptr::from_ref(body)),
                large_bodies.next().map(ptr::from_ref)
            );
            joined.extend_from_slice(&frames[from..offset]);
            joined.extend_from_slice(body);
            from = offset;
        }
        joined.extend_from_slice(&frames[from..]);
        assert!(large_bodies.next().is_none(), "a large body was copied");
        assert!(joined == contents.bytes, "the parts have other bytes");
        (self.expected, self.taken) = (contents.bytes, 0);
        self.compare();
    }

    /// Takes some of the batch, or all of it, in one of the ways that a batch offers.
    pub fn take(&mut self, choices: &mut Choices<'_>) {
        match choices.any() {
            false => self.write(choices),
            true => self.advance(choices),
        }
        self.compare();
    }

    fn compare(&self) {
        let (rest, chunk): (&[u8], &[u8]) = (self.rest(), self.batch.chunk());
        assert_eq!(self.batch.remaining(), rest.len());
        assert_eq!(self.batch.is_empty(), rest.is_empty() && !self.unflushed);
        assert_eq!(chunk.is_empty(), rest.is_empty());
        assert!(rest.starts_with(chunk), "the chunk has other bytes");
    }

    fn advance(&mut self, choices: &mut Choices<'_>) {
        let mut slices: Vec<IoSlice<'_>> = vec![IoSlice::new(&[]); choices.below(20)];
        let used: usize = self.batch.chunks_vectored(&mut slices);
        let ends: Vec<usize> = ends(&slices[..used], self.rest());
        assert!(used == slices.len() || ends[used] == self.rest().len());
        let count: usize = portion(choices, &ends).min(self.rest().len());
        self.batch.advance(count);
        self.taken += count;
        self.unflushed = false;
    }

    fn write(&mut self, choices: &mut Choices<'_>) {
        let mut socket = Socket {
            choices,
            rest: &self.expected[self.taken..],
            outcome: None,
        };
        let outcome = self.batch.write_to(&mut socket);
        assert_eq!(
            Some(outcome.as_ref().map_err(io::Error::kind).copied()),
            socket.outcome
        );
        self.unflushed = outcome.is_err();
        self.taken = self.expected.len() - socket.rest.len();
    }
}

/// The slices must be the next bytes. Returns 0, and the offset at which each of them ends.
fn ends(slices: &[IoSlice<'_>], rest: &[u8]) -> Vec<usize> {
    let mut ends: Vec<usize> = vec![0];
    let mut end: usize = 0;
    for slice in slices {
        assert!(!slice.is_empty(), "an empty slice");
        assert!(rest[end..].starts_with(slice), "a slice has other bytes");
        end += slice.len();
        ends.push(end);
    }
    ends
}

/// A count that stops near the end of a slice, or anywhere.
fn portion(choices: &mut Choices<'_>, ends: &[usize]) -> usize {
    match choices.one_in(4) {
        true => choices.any::<u16>().into(),
        false => choices.near(ends),
    }
}

/// The other end of one call of `write_to`.
struct Socket<'a, 'data> {
    choices: &'a mut Choices<'data>,
    rest: &'a [u8],
    /// What `write_to` must return, without a further call.
    outcome: Option<Result<(), ErrorKind>>,
}

impl io::Write for Socket<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        assert!(self.outcome.is_none() && !slices.is_empty());
        let ends: Vec<usize> = ends(slices, self.rest);
        let offered: usize = ends[slices.len()];
        let count: usize = match self.choices.below(8) {
            0..3 => offered,
            3..6 => portion(self.choices, &ends).min(offered),
            6 => return Err(ErrorKind::Interrupted.into()),
            _ => {
                let kind = self
                    .choices
                    .pick(&[ErrorKind::WouldBlock, ErrorKind::BrokenPipe]);
                self.outcome = Some(Err(kind));
                return Err(kind.into());
            }
        };
        if count == 0 {
            self.outcome = Some(Err(ErrorKind::WriteZero));
        }
        self.rest = &self.rest[count..];
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        assert!(self.outcome.is_none() && self.rest.is_empty());
        let outcome = self.choices.pick(&[Ok(()), Err(ErrorKind::WouldBlock)]);
        self.outcome = Some(outcome);
        Ok(outcome?)
    }
}
