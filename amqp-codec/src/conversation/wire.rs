//! One connection: its input and output, and the transcript and the observer of both directions.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;
use core::time::Duration;

use crate::frame::FRAME_OVERHEAD;
use crate::observer::{Event, Observer, Side};
use crate::{Assembler, Frame, Method, MethodId, ShortStr, Table};

/// The largest frame that a peer proposes, accepts as a proposal, or fills.
pub(super) const FRAME_MAX: u32 = 131_072;
/// The capability by which the generated server tells the generated client that it has no queues.
pub(super) const NO_QUEUES: &str = "made_up_messages";
/// The transcript keeps this many lines, each of at most `LINE_MAX` characters.
const LINES: usize = 4096;
const LINE_MAX: usize = 300;

pub(super) struct Wire {
    connection: usize,
    pub(super) is_open: bool,
    /// An incomplete frame.
    pub(super) input: Vec<u8>,
    pub(super) received: usize,
    pub(super) contents: BTreeMap<u16, Assembler<Method<'static>>>,
    pub(super) output: Vec<u8>,
    pub(super) frame_max: u32,
    /// The peer has sent connection.close, so it may only send close-ok.
    pub(super) is_closing: bool,
    /// The peer's side.
    pub(super) side: Side,
    pub(super) observer: Observer,
    /// What the observer has reported, and nobody has judged yet.
    pub(super) events: Vec<Event>,
    pub(super) lines: VecDeque<String>,
}

impl Wire {
    pub(super) fn new(side: Side, connection: usize) -> Self {
        Self {
            connection,
            is_open: true,
            input: Vec::new(),
            received: 0,
            contents: BTreeMap::new(),
            output: Vec::new(),
            frame_max: FRAME_MAX,
            is_closing: false,
            side,
            observer: Observer::new(),
            events: Vec::new(),
            lines: VecDeque::new(),
        }
    }

    /// The most bytes that the peer puts into a body frame.
    pub(super) fn body_max(&self) -> usize {
        self.frame_max.min(FRAME_MAX) as usize - FRAME_OVERHEAD
    }

    pub(super) fn method<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) {
        let method = method.into();
        let id = method.id();
        if id == MethodId::CONNECTION_CLOSE_OK {
            self.is_closing = false;
        }
        self.frame(&Frame::Method { channel, method });
        self.is_closing |=
            id == MethodId::CONNECTION_CLOSE_OK || (channel, id) == (0, MethodId::CONNECTION_CLOSE);
    }

    pub(super) fn frame(&mut self, frame: &Frame<'_>) {
        if !self.is_closing {
            self.bytes(&encoded(frame), described(frame));
            self.observe(self.side, frame);
        }
    }

    pub(super) fn bytes(&mut self, bytes: &[u8], meaning: impl Display) {
        self.output.extend_from_slice(bytes);
        self.note(self.side, meaning);
    }

    pub(super) fn heard(&mut self, what: impl Display) {
        self.note(self.other_side(), what);
    }

    pub(super) fn observe(&mut self, side: Side, frame: &Frame<'_>) {
        self.events
            .extend(self.observer.observe(side, frame, Duration::ZERO));
    }

    pub(super) fn other_side(&self) -> Side {
        match self.side {
            Side::Client => Side::Server,
            Side::Server => Side::Client,
        }
    }

    pub(super) fn note(&mut self, who: impl Display, what: impl Display) {
        if self.lines.len() == LINES {
            self.lines.pop_front();
        }
        let line: String = match self.connection {
            0 => format!("{who}: {what}"),
            connection => format!("{who} {connection}: {what}"),
        };
        self.lines.push_back(line.chars().take(LINE_MAX).collect());
    }
}

/// A header has the message's id before the other properties, since a long line loses its end.
pub(super) fn described(frame: &Frame<'_>) -> String {
    let mut rest: Frame<'_> = frame.clone();
    if let Frame::Header { header, .. } = &mut rest
        && let Some(id) = header.properties.message_id.take()
    {
        return format!("{rest:#}").replacen("header", &format!("header message_id={id:?}"), 1);
    }
    format!("{frame:#}")
}

pub(super) fn encoded(frame: &Frame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    // This cannot fail: a vector has room, and no frame comes near 4 GiB.
    let _ = frame.encode(&mut bytes);
    bytes
}

pub(super) fn name(text: impl Display) -> ShortStr<'static> {
    ShortStr::cut(&format!("{text}")).into_owned()
}

/// Whether the properties of a client or a server announce an extension.
pub(super) fn is_capable(properties: &Table<'_>, extension: &str) -> bool {
    let capabilities = properties.get_table("capabilities");
    capabilities.is_some_and(|table| table.get_bool(extension) == Some(true))
}
