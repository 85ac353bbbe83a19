//! Cuts what one side sent into frames, and counts the bytes that belong to no whole frame.

use std::mem;

use amqp_codec::{DecodeError, DecodeErrorKind, Limits, ProtocolHeader, RawFrame, frame};

use crate::search::begun_frame;
use crate::{Kind, other_protocol};

/// A size field above this is more likely damaged than true.
const LARGEST_BELIEVED: usize = 16 << 20;

#[derive(Debug, Default)]
pub(crate) struct Framer {
    /// The start of a frame.
    buffer: Vec<u8>,
    /// The bytes to pass over before `state` applies.
    skip: u64,
    /// Whether a search gave up on those bytes. Otherwise they are the rest of a reported frame.
    skips_unknown: bool,
    state: State,
    /// The bytes since the last frame, and how many of them the capture lacks.
    skipped: u64,
    missing: u64,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// Where the next frame begins is not known.
    #[default]
    Lost,
    /// A frame begins here.
    Frames,
    /// The rest of the stream is TLS, AMQP 1.0 or AMQP 0-10.
    Unreadable,
}

impl Framer {
    pub(crate) fn unreadable() -> Self {
        Self {
            state: State::Unreadable,
            ..Self::default()
        }
    }

    pub(crate) fn memory(&self) -> usize {
        self.buffer.len()
    }

    pub(crate) fn needs_search(&self) -> bool {
        self.state == State::Lost && self.skip == 0
    }

    pub(crate) fn go_on(&mut self, skip: usize, state: State) {
        if self.state != State::Unreadable {
            (self.skip, self.state) = (skip as u64, state);
            self.skips_unknown = skip > 0;
        }
    }

    /// Forgets the bytes so far, because the stream begins only with the next one.
    pub(crate) fn restart(&mut self) {
        if self.state != State::Unreadable {
            *self = Self::default();
            self.state = State::Frames;
        }
    }

    /// Takes the next bytes. Returns those that need a search.
    pub(crate) fn bytes(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
        mut emit: impl FnMut(Kind<'_>),
    ) -> Vec<u8> {
        let skip = self.skip.min(bytes.len() as u64);
        self.pass_over(skip, &mut emit);
        let mut buffer = mem::take(&mut self.buffer);
        buffer.extend_from_slice(&bytes[skip as usize..]);
        let mut rest = buffer.as_slice();
        while self.state == State::Frames {
            let mut invalid: usize = 0;
            let (kind, length) = match ProtocolHeader::parse(rest) {
                Some(header) => {
                    if other_protocol(header).is_some() {
                        self.state = State::Unreadable;
                    }
                    (Kind::ProtocolHeader(header), header.to_bytes().len())
                }
                None if ProtocolHeader::is_prefix(rest) => break,
                None => match RawFrame::parse(rest, limits) {
                    Ok(Some((frame, length))) => (Kind::Frame(frame), length),
                    Ok(None) => break,
                    Err(error) => {
                        match trusted_length(rest, &error, limits) {
                            Some(length) => invalid = length,
                            None => self.state = State::Lost,
                        }
                        (Kind::Invalid(error), 0)
                    }
                },
            };
            self.take_skipped().map(&mut emit);
            emit(kind);
            let passed: usize = invalid.min(rest.len());
            self.skipped += passed as u64;
            self.skip += (invalid - passed) as u64;
            rest = &rest[length + passed..];
        }
        // A copy gives back the memory of a large frame.
        if rest.len() < buffer.len() {
            buffer = rest.to_vec();
        }
        match self.state {
            State::Lost => return buffer,
            State::Frames => self.buffer = buffer,
            State::Unreadable => {}
        }
        Vec::new()
    }

    /// Takes a gap. One that ends within the current frame needs no search, because the frame's size is known.
    pub(crate) fn gap(&mut self, length: u64, mut emit: impl FnMut(Kind<'_>)) {
        if self.state == State::Unreadable {
            return;
        }
        self.drop_frame(&mut emit);
        self.missing += length;
        self.pass_over(length, emit);
    }

    fn pass_over(&mut self, length: u64, mut emit: impl FnMut(Kind<'_>)) {
        if self.skips_unknown || length > self.skip {
            emit(Kind::Gap);
        }
        self.skipped += length;
        match self.skip.checked_sub(length) {
            Some(skip) => self.skip = skip,
            None => self.go_on(0, State::Lost),
        }
        self.skips_unknown &= self.skip > 0;
    }

    /// Gives up the frame that has begun.
    pub(crate) fn drop_frame(&mut self, mut emit: impl FnMut(Kind<'_>)) {
        let begun = mem::take(&mut self.buffer);
        self.skipped += begun.len() as u64;
        match begun_frame(&begun) {
            _ if begun.is_empty() => {}
            Some((start, _)) if begun.len() >= frame::FRAME_OVERHEAD => {
                self.skip = frame::needed(&begun) as u64;
                emit(Kind::Cut(start));
            }
            _ => {
                self.state = State::Lost;
                emit(Kind::Gap);
            }
        }
    }

    /// Ends the stream. An unfinished frame hides nothing here, since the peer lacks its end too.
    pub(crate) fn end(&mut self, emit: impl FnMut(Kind<'_>)) {
        self.drop_frame(|_| {});
        self.take_skipped().map(emit);
    }

    /// Says how much was skipped since the last frame, if anything.
    fn take_skipped(&mut self) -> Option<Kind<'static>> {
        let (bytes, missing) = (mem::take(&mut self.skipped), mem::take(&mut self.missing));
        (bytes > 0).then_some(Kind::Skipped { bytes, missing })
    }
}

/// The length of the invalid frame at the start of `bytes`, if its size field looks right, so that no search is needed.
fn trusted_length(bytes: &[u8], error: &DecodeError, limits: &Limits) -> Option<usize> {
    let prefix: &[u8] = bytes.get(..frame::FRAME_OVERHEAD - 1)?;
    let length: usize = frame::needed(prefix).saturating_add(prefix.len());
    let looks_right: bool = match error.kind {
        DecodeErrorKind::FrameTooLarge { .. } => length <= LARGEST_BELIEVED,
        DecodeErrorKind::BadFrameEnd(_) => RawFrame::parse(bytes.get(length..)?, limits).is_ok(),
        _ => false,
    };
    looks_right.then_some(length)
}
