//! What `Outgoing` must hold. The batch is plain bytes, and sizes are added up on demand.

use crate::model::{BODY, write_frame};
use std::collections::VecDeque;

/// The channels in use. Elsewhere, a channel is an index into this list.
pub const NUMBERS: [u16; 4] = [1, 2, 0x0102, u16::MAX];
/// The bytes of a frame around its payload.
const OVERHEAD: usize = 8;
pub const FRAME_MIN: usize = 4096;
/// A body frame with this many bytes of payload, or more, refers to the body and does not copy it.
pub const LARGE_BODY: usize = 4096;
pub const FULL_BATCH: usize = 256 * 1024;

#[derive(Default)]
pub struct Model {
    pub limit: usize,
    pub reply_limit: usize,
    pub frame_max: usize,
    pub sealed: bool,
    pub handed_out: u64,
    pub batch: Contents,
    pub channels: [Channel; NUMBERS.len()],
    /// The channels that have a backlog, the next one first.
    pub turns: VecDeque<usize>,
}

/// The contents of a batch.
#[derive(Default)]
pub struct Contents {
    pub bytes: Vec<u8>,
    /// The payloads among the bytes that must not have been copied.
    pub large_bodies: Vec<&'static [u8]>,
    pub replies: usize,
}

#[derive(Default)]
pub struct Channel {
    pub backlog: VecDeque<Item>,
    /// They count for the batch once the backlog is empty.
    replies: usize,
}

#[derive(Clone, Copy)]
pub enum Item {
    /// Encoded frames, and the mark of the message that they begin.
    Frames(&'static [u8], Option<u64>),
    Body(&'static [u8]),
}

impl Model {
    pub fn payload_max(&self) -> usize {
        self.frame_max - OVERHEAD
    }

    pub fn waiting(&self) -> usize {
        let items = self.channels.iter().flat_map(|channel| &channel.backlog);
        let lengths = items.map(|(Item::Frames(bytes, _) | Item::Body(bytes))| bytes.len());
        self.batch.bytes.len() + lengths.sum::<usize>()
    }

    pub fn replies(&self) -> usize {
        let backlogged = self.channels.iter().map(|channel| channel.replies);
        self.batch.replies + backlogged.sum::<usize>()
    }

    pub fn has_backlog(&self, channel: usize) -> bool {
        !self.channels[channel].backlog.is_empty()
    }

    pub fn has_room(&self, channel: usize, body_len: usize) -> bool {
        let counted: usize = match self.has_backlog(channel) || body_len > self.payload_max() {
            true => self.waiting(),
            false => self.batch.bytes.len(),
        };
        counted == 0 || counted < self.limit
    }

    fn position(&self) -> u64 {
        self.handed_out + self.batch.bytes.len() as u64
    }

    pub fn write(&mut self, frames: &[u8]) {
        self.batch.bytes.extend_from_slice(frames);
        self.batch.replies += frames.len();
    }

    pub fn frames(&mut self, channel: usize, frames: &'static [u8]) {
        match (self.sealed, self.has_backlog(channel)) {
            (true, _) => {}
            (false, false) => self.write(frames),
            (false, true) => {
                let Channel { backlog, replies } = &mut self.channels[channel];
                backlog.push_back(Item::Frames(frames, None));
                *replies += frames.len();
            }
        }
    }

    pub fn count_as_reply(&mut self, channel: usize, len: usize) {
        match self.has_backlog(channel) {
            true => self.channels[channel].replies += len,
            false => self.batch.replies += len,
        }
    }

    /// Returns the offset of the message, if it begins at once.
    pub fn content(
        &mut self,
        channel: usize,
        mark: Option<u64>,
        head: &'static [u8],
        body: &'static [u8],
    ) -> Option<u64> {
        if self.sealed {
            return None;
        }
        if self.has_backlog(channel) {
            let backlog = &mut self.channels[channel].backlog;
            backlog.push_back(Item::Frames(head, mark));
            backlog.extend((!body.is_empty()).then_some(Item::Body(body)));
            return None;
        }
        let offset: u64 = self.position();
        self.batch.bytes.extend_from_slice(head);
        if body.len() > self.payload_max() {
            self.channels[channel].backlog.push_back(Item::Body(body));
            self.turns.push_back(channel);
        } else if !body.is_empty() {
            self.batch.body_frame(channel, body);
        }
        Some(offset)
    }

    /// Moves one body frame, or the frames up to the next body or mark. Returns the mark and the
    /// offset of a message that begins.
    pub fn pump(&mut self, channel: usize) -> Option<(u64, u64)> {
        let (offset, payload_max) = (self.position(), self.payload_max());
        let Channel { backlog, replies } = &mut self.channels[channel];
        let mut begun: Option<(u64, u64)> = None;
        match backlog.pop_front().expect("only a backlog has a turn") {
            Item::Body(body) if body.len() > payload_max => {
                self.batch.body_frame(channel, &body[..payload_max]);
                backlog.push_front(Item::Body(&body[payload_max..]));
            }
            Item::Body(body) => self.batch.body_frame(channel, body),
            Item::Frames(frames, mark) => {
                begun = mark.map(|mark| (mark, offset));
                self.batch.bytes.extend_from_slice(frames);
                while let Some(&Item::Frames(frames, None)) = backlog.front() {
                    self.batch.bytes.extend_from_slice(frames);
                    backlog.pop_front();
                }
            }
        }
        self.turns.retain(|other| *other != channel);
        match backlog.is_empty() {
            true => self.batch.replies += std::mem::take(replies),
            false => self.turns.push_back(channel),
        }
        begun
    }

    pub fn finish_body(&mut self, channel: usize) {
        while let Some(Item::Body(_)) = self.channels[channel].backlog.front() {
            self.pump(channel);
        }
    }

    pub fn drop_backlog(&mut self, channel: usize) {
        self.channels[channel] = Channel::default();
        self.turns.retain(|other| *other != channel);
    }

    pub fn hand_out(&mut self) -> Contents {
        self.handed_out = self.position();
        std::mem::take(&mut self.batch)
    }
}

impl Contents {
    fn body_frame(&mut self, channel: usize, payload: &'static [u8]) {
        let frame: Vec<u8> = write_frame(BODY, NUMBERS[channel], payload);
        self.bytes.extend(frame);
        if payload.len() >= LARGE_BODY {
            self.large_bodies.push(payload);
        }
    }
}
