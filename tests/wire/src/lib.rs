//! What the conformance suite and the test harness share to talk in raw frames. It reads whatever
//! the other side sends, valid or not, puts messages together, and describes frames for
//! transcripts. The suite makes failures of what is unexpected, and the harness makes panics.

mod content;
mod event;
mod login;

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::time::Duration;

use amqp_codec::{Limits, OwnedFrame, ProtocolHeader, frame};
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::{Instant, timeout};

pub use content::{BadContent, Channels, read_content};
pub use event::{Event, write_frame};
pub use login::plain_login;

/// A stream that is read as [`Event`]s. All reading is cancel-safe.
///
/// The methods that read call `heard` for each event when it arrives, with the bytes that are not parsed yet.
#[derive(Debug)]
pub struct Framed<S> {
    /// The stream, to write to.
    pub stream: S,
    /// A frame beyond them is [`Event::Malformed`].
    pub limits: Limits,
    /// How many frames may wait for their turn. The next one is returned, wanted or not.
    pub aside_max: usize,
    /// How many more bytes may be read. Then the stream ends with [`ErrorKind::QuotaExceeded`].
    pub quota: u64,
    input: BytesMut,
    aside: VecDeque<OwnedFrame>,
    /// The end of the connection, which is returned again to whoever asks again.
    end: Option<Event>,
    /// The other side sent bytes that are not a frame. What follows cannot be split into frames.
    garbled: bool,
}

impl<S: AsyncRead + Unpin> Framed<S> {
    /// Reads from this stream.
    pub fn new(stream: S, limits: Limits) -> Self {
        Self {
            stream,
            limits,
            aside_max: usize::MAX,
            quota: u64::MAX,
            input: BytesMut::new(),
            aside: VecDeque::new(),
            end: None,
            garbled: false,
        }
    }

    /// The frames that were not wanted so far, in their order.
    pub fn aside(&self) -> &VecDeque<OwnedFrame> {
        &self.aside
    }

    /// The bytes that are not parsed. After [`Event::Malformed`], they are what is no frame.
    pub fn unparsed(&self) -> &[u8] {
        &self.input
    }

    /// The next event, or [`Event::Silence`] if nothing is received for this long.
    pub async fn next_within(
        &mut self,
        patience: Duration,
        heard: impl FnMut(&Event, &[u8]),
    ) -> Event {
        match self.aside.pop_front() {
            Some(frame) => Event::Frame(frame),
            None => self.read_within(patience, heard).await,
        }
    }

    /// The next frame that is `wanted`, or the next event that is no frame. Heartbeats are left out, and other frames
    /// wait for their turn.
    pub async fn next_where(
        &mut self,
        patience: Duration,
        wanted: impl Fn(&OwnedFrame) -> bool,
        mut heard: impl FnMut(&Event, &[u8]),
    ) -> Event {
        if let Some(at) = self.aside.iter().position(&wanted)
            && let Some(frame) = self.aside.remove(at)
        {
            return Event::Frame(frame);
        }
        let deadline = Instant::now() + patience;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.read_within(left, &mut heard).await {
                // What has arrived is read after the deadline too, but not heartbeats for ever.
                Event::Frame(frame) if frame.kind == frame::HEARTBEAT => {
                    if left.is_zero() {
                        return Event::Silence(patience);
                    }
                }
                Event::Frame(frame) if !wanted(&frame) && self.aside.len() < self.aside_max => {
                    self.aside.push_back(frame);
                }
                Event::Silence(_) => return Event::Silence(patience),
                event => return event,
            }
        }
    }

    async fn read_within(
        &mut self,
        patience: Duration,
        mut heard: impl FnMut(&Event, &[u8]),
    ) -> Event {
        if let Some(end) = &self.end {
            return end.clone();
        }
        let event = timeout(patience, self.read())
            .await
            .unwrap_or(Event::Silence(patience));
        heard(&event, &self.input);
        if event.is_end() {
            self.end = Some(event.clone());
        }
        event
    }

    async fn read(&mut self) -> Event {
        loop {
            if let Some(event) = self.parse() {
                return event;
            }
            if self.quota == 0 {
                return Event::Reset(ErrorKind::QuotaExceeded);
            }
            match self.stream.read_buf(&mut self.input).await {
                Ok(0) => return Event::Eof,
                Ok(read) => self.quota = self.quota.saturating_sub(read as u64),
                Err(error) => return Event::Reset(error.kind()),
            }
        }
    }

    fn parse(&mut self) -> Option<Event> {
        if self.garbled {
            self.input.clear();
            return None;
        }
        if !self.input.is_empty() && ProtocolHeader::is_prefix(&self.input) {
            let header = ProtocolHeader::parse(&self.input)?;
            let _ = self.input.split_to(8);
            return Some(Event::Protocol(header));
        }
        match OwnedFrame::split_from(&mut self.input, &self.limits) {
            Ok(frame) => frame.map(Event::Frame),
            Err(error) => {
                self.garbled = true;
                Some(Event::Malformed(error))
            }
        }
    }
}

/// Splits `bytes` into complete frames and the rest.
pub fn frames(bytes: &[u8]) -> (Vec<OwnedFrame>, BytesMut) {
    let mut rest = BytesMut::from(bytes);
    let next = || OwnedFrame::split_from(&mut rest, &Limits::UNLIMITED).ok()?;
    (std::iter::from_fn(next).collect(), rest)
}

/// A line of a transcript for each frame in `bytes`, and one for the rest.
pub fn describe(bytes: &[u8]) -> impl Iterator<Item = String> {
    let (frames, rest): (Vec<OwnedFrame>, BytesMut) = frames(bytes);
    let last: Option<String> = match ProtocolHeader::parse(&rest).filter(|_| rest.len() == 8) {
        Some(header) => Some(Event::Protocol(header).to_string()),
        None if rest.is_empty() => None,
        None => {
            let shown: &[u8] = &rest[..rest.len().min(64)];
            Some(format!("{} bytes \"{}\"", rest.len(), shown.escape_ascii()))
        }
    };
    frames
        .into_iter()
        .map(|frame| Event::Frame(frame).to_string())
        .chain(last)
}
