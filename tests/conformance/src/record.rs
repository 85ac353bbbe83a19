//! What a check leaves to the runner, however it ends: transcripts, endings, names to delete, open connections.

use std::cell::{Cell, RefCell};
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Instant;

use amqp_codec::{Method, ProtocolHeader, ShortStr};
use amqp_wire::frames;
use bytes::Bytes;

use crate::basics::Usage;
use crate::ending::{Ended, Ending};
use crate::event::Event;
use crate::failure::Failure;
use crate::wire::Wire;

/// What the context and the connections of one check write down while it runs. The runner has it too, so that it
/// survives a check that fails, panics or runs out of time.
#[derive(Debug)]
pub(crate) struct Record {
    began: Instant,
    life: Rc<Life>,
    lines: RefCell<Lines>,
    connections: Cell<usize>,
    /// The broker accepted a connection of the check: it can have done something to the broker.
    reached: Cell<bool>,
    endings: RefCell<Vec<Ended>>,
    observed: RefCell<Option<String>>,
    pub(crate) usage: Usage,
    /// What to delete when the check is over.
    pub(crate) leftovers: RefCell<Vec<Leftover>>,
    /// Connections that the check gave up while they were open.
    pub(crate) open: RefCell<Vec<Wire>>,
}

/// When the broker last gave a sign of life, to whichever check.
#[derive(Debug)]
pub(crate) struct Life {
    /// It sent a frame.
    pub(crate) spoke: Cell<Instant>,
    /// It declared a queue. One that does not do this any more may still talk about channels.
    pub(crate) served: Cell<Instant>,
}

impl Life {
    pub(crate) fn new() -> Rc<Self> {
        let now = Cell::new(Instant::now());
        Rc::new(Self {
            spoke: now.clone(),
            served: now,
        })
    }
}

