//! Collects the bytes to send to the peer.
//!
//! A [`Batch`] holds the frames that the transport writes next. Each channel also has a [`Backlog`], a queue of output
//! that is not yet in a batch. A body that needs several frames waits there, followed by the channel's later frames.

#![expect(
    clippy::arithmetic_side_effects,
    reason = "sums of lengths in memory; only what was added is subtracted"
)]

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, IoSlice};
use std::vec::Vec;

use bytes::{Buf, Bytes};

use crate::frame::{self, FRAME_END, FRAME_OVERHEAD};

/// Bodies of at least this many bytes are sent without being copied. Smaller bodies are copied into the frame buffer.
const MIN_SPLICE_LEN: usize = 4096;
/// The length in bytes at which a batch is full. `next_turn` returns `None` while the batch is full.
const FULL_BATCH_LEN: usize = 256 * 1024;
/// The maximum capacity in bytes that a frame buffer keeps after its batch has been sent.
const MAX_RETAINED_CAPACITY: usize = 1 << 20;

/// Frames to write to the transport. Large bodies are not copied into the frame buffer. They are stored separately, and
/// spliced in at their offsets when the batch is written.
///
/// A batch implements [`Buf`], so a transport can use partial and vectored writes.
#[derive(Default)]
pub struct Batch {
    frames: Vec<u8>,
    /// The number of bytes of `frames` that have been sent.
    sent: usize,
    /// Large bodies, each with the offset in `frames` at which it is inserted. Sorted by offset.
    spliced: VecDeque<(usize, Bytes)>,
    /// The total length of the bodies in `spliced`, in bytes.
    spliced_len: usize,
    /// Whether the transport has taken all bytes from `write_to`, but has failed to flush them.
    awaits_flush: bool,
}

impl Batch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Batch::default()
    }

    /// Whether all of the batch has been written. After [`write_to`](Self::write_to), that includes
    /// the flush.
    pub fn is_empty(&self) -> bool {
        !self.has_remaining() && !self.awaits_flush
    }

    /// Writes the rest of the batch to a blocking or non-blocking transport, and flushes it.
    ///
    /// # Errors
    /// The transport's error, such as [`WouldBlock`](io::ErrorKind::WouldBlock). What was not written stays in the batch.
    /// If only the flush has failed, the batch has no bytes left, but is not [empty](Self::is_empty) until another call succeeds.
    pub fn write_to(&mut self, mut transport: impl io::Write) -> io::Result<()> {
        while self.has_remaining() {
            let mut slices = [IoSlice::new(&[]); 16];
            let used: usize = self.chunks_vectored(&mut slices);
            match transport.write_vectored(slices.get(..used).unwrap_or_default()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.advance(count),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        let flushed: io::Result<()> = transport.flush();
        self.awaits_flush = flushed.is_err();
        flushed
    }

    /// Returns the frame buffer, and each large body with its offset in that buffer. Used for tracing.
    pub fn parts(&self) -> (&[u8], impl Iterator<Item = (usize, &[u8])>) {
        let spliced = self
            .spliced
            .iter()
            .map(|(offset, body)| (*offset, &body[..]));
        (&self.frames, spliced)
    }

    fn splice(&mut self, body: Bytes) {
        self.spliced_len += body.len();
        self.spliced.push_back((self.frames.len(), body));
    }

    /// Clears a completely sent batch, so that it can be reused.
    fn reset(&mut self) {
        self.frames.clear();
        self.frames.shrink_to(MAX_RETAINED_CAPACITY);
        self.sent = 0;
    }

    /// The bytes of `frames` to send before the next large body.
    #[expect(
        clippy::indexing_slicing,
        reason = "`sent` and the splice offsets are ascending offsets in `frames`"
    )]
    fn head(&self) -> &[u8] {
        let end = self
            .spliced
            .front()
            .map_or(self.frames.len(), |(at, _)| *at);
        &self.frames[self.sent..end]
    }
}

/// Does not show the bytes, because they can contain messages and passwords.
impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch")
            .field("remaining", &self.remaining())
            .field("spliced", &self.spliced.len())
            .finish_non_exhaustive()
    }
}

impl Buf for Batch {
    #[inline]
    fn remaining(&self) -> usize {
        self.frames.len() - self.sent + self.spliced_len
    }

