//! One connection. While one side does not know where its next frame begins, the pieces of both sides wait in one
//! queue, so that they keep their order.

use std::collections::VecDeque;
use std::mem;
use std::net::SocketAddr;
use std::time::Duration;

use amqp_codec::RawFrame;

use crate::framer::{Framer, State};
use crate::proxy_detector::ProxyDetector;
use crate::report::{Context, Reporter};
use crate::search::{Verdict, is_tls, search};
use crate::segment::Segment;
use crate::tcp::{Part, Piece, Tcp};
use crate::{Kind, SEGMENT_COST, WAIT, WAIT_BYTES};

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) tcp: Tcp,
    proxy_detectors: [ProxyDetector; 2],
    queue: Queue,
    framers: [Framer; 2],
    pub(crate) reporter: Reporter,
    /// After a search without a result: the time, and the memory of the queue, at which to search again. Both double,
    /// so that the same bytes are searched only a few times.
    retry: (Duration, usize),
    /// The time of the last piece.
    time: Duration,
    has_ended: bool,
}

impl Connection {
    pub(crate) fn new(addresses: [SocketAddr; 2]) -> Self {
        Self {
            tcp: Tcp::default(),
            proxy_detectors: Default::default(),
            queue: Queue::default(),
            framers: Default::default(),
            reporter: Reporter::new(addresses),
            retry: Default::default(),
            time: Duration::ZERO,
            has_ended: false,
        }
    }

    pub(crate) fn memory(&self) -> usize {
        let frames: usize = self.framers.iter().map(Framer::memory).sum();
        let headers: usize = self.proxy_detectors.iter().map(ProxyDetector::memory).sum();
        self.tcp.memory() + self.queue.memory + frames + headers
    }

    /// When [`advance`](Self::advance) has more to do, even without another segment.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let deadlines = [
            self.tcp.deadline(),
            self.search_deadline(),
            self.end_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn search_deadline(&self) -> Option<Duration> {
        let first = self.queue.pieces.front()?;
        Some(self.retry.0.max(first.time + WAIT))
    }

    /// After a reset, the other side can still have messages on their way.
    fn end_deadline(&self) -> Option<Duration> {
        let is_drained: bool = self.tcp.memory() == 0 && self.queue.pieces.is_empty();
        (self.tcp.is_closed() && is_drained && !self.has_ended).then_some(self.time + WAIT)
    }

    pub(crate) fn add(&mut self, side: usize, time: Duration, segment: &Segment<'_>) {
        if segment.syn && !self.tcp.has_begun(side) {
            self.reporter.learn_client(match segment.ack {
                None => side,
                Some(_) => 1 - side,
            });
            self.framers[side].go_on(0, State::Frames);
            self.proxy_detectors[side].note_syn();
        }
        self.tcp.add(side, time, segment);
    }

    /// Reports all that need not wait any longer. Nothing waits if `now` is `Duration::MAX`.
    pub(crate) fn advance(&mut self, now: Duration, context: &mut Context<'_>) {
        self.fill_queue(now);
        while let Some(first) = self.queue.pieces.front() {
            let (side, time) = (first.side, first.time);
            if matches!(first.part, Part::Bytes(_)) && self.framers[side].needs_search() {
                if !self.search(side, time, now, context) {
                    return;
                }
            } else if let Some(piece) = self.queue.pop_front() {
                self.take(piece, context);
            }
        }
        self.queue = Queue::default();
        self.retry = Default::default();
        if self.end_deadline().is_some_and(|due| due <= now) {
            self.has_ended = true;
            self.report_missing_ends(context);
            self.reporter.emit(context, self.time, 0, Kind::Ended);
        }
    }

    /// Like a SYN, a PROXY header shows which side is the client, and where its stream begins.
    fn fill_queue(&mut self, now: Duration) {
        self.tcp.release(now, |mut piece| {
            let side = piece.side;
            if self.reporter.may_be_client(side)
                && let Some(rest) = self.proxy_detectors[side].add(&piece.part)
            {
                self.reporter.learn_client(side);
                self.queue.drop_bytes_of(side);
                self.retry = Default::default();
                self.framers[side].restart();
                piece.part = Part::Bytes(rest);
            }
            self.queue.push_back(piece);
        });
    }

    fn report_missing_ends(&mut self, context: &mut Context<'_>) {
        for side in (0..2).filter(|&side| self.tcp.lacks_end_of(side)) {
            self.reporter.emit(context, self.time, side, Kind::Gap);
        }
    }

    /// Reports or skips everything that takes memory.
    pub(crate) fn flush(&mut self, context: &mut Context<'_>) {
        self.advance(Duration::MAX, context);
        for (side, framer) in self.framers.iter_mut().enumerate() {
            framer.drop_frame(|kind| self.reporter.emit(context, self.time, side, kind));
            self.proxy_detectors[side].stop();
        }
    }

