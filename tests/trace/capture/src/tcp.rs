//! Puts the segments of one connection in order. The two ends are the sides 0 and 1.
//!
//! A segment also waits for the bytes that it acknowledges, so that a reply comes after its request.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::segment::Segment;
use crate::{SEGMENT_COST, WAIT, WAIT_BYTES};

/// The next part of what one side sent.
#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) side: usize,
    pub(crate) time: Duration,
    pub(crate) part: Part,
}

#[derive(Debug)]
pub(crate) enum Part {
    Bytes(Vec<u8>),
    /// So many bytes are not in the capture.
    Gap(u64),
    /// The other side has answered bytes that the capture lacks, or has too late.
    Overtaken,
    Closed,
}

#[derive(Debug, Default)]
pub(crate) struct Tcp {
    sides: [Side; 2],
    /// The number of segments so far.
    arrivals: u64,
    /// The cost of all held segments, in bytes.
    held: usize,
    reset: bool,
}

/// A position is a sequence number that does not wrap around.
#[derive(Debug, Default)]
struct Side {
    /// The first sequence number that was seen.
    first: Option<u32>,
    /// The position of the next byte to pass on.
    next: i64,
    /// The position up to which the answers of the other side were passed on ahead of the bytes.
    overtaken: i64,
    /// The first and the last acknowledgement that this side sent.
    first_ack: Option<u32>,
    ack: Option<u32>,
    closed: bool,
    /// By position and arrival.
    held: BTreeMap<(i64, u64), Held>,
}

#[derive(Debug)]
struct Held {
    time: Duration,
    ack: Option<u32>,
    bytes: Vec<u8>,
    cut: u32,
    closes: bool,
}

impl Side {
    /// The position nearest to `next` that has this sequence number.
    fn position(&self, sequence: u32) -> i64 {
        self.next + i64::from(sequence.wrapping_sub(self.next as u32) as i32)
    }
}

impl Tcp {
    /// Whether the segment begins another connection between the same ports.
    pub(crate) fn is_replaced_by(&self, side: usize, segment: &Segment<'_>) -> bool {
        let first = self.sides[side].first;
        let is_other = first.is_some_and(|first| first != segment.sequence);
        segment.syn && segment.ack.is_none() && (is_other || self.is_closed())
    }

    pub(crate) fn has_begun(&self, side: usize) -> bool {
        self.sides[side].first.is_some()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.reset || self.sides.iter().all(|side| side.closed)
    }

    /// Whether the other side has received more of this side than was passed on.
    pub(crate) fn lacks_end_of(&self, side: usize) -> bool {
        self.sides[1 - side]
            .ack
            .is_some_and(|ack| self.lacks(side, ack))
    }

    fn lacks(&self, side: usize, ack: u32) -> bool {
        let (own, other) = (&self.sides[side], &self.sides[1 - side]);
        match own.first {
            Some(_) => !own.closed && own.position(ack) > own.next,
            // A filter such as `dst port 5672` leaves out a whole direction.
            None => other.first_ack != Some(ack),
        }
    }

    pub(crate) fn memory(&self) -> usize {
        self.held
    }

    pub(crate) fn add(&mut self, side: usize, time: Duration, segment: &Segment<'_>) {
        let side = &mut self.sides[side];
        side.ack = segment.ack.or(side.ack);
        side.first_ack = side.first_ack.or(segment.ack);
        self.reset |= segment.reset;
        if segment.is_empty() || side.closed {
            return;
        }
        if side.first.is_none() {
            side.first = Some(segment.sequence);
            side.next = segment.sequence.into();
            side.overtaken = side.next;
        }
        let held = Held {
            time,
            ack: segment.ack,
            bytes: segment.bytes.to_vec(),
            cut: segment.cut,
            closes: segment.fin || segment.reset,
        };
        self.arrivals += 1;
        self.held += held.bytes.len() + SEGMENT_COST;
        let position = side.position(segment.sequence);
        side.held.insert((position, self.arrivals), held);
    }

    /// When the next segment will have waited long enough.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        (0..2).filter_map(|side| self.deadline_of(side)).min()
    }

    fn deadline_of(&self, side: usize) -> Option<Duration> {
        let (own, other) = (&self.sides[side], &self.sides[1 - side]);
        let (&(position, _), held) = own.held.first_key_value()?;
        // Bytes that the other side has not received will be sent again, however long that takes.
        let received = other.ack.map_or(position, |ack| own.position(ack));
        (position <= own.next.max(received)).then_some(held.time + WAIT)
    }

    /// Passes on what is in order, and what has waited long enough. Nothing waits if `now` is `Duration::MAX`.
    pub(crate) fn release(&mut self, now: Duration, mut take: impl FnMut(Piece)) {
        loop {
            let is_due = |side| {
                let deadline = self.deadline_of(side).unwrap_or(Duration::MAX);
                deadline <= now || self.held > WAIT_BYTES
            };
            let in_order = self.earliest(|side| self.is_in_order(side));
            let Some(side) = in_order.or_else(|| self.earliest(is_due)) else {
                return;
            };
            self.release_first(side, &mut take);
        }
    }

    /// The side whose first held segment arrived first, among those that pass a test.
    fn earliest(&self, test: impl Fn(usize) -> bool) -> Option<usize> {
        let arrival = |side: usize| Some((self.sides[side].held.first_key_value()?.0.1, side));
        let sides = (0..2).filter(|&side| test(side));
        sides.filter_map(arrival).min().map(|(_, side)| side)
    }

    fn is_in_order(&self, side: usize) -> bool {
        let (own, other) = (&self.sides[side], &self.sides[1 - side]);
        own.held.first_key_value().is_some_and(|(key, held)| {
            let is_ahead = held.ack.is_some_and(|ack| self.lacks(1 - side, ack));
            key.0 <= own.next && !(is_ahead && other.first.is_some())
        })
    }

    fn release_first(&mut self, side: usize, take: &mut impl FnMut(Piece)) {
        let own = &mut self.sides[side];
        let Some(((start, _), mut held)) = own.held.pop_first() else {
            return;
        };
        self.held -= held.bytes.len() + SEGMENT_COST;
        if own.closed {
            return;
        }
        let time = held.time;
        if let Some(ack) = held.ack.filter(|&ack| self.lacks(1 - side, ack)) {
            let (side, part) = (1 - side, Part::Overtaken);
            self.sides[side].overtaken = self.sides[side].position(ack);
            take(Piece { side, time, part });
        }
        let own: &mut Side = &mut self.sides[side];
        let mut take = |part| take(Piece { side, time, part });
        let captured = start + held.bytes.len() as i64;
        let end = captured + i64::from(held.cut);
        if start > own.next {
            take(Part::Gap(start.abs_diff(own.next)));
            own.next = start;
        }
        if captured > own.next {
            held.bytes.drain(..(own.next - start) as usize);
            take(Part::Bytes(held.bytes));
            if own.next < own.overtaken {
                take(Part::Overtaken);
            }
            own.next = captured;
        }
        if end > own.next {
            take(Part::Gap(end.abs_diff(own.next)));
            own.next = end;
        }
        if held.closes {
            take(Part::Closed);
            own.closed = true;
        }
    }
}