    fn chunk(&self) -> &[u8] {
        match (self.head(), self.spliced.front()) {
            ([], Some((_, body))) => body,
            (head, _) => head,
        }
    }

    #[expect(
        clippy::indexing_slicing,
        reason = "`sent` and the splice offsets are ascending offsets in `frames`"
    )]
    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut used = 0;
        let mut from = self.sent;
        let ends = self.spliced.iter().map(|(at, body)| (*at, &body[..]));
        for (end, body) in ends.chain([(self.frames.len(), &[][..])]) {
            for piece in [&self.frames[from..end], body] {
                if !piece.is_empty() {
                    let Some(slice) = slices.get_mut(used) else {
                        return used;
                    };
                    *slice = IoSlice::new(piece);
                    used += 1;
                }
            }
            from = end;
        }
        used
    }

    /// # Panics
    /// If `count` is more than `remaining`, as [`Buf`] requires.
    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.remaining(), "advanced beyond the end");
        // An owner that advances the batch itself, or discards it, needs no reminder to flush.
        self.awaits_flush = false;
        while count > 0 {
            let head_bytes = count.min(self.head().len());
            self.sent += head_bytes;
            count -= head_bytes;
            if let Some((_, body)) = self.spliced.front_mut()
                && count > 0
            {
                let body_bytes = count.min(body.len());
                body.advance(body_bytes);
                self.spliced_len -= body_bytes;
                count -= body_bytes;
                if body.is_empty() {
                    self.spliced.pop_front();
                }
            }
        }
    }
}

/// The queued output of a channel that is sending a body of several frames. The backlog holds the rest of that body,
/// and all later frames of the channel.
#[derive(Default)]
pub struct Backlog {
    pieces: VecDeque<Piece>,
    bytes: usize,
    /// The number of reply bytes added since the backlog was last empty. See [`Outgoing::has_too_many_replies`].
    reply_bytes: usize,
}

enum Piece {
    /// Complete frames. If they start a message, `mark` is the id that the caller passed to [`Outgoing::content`].
    Frames { bytes: Vec<u8>, mark: Option<u64> },
    /// A body that has not been split into frames yet.
    Body(Bytes),
}

/// Does not show the bytes, because they can contain messages and passwords.
impl fmt::Debug for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backlog")
            .field("bytes", &self.bytes)
            .field("reply_bytes", &self.reply_bytes)
            .finish_non_exhaustive()
    }
}

impl Backlog {
    /// Whether the backlog is empty, in which case the channel's next frame goes directly into the batch.
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// The number of bytes that wait in the backlog.
    #[cfg(feature = "server")]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends encoded frames. Frames with a `mark` start a new piece, so that `pump` can report their offset.
    fn push_frames(&mut self, mark: Option<u64>, frames: &[u8]) {
        self.bytes += frames.len();
        match (mark, self.pieces.back_mut()) {
            (None, Some(Piece::Frames { bytes, .. })) => bytes.extend_from_slice(frames),
            _ => self.pieces.push_back(Piece::Frames {
                bytes: frames.to_vec(),
                mark,
            }),
        }
    }
}

/// The output buffer of a connection. It holds the bytes to send until the transport takes them.
///
/// The frames of all channels go into one [`Batch`], in the order in which they are added. A body that needs several
/// frames waits in the [`Backlog`] of its channel instead. The channels take turns to move one body frame into the
/// batch with [`pump`](Self::pump), so that a large message does not delay the other channels.
///
/// To write a batch, call [`first_turn`](Self::first_turn) once, then [`next_turn`](Self::next_turn) until it returns
/// `None`. Call [`pump`](Self::pump) for each channel that these functions return. Finally, call
/// [`hand_out`](Self::hand_out) to take the batch.
pub struct Outgoing {
    batch: Batch,
    /// The number of bytes in earlier batches.
    handed_out: u64,
    /// The number of bytes in all backlogs.
    backlogged: usize,
    /// The number of reply bytes in the batch. See [`has_too_many_replies`](Self::has_too_many_replies).
    reply_bytes: usize,
    /// The number of reply bytes in all backlogs.
    reply_bytes_backlogged: usize,
    /// The channels with a non-empty backlog, in the order in which they will be served.
    turns: VecDeque<u16>,
    /// The number of buffered bytes at which new messages must wait. See [`has_room`](Self::has_room).
    limit: usize,
    /// The number of buffered reply bytes above which the caller must stop reading from the peer.
    reply_limit: usize,
    frame_max: usize,
    /// True if new frames are dropped because [`seal`](Self::seal) has been called.
    sealed: bool,
    /// Bodies that are no longer needed, which are kept for the caller to drop outside of any lock.
    spent: Vec<Bytes>,
}