    /// `last` is the last event, if the end needs one.
    pub(crate) fn finish(mut self, last: Option<Kind<'_>>, context: &mut Context<'_>) {
        self.advance(Duration::MAX, context);
        for (side, framer) in self.framers.iter_mut().enumerate() {
            framer.end(|kind| self.reporter.emit(context, self.time, side, kind));
        }
        self.report_missing_ends(context);
        if let Some(kind) = last {
            self.reporter.emit(context, self.time, 0, kind);
        }
    }

    fn take(&mut self, Piece { side, time, part }: Piece, context: &mut Context<'_>) {
        self.time = time;
        let (framer, limits) = (&mut self.framers[side], context.limits);
        let mut emit = |kind: Kind<'_>| self.reporter.emit(context, time, side, kind);
        match part {
            Part::Bytes(bytes) => {
                let rest = framer.bytes(&bytes, limits, emit);
                if !rest.is_empty() {
                    let part = Part::Bytes(rest);
                    self.queue.push_front(Piece { side, time, part });
                }
            }
            Part::Gap(length) => framer.gap(length, emit),
            Part::Overtaken => emit(Kind::Gap),
            Part::Closed => {
                framer.end(&mut emit);
                emit(Kind::Closed);
            }
        }
    }

    /// Tells the framer of a side how to go on from the piece of this time. Returns false if that has to wait.
    fn search(
        &mut self,
        side: usize,
        time: Duration,
        now: Duration,
        context: &mut Context<'_>,
    ) -> bool {
        let is_last = now == Duration::MAX || self.queue.breaks[side] > 0;
        let is_full = self.queue.memory >= WAIT_BYTES.max(self.retry.1);
        if !is_last && !is_full && self.search_deadline().is_some_and(|due| now < due) {
            return false;
        }
        let bytes = self.queue.run(side).collect::<Vec<_>>().concat();
        let verdict = search(&bytes, context.limits);
        if !self.reporter.is_announced() {
            if verdict.best().is_some() {
                self.learn_roles(context);
            } else if is_tls(&bytes) || self.queue.run(side).any(is_tls) {
                self.reporter.emit(context, time, side, Kind::Tls);
                self.framers = [(); 2].map(|()| Framer::unreadable());
                return true;
            }
        }
        let (skip, state) = match (verdict, verdict.best()) {
            (Verdict::Open { start, .. }, _) if !is_last => {
                let wait = WAIT.max(now.saturating_sub(time));
                self.retry = (now + wait, 2 * (self.queue.memory - start));
                (start, State::Lost)
            }
            (_, Some(start)) => (start, State::Frames),
            (_, None) => (bytes.len(), State::Lost),
        };
        self.framers[side].go_on(skip, state);
        !self.framers[side].needs_search()
    }

    /// Looks ahead for a method that shows which side is the client.
    fn learn_roles(&mut self, context: &Context<'_>) {
        for side in 0..2 {
            let bytes = self.queue.run(side).collect::<Vec<_>>().concat();
            let start = search(&bytes, context.limits).best();
            let mut rest = &bytes[start.unwrap_or(bytes.len())..];
            while let Ok(Some((frame, length))) = RawFrame::parse(rest, context.limits) {
                self.reporter.learn_from(side, &frame);
                rest = &rest[length..];
            }
        }
    }
}

#[derive(Debug, Default)]
struct Queue {
    pieces: VecDeque<Piece>,
    memory: usize,
    /// How many gaps and ends each side has in the queue.
    breaks: [usize; 2],
}

impl Queue {
    fn push_back(&mut self, piece: Piece) {
        self.count(&piece, |sum, more| *sum += more);
        self.pieces.push_back(piece);
    }

    fn push_front(&mut self, piece: Piece) {
        self.count(&piece, |sum, more| *sum += more);
        self.pieces.push_front(piece);
    }

    fn pop_front(&mut self) -> Option<Piece> {
        let piece = self.pieces.pop_front()?;
        self.count(&piece, |sum, less| *sum -= less);
        Some(piece)
    }

    fn drop_bytes_of(&mut self, side: usize) {
        for piece in mem::take(self).pieces {
            if piece.side != side || !matches!(piece.part, Part::Bytes(_)) {
                self.push_back(piece);
            }
        }
    }

    fn count(&mut self, piece: &Piece, change: fn(&mut usize, usize)) {
        change(&mut self.memory, SEGMENT_COST);
        match &piece.part {
            Part::Bytes(bytes) => change(&mut self.memory, bytes.len()),
            Part::Gap(_) | Part::Closed => change(&mut self.breaks[piece.side], 1),
            Part::Overtaken => {}
        }
    }

    /// The bytes of a side up to its next gap.
    fn run(&self, side: usize) -> impl Iterator<Item = &[u8]> {
        let pieces = self.pieces.iter().filter(move |piece| piece.side == side);
        pieces.map_while(|piece| match &piece.part {
            Part::Bytes(bytes) => Some(bytes.as_slice()),
            Part::Overtaken => Some(&[]),
            Part::Gap(_) | Part::Closed => None,
        })
    }
}