/// Something declared that outlives the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Leftover {
    Queue(ShortStr<'static>),
    Exchange(ShortStr<'static>),
}

#[derive(Debug, Default)]
struct Lines {
    text: Vec<String>,
    dropped: usize,
}

/// How many lines of a transcript are kept: the first and the last of them.
const KEPT: usize = 200;
/// How many characters of a line are kept.
const LINE: usize = 1000;

impl Record {
    pub(crate) fn new(life: Rc<Life>) -> Self {
        Self {
            began: Instant::now(),
            life,
            lines: RefCell::default(),
            connections: Cell::new(0),
            reached: Cell::new(false),
            endings: RefCell::default(),
            observed: RefCell::default(),
            usage: Usage::default(),
            leftovers: RefCell::default(),
            open: RefCell::default(),
        }
    }

    /// The number of a new connection.
    pub(crate) fn connection(&self) -> usize {
        self.connections.set(self.connections.get() + 1);
        self.connections.get()
    }

    /// The broker accepted a connection. That is no sign of life: a port forwarder does so too.
    pub(crate) fn accepted(&self) {
        self.reached.set(true);
    }

    pub(crate) fn reached(&self) -> bool {
        self.reached.get()
    }

    /// These bytes are about to be sent. Fails if the broker is known not to survive them.
    pub(crate) fn sent(&self, connection: usize, bytes: &Bytes) -> Result<(), Failure> {
        let (frames, rest) = frames(bytes);
        for frame in &frames {
            if let Some(method) = frame.method() {
                self.usage.sends(connection, frame.channel, &method)?;
            }
        }
        for frame in frames {
            self.line(connection, '>', &Event::Frame(frame));
        }
        match ProtocolHeader::parse(&rest).filter(|_| rest.len() == 8) {
            Some(header) => self.line(connection, '>', &Event::Protocol(header)),
            None if rest.is_empty() => {}
            None => {
                let shown = &rest[..rest.len().min(64)];
                let text = format!("{} bytes \"{}\"", rest.len(), shown.escape_ascii());
                self.line(connection, '>', &text);
            }
        }
        Ok(())
    }

    pub(crate) fn received(&self, connection: usize, event: &Event) {
        if let Event::Frame(frame) = event {
            let now = Instant::now();
            self.life.spoke.set(now);
            match frame.method() {
                Some(Method::QueueDeclareOk(_)) => self.life.served.set(now),
                Some(method) => self.usage.passes(connection, frame.channel, &method),
                None => {}
            }
        }
        self.line(connection, '<', event);
    }

    pub(crate) fn note(&self, connection: usize, note: &str) {
        self.line(connection, ' ', &note);
    }

    fn line(&self, connection: usize, direction: char, what: &dyn std::fmt::Display) {
        let mut lines = self.lines.borrow_mut();
        if lines.text.len() == KEPT {
            lines.text.remove(KEPT / 2);
            lines.dropped += 1;
        }
        let at = self.began.elapsed().as_secs_f64();
        let mut line = format!("{at:8.4} {connection} {direction} {what}");
        if let Some((end, _)) = line.char_indices().nth(LINE) {
            line.truncate(end);
            line.push_str("...");
        }
        lines.text.push(line);
    }

    /// The frames of all connections in their order: seconds, connection, `>` sent or `<` received, what.
    pub(crate) fn transcript(&self) -> String {
        let lines = self.lines.borrow();
        let mut out = String::new();
        for (at, line) in lines.text.iter().enumerate() {
            if lines.dropped > 0 && at == KEPT / 2 {
                let _ = writeln!(out, "         {} lines left out", lines.dropped);
            }
            let _ = writeln!(out, "{line}");
        }
        out
    }

    /// How a connection, or a channel of it, ended. A channel can end several times, a connection once.
    pub(crate) fn ended(&self, connection: usize, channel: u16, ending: Ending) {
        let mut endings = self.endings.borrow_mut();
        let over = |it: &Ended| it.connection == connection && it.channel == 0;
        if !endings.iter().any(over) {
            endings.push(Ended {
                connection,
                channel,
                ending,
            });
        }
    }

    /// The last ending of a connection or channel was what the check called for.
    pub(crate) fn called_for(&self, connection: usize, channel: u16) {
        let mut endings = self.endings.borrow_mut();
        let last = endings
            .iter_mut()
            .rev()
            .find(|it| it.connection == connection && it.channel == channel);
        if let Some(last) = last {
            last.ending = last.ending.called_for();
        }
    }

    /// The check has passed: it called for all that ended so far, whichever way it read that.
    pub(crate) fn passed(&self) {
        for ended in self.endings.borrow_mut().iter_mut() {
            ended.ending = ended.ending.called_for();
        }
    }

    pub(crate) fn endings(&self) -> Vec<Ended> {
        self.endings.borrow().clone()
    }

    pub(crate) fn observe(&self, what: String) {
        *self.observed.borrow_mut() = Some(what);
    }

    pub(crate) fn observed(&self) -> Option<String> {
        self.observed.borrow().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(lines: usize) -> String {
        let record = Record::new(Life::new());
        for at in 0..lines {
            record.note(1, &format!("line {at}."));
        }
        record.transcript()
    }

    #[test]
    fn a_long_transcript_keeps_both_ends() {
        assert!(!record(KEPT).contains("left out"));
        let transcript = record(KEPT + 50);
        assert_eq!(transcript.lines().count(), KEPT + 1);
        assert!(transcript.contains("50 lines left out"));
        for line in [0, KEPT / 2 - 1, KEPT / 2 + 50, KEPT + 49] {
            assert!(transcript.contains(&format!("line {line}.")), "{line}");
        }
        for line in [KEPT / 2, KEPT / 2 + 49] {
            assert!(!transcript.contains(&format!("line {line}.")), "{line}");
        }
    }

    #[test]
    fn a_long_line_is_cut() {
        let record = Record::new(Life::new());
        record.note(1, &"ä".repeat(10 * LINE));
        let transcript = record.transcript();
        assert_eq!(transcript.trim_end().chars().count(), LINE + 3);
    }

    #[test]
    fn frames_are_told_apart_and_the_rest_is_shown() {
        let record = Record::new(Life::new());
        for bytes in [
            &b"AMQP\0\0\x09\x01"[..],
            b"\x08\0\0\0\0\0\0\xce\x08\0\0\0\0\0\0\xcenothing",
        ] {
            assert_eq!(record.sent(1, &Bytes::from_static(bytes)), Ok(()));
        }
        let transcript = record.transcript();
        let lines: Vec<&str> = transcript
            .lines()
            .filter_map(|line| line.split_once("1 > ").map(|(_, what)| what))
            .collect();
        let expected = [
            "protocol header 0 0 9 1",
            "heartbeat",
            "heartbeat",
            "7 bytes \"nothing\"",
        ];
        assert_eq!(lines, expected);
    }
}
