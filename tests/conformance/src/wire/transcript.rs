//! What was said during one check, in its order and within bounds.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Display};
use std::time::Instant;

use amqp_wire::describe;

/// How many lines are kept: the first and the last of them.
const KEPT: usize = 200;
/// How many characters of a line are kept.
const LINE: usize = 1000;

/// Each line has the seconds since the start, with whom the suite talks, `>` for sent or `<` for received, and what.
/// `!` marks a rule that the observer has seen broken.
#[derive(Debug)]
pub(crate) struct Transcript {
    began: Instant,
    lines: RefCell<Vec<String>>,
    dropped: Cell<usize>,
}

impl Transcript {
    pub(crate) fn new() -> Self {
        Self {
            began: Instant::now(),
            lines: RefCell::default(),
            dropped: Cell::new(0),
        }
    }

    /// A line for each frame in these bytes, and one for the rest.
    pub(crate) fn bytes(&self, with: &dyn Display, direction: char, bytes: &[u8]) {
        for line in describe(bytes) {
            self.line(with, direction, &line);
        }
    }

    pub(crate) fn line(&self, with: &dyn Display, direction: char, what: &dyn Display) {
        let mut lines = self.lines.borrow_mut();
        if lines.len() == KEPT {
            lines.remove(KEPT / 2);
            self.dropped.set(self.dropped.get() + 1);
        }
        let at = self.began.elapsed().as_secs_f64();
        let mut line = format!("{at:8.4} {with} {direction} {what}");
        if let Some((end, _)) = line.char_indices().nth(LINE) {
            line = format!("{}...", &line[..end]);
        }
        lines.push(line);
    }
}

impl Display for Transcript {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, line) in self.lines.borrow().iter().enumerate() {
            if self.dropped.get() > 0 && at == KEPT / 2 {
                writeln!(f, "         {} lines left out", self.dropped.get())?;
            }
            writeln!(f, "{line}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(lines: usize) -> String {
        let record = Transcript::new();
        for at in 0..lines {
            record.line(&1, ' ', &format!("line {at}."));
        }
        record.to_string()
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
        let record = Transcript::new();
        record.line(&1, ' ', &"ä".repeat(10 * LINE));
        let transcript = record.to_string();
        assert_eq!(transcript.trim_end().chars().count(), LINE + 3);
    }

    #[test]
    fn frames_are_told_apart_and_the_rest_is_shown() {
        let record = Transcript::new();
        for bytes in [
            &b"AMQP\0\0\x09\x01"[..],
            b"\x08\0\0\0\0\0\0\xce\x08\0\0\0\0\0\0\xcenothing",
        ] {
            record.bytes(&1, '>', bytes);
        }
        let transcript = record.to_string();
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