/// Does not show the bytes, because they can contain messages and passwords.
impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outgoing")
            .field("batch", &self.batch)
            .field("handed_out", &self.handed_out)
            .field("backlogged", &self.backlogged)
            .field("turns", &self.turns)
            .field("limit", &self.limit)
            .field("sealed", &self.sealed)
            .finish_non_exhaustive()
    }
}

impl Outgoing {
    /// Creates an empty output buffer. `limit` applies to all buffered bytes (see [`has_room`](Self::has_room)).
    /// `reply_limit` applies to buffered replies (see [`has_too_many_replies`](Self::has_too_many_replies)).
    pub fn new(limit: usize, reply_limit: usize) -> Self {
        Outgoing {
            batch: Batch::new(),
            handed_out: 0,
            backlogged: 0,
            reply_bytes: 0,
            reply_bytes_backlogged: 0,
            turns: VecDeque::new(),
            // With a limit of 0, even an empty buffer would have no room for a message.
            limit: limit.max(1),
            reply_limit,
            frame_max: frame::FRAME_MIN_SIZE as usize,
            sealed: false,
            spent: Vec::new(),
        }
    }

    /// Returns the bodies that are no longer needed. Take them regularly, and drop them without holding a lock, because
    /// dropping a body that was created with [`Bytes::from_owner`] can run application code.
    #[inline]
    pub fn bodies_to_drop(&mut self) -> &mut Vec<Bytes> {
        &mut self.spent
    }

    /// Whether [`bodies_to_drop`](Self::bodies_to_drop) contains bodies.
    #[inline]
    pub fn has_spent_bodies(&self) -> bool {
        !self.spent.is_empty()
    }

    /// Sets the largest frame size that the peer accepts. Call this function when `frame_max` has been negotiated. A
    /// value below [`FRAME_MIN_SIZE`](frame::FRAME_MIN_SIZE) is raised to that size, which every peer accepts.
    pub fn set_frame_max(&mut self, frame_max: u32) {
        self.frame_max = frame_max.max(frame::FRAME_MIN_SIZE) as usize;
    }

    /// Whether the buffered bytes are below the limit, so that another message may be added. Frames that are not part
    /// of a message may always be added, because replies must not wait for messages.
    ///
    /// If the body fits into one frame and `backlog` is empty, only the batch counts towards the limit. Such a message
    /// therefore does not wait for the large bodies of other channels.
    #[inline]
    pub fn has_room(&self, backlog: &Backlog, body_len: usize) -> bool {
        let bypasses_backlogs = || backlog.is_empty() && self.fits_a_frame(body_len);
        self.waiting() < self.limit || (self.batch.remaining() < self.limit && bypasses_backlogs())
    }

    fn fits_a_frame(&self, body_len: usize) -> bool {
        body_len + FRAME_OVERHEAD <= self.frame_max
    }

    /// Whether the buffered replies exceed `reply_limit`. Do not read from the peer while this is true. Otherwise a
    /// peer that sends requests without reading the replies could exhaust the memory.
    ///
    /// Every frame that is not part of a message counts as a reply. Messages do not count, because confirms must still
    /// be read while a large message is being sent. [`count_as_reply`](Self::count_as_reply) makes an exception for a
    /// message that the peer has requested. The result is always false after [`seal`](Self::seal), because no more
    /// replies are sent.
    pub fn has_too_many_replies(&self) -> bool {
        !self.sealed && self.reply_bytes + self.reply_bytes_backlogged > self.reply_limit
    }

    /// Whether the current batch is empty. The backlogs may still hold data.
    pub fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    /// Whether all backlogs are empty.
    pub fn backlogs_are_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// The number of bytes that wait in the batch and in the backlogs.
    pub fn waiting(&self) -> usize {
        self.batch.remaining() + self.backlogged
    }

    /// The total number of bytes in the batches that the caller has taken with [`hand_out`](Self::hand_out).
    pub fn handed_out(&self) -> u64 {
        self.handed_out
    }

