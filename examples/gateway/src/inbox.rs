//! The bytes that one side has sent, on their way to the other.

use amqp_codec::frame::{BODY, FRAME_OVERHEAD};
use amqp_codec::{Limits, Method, RawFrame};

const INITIAL_CAPACITY: usize = 4096;
/// The most that one read takes. The next read waits until the other side has taken it.
const CAPACITY_MAX: usize = 256 << 10;
/// The largest method or header that the gateway reads: RabbitMQ's default, and its tolerance.
const FRAME_MAX: u32 = 131_072 + 8;

/// ```text
/// 0 ..... written ..... passed ..... bytes.len()
///    sent       outgoing      unread
/// ```
#[derive(Default)]
pub(crate) struct Inbox {
    bytes: Vec<u8>,
    written: usize,
    /// Lies beyond the end while a body frame is arriving, so a body never waits here.
    passed: usize,
}

/// What the unread bytes begin with.
pub(crate) enum Next<'a> {
    Incomplete,
    Unreadable,
    /// The start of a body frame. The receiver checks the rest.
    Body {
        channel: u16,
        size: u32,
    },
    Frame(RawFrame<'a>),
}

impl Next<'_> {
    /// The length of the whole frame, or 0 if there is none.
    pub(crate) fn len(&self) -> usize {
        match self {
            Next::Incomplete | Next::Unreadable => 0,
            Next::Body { size, .. } => (*size as usize).saturating_add(FRAME_OVERHEAD),
            Next::Frame(frame) => frame.encoded_len(),
        }
    }
}

impl Inbox {
    /// Where to append received bytes. Call [`received`](Self::received) afterwards.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        if self.bytes.capacity() == 0 {
            self.bytes.reserve_exact(INITIAL_CAPACITY);
        }
        &mut self.bytes
    }

    /// Grows a buffer that a read has filled, so that only busy connections have large ones.
    pub(crate) fn received(&mut self) {
        let len = self.bytes.len();
        if len == self.bytes.capacity() {
            let room = CAPACITY_MAX.saturating_sub(len);
            self.bytes.reserve_exact(len.min(room));
        }
    }

    pub(crate) fn unread(&self) -> &[u8] {
        self.bytes.get(self.passed..).unwrap_or_default()
    }

    pub(crate) fn next(&self) -> Next<'_> {
        if let [BODY, c0, c1, s0, s1, s2, s3, ..] = *self.unread() {
            let channel = u16::from_be_bytes([c0, c1]);
            let size = u32::from_be_bytes([s0, s1, s2, s3]);
            return Next::Body { channel, size };
        }
        match RawFrame::parse(self.unread(), &Limits::server(FRAME_MAX)) {
            Ok(Some((frame, _))) => Next::Frame(frame),
            Ok(None) => Next::Incomplete,
            Err(_) => Next::Unreadable,
        }
    }

    /// Lets the next `len` bytes go to the other side.
    pub(crate) fn pass(&mut self, len: usize) {
        self.passed = self.passed.saturating_add(len);
    }

    pub(crate) fn pass_all(&mut self) {
        self.passed = self.bytes.len();
    }

    /// Drops the next `len` unread bytes.
    pub(crate) fn remove(&mut self, len: usize) {
        self.bytes.drain(self.passed..self.passed + len);
    }

    /// Sends a method of the gateway's own before the unread bytes. No body may be arriving.
    pub(crate) fn insert<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) {
        let frame = encode(channel, &method.into());
        let at = self.passed;
        self.passed += frame.len();
        self.bytes.splice(at..at, frame);
    }

    pub(crate) fn outgoing(&self) -> &[u8] {
        &self.bytes[self.written..self.passed.min(self.bytes.len())]
    }

    /// Records that the other side has taken the first `len` outgoing bytes.
    pub(crate) fn sent(&mut self, len: usize) {
        self.written += len;
        if self.outgoing().is_empty() {
            self.bytes.drain(..self.written);
            self.passed -= std::mem::take(&mut self.written);
        }
    }

    /// Whether all that has arrived was passed, and ends with a whole frame.
    pub(crate) fn is_between_frames(&self) -> bool {
        self.passed == self.bytes.len()
    }
}

pub(crate) fn encode(channel: u16, method: &Method<'_>) -> Vec<u8> {
    let mut frame = Vec::new();
    let encoded = method.encode_frame(channel, &mut frame);
    encoded.expect("a method that was decoded or is short fits a frame");
    frame
}