    /// Returns the offset in the output stream of the next byte to be added to the batch.
    fn position(&self) -> u64 {
        self.handed_out + self.batch.remaining() as u64
    }

    /// Adds the complete frames that `write` appends for a channel. The frames go into the batch if the channel's
    /// backlog is empty, and to the end of the backlog otherwise.
    pub fn frames(&mut self, backlog: &mut Backlog, write: impl FnOnce(&mut Vec<u8>)) {
        if self.sealed {
            return;
        }
        let start = self.batch.frames.len();
        write(&mut self.batch.frames);
        let len = self.batch.frames.len() - start;
        if !backlog.is_empty() {
            self.move_to_backlog(backlog, None, start);
        }
        self.count_as_reply(backlog, len);
    }

    /// Counts `bytes` bytes of the message just added towards [`has_too_many_replies`](Self::has_too_many_replies).
    /// Call this function for a message that the peer has requested, for example with basic.get.
    #[inline]
    pub fn count_as_reply(&mut self, backlog: &mut Backlog, bytes: usize) {
        if backlog.is_empty() {
            self.reply_bytes += bytes;
        } else {
            backlog.reply_bytes += bytes;
            self.reply_bytes_backlogged += bytes;
        }
    }

    /// Adds frames directly to the batch. Use this function for frames that need not wait for a channel's backlog, such
    /// as frames on channel 0.
    pub fn write(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        if !self.sealed {
            self.write_even_if_sealed(write);
        }
    }

    /// Like [`write`](Self::write), but adds the frames even after [`seal`](Self::seal) has been called.
    pub fn write_even_if_sealed(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.batch.frames.len();
        write(&mut self.batch.frames);
        self.reply_bytes += self.batch.frames.len() - before;
    }

    /// Stops accepting frames. Frames that are added from now on are dropped, unless they are added with
    /// [`write_even_if_sealed`](Self::write_even_if_sealed). Call this function after connection.close, or when the
    /// transport has failed.
    pub fn seal(&mut self) {
        self.sealed = true;
    }

    /// Adds a message. `encode` must append the method frame and the header frame. `body` is split into as many frames
    /// as it needs.
    ///
    /// Returns the offset of the message's first byte in the output stream. Returns [`u64::MAX`] if the message has to
    /// wait in the channel's backlog. To learn the offset in that case, pass an id for the message as `mark`.
    /// [`pump`](Self::pump) later reports the id with the offset.
    ///
    /// After [`seal`](Self::seal), this function drops the message and returns [`u64::MAX`].
    #[inline]
    pub fn content(
        &mut self,
        channel: u16,
        backlog: &mut Backlog,
        mark: Option<u64>,
        encode: impl FnOnce(&mut Vec<u8>),
        body: &Bytes,
    ) -> u64 {
        if self.sealed {
            return u64::MAX;
        }
        let (start, batch_offset) = (self.position(), self.batch.frames.len());
        encode(&mut self.batch.frames);
        if !backlog.is_empty() {
            self.move_to_backlog(backlog, mark, batch_offset);
            self.add_body_to_backlog(backlog, body);
            return u64::MAX;
        }
        if self.fits_a_frame(body.len()) {
            self.body_frame(channel, body);
        } else {
            self.turns.push_back(channel);
            self.add_body_to_backlog(backlog, body);
        }
        start
    }

    /// Moves the last frames of the batch, from the offset `start` on, to the backlog.
    #[cold]
    fn move_to_backlog(&mut self, backlog: &mut Backlog, mark: Option<u64>, start: usize) {
        let frames = self.batch.frames.drain(start..);
        self.backlogged += frames.len();
        backlog.push_frames(mark, frames.as_slice());
    }

    #[cold]
    fn add_body_to_backlog(&mut self, backlog: &mut Backlog, body: &Bytes) {
        if !body.is_empty() {
            backlog.pieces.push_back(Piece::Body(body.clone()));
            backlog.bytes += body.len();
            self.backlogged += body.len();
        }
    }

    #[inline]
    fn body_frame(&mut self, channel: u16, body: &Bytes) {
        if body.is_empty() {
            return;
        }
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the body fits a frame, and frame_max has 32 bits"
        )]
        let prefix = frame::body_frame_prefix(channel, body.len() as u32);
        self.batch.frames.extend_from_slice(&prefix);
        if body.len() < MIN_SPLICE_LEN {
            self.batch.frames.extend_from_slice(body);
        } else {
            self.batch.splice(body.clone());
        }
        self.batch.frames.push(FRAME_END);
    }

    /// Moves the rest of a message that a channel has begun into the batch. Call this function before
    /// [`drop_backlog`](Self::drop_backlog) if another frame of the channel follows, such as close-ok.
    pub fn finish_body(&mut self, channel: u16, backlog: &mut Backlog) {
        while let Some(Piece::Body(_)) = backlog.pieces.front() {
            self.turns.retain(|other| *other != channel);
            self.pump(channel, backlog, |_, _| {});
        }
    }

    /// Drops the backlog of a channel that has closed.
    pub fn drop_backlog(&mut self, channel: u16, backlog: &mut Backlog) {
        self.backlogged -= backlog.bytes;
        self.reply_bytes_backlogged -= backlog.reply_bytes;
        let pieces = std::mem::take(backlog).pieces.into_iter();
        self.spent.extend(pieces.filter_map(|piece| match piece {
            Piece::Frames { .. } => None,
            Piece::Body(body) => Some(body),
        }));
        self.turns.retain(|other| *other != channel);
    }

    /// Returns the next channel that may [`pump`](Self::pump) its backlog, even if the batch is full. Call this
    /// function once per batch. That way the backlogs make progress with every batch, and small messages cannot delay a
    /// large message forever.
    pub fn first_turn(&mut self) -> Option<u16> {
        self.turns.pop_front()
    }

    /// Returns the next channel that may [`pump`](Self::pump) its backlog. Returns `None` if all backlogs are empty or
    /// the batch is full.
    pub fn next_turn(&mut self) -> Option<u16> {
        match self.batch.remaining() < FULL_BATCH_LEN {
            true => self.turns.pop_front(),
            false => None,
        }
    }

    /// Moves the next part of a channel's backlog into the batch. A part is either one body frame or a run of other
    /// frames. If the part starts a message that was passed to [`content`](Self::content) with a `mark`, calls
    /// `on_start` with that mark and the message's offset in the output stream.
    pub fn pump(&mut self, channel: u16, backlog: &mut Backlog, on_start: impl FnOnce(u64, u64)) {
        match backlog.pieces.pop_front() {
            Some(Piece::Frames { bytes, mark }) => {
                if let Some(mark) = mark {
                    on_start(mark, self.position());
                }
                backlog.bytes -= bytes.len();
                self.backlogged -= bytes.len();
                self.batch.frames.extend_from_slice(&bytes);
            }
            Some(Piece::Body(mut body)) => {
                let chunk = body.split_to(body.len().min(self.frame_max - FRAME_OVERHEAD));
                backlog.bytes -= chunk.len();
                self.backlogged -= chunk.len();
                self.body_frame(channel, &chunk);
                self.spent.push(chunk);
                if !body.is_empty() {
                    backlog.pieces.push_front(Piece::Body(body));
                }
            }
            None => {}
        }
        if backlog.is_empty() {
            self.reply_bytes += backlog.reply_bytes;
            self.reply_bytes_backlogged -= std::mem::take(&mut backlog.reply_bytes);
        } else {
            self.turns.push_back(channel);
        }
    }

    /// Drops the current batch. Call this function when the connection has ended, and also call
    /// [`drop_backlog`](Self::drop_backlog) for each channel.
    pub fn discard(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        self.spent
            .extend(batch.spliced.into_iter().map(|(_, body)| body));
        self.reply_bytes = 0;
    }

    /// Gives the current batch to the caller by swapping it with `out`, which must be empty. The caller then writes
    /// `out` to the transport.
    pub fn hand_out(&mut self, out: &mut Batch) {
        debug_assert!(
            !out.has_remaining(),
            "the previous batch must be written completely"
        );
        self.handed_out += self.batch.remaining() as u64;
        self.reply_bytes = 0;
        out.reset();
        std::mem::swap(out, &mut self.batch);
        out.awaits_flush = std::mem::take(&mut self.batch.awaits_flush);
    }
}

#[cfg(test)]
#[allow(
    clippy::arithmetic_side_effects,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests"
)]
mod tests;
