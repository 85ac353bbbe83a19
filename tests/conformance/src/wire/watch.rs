//! Shows the frames of one connection to the codec's observer.

use std::mem::discriminant;
use std::time::Duration;

use amqp_codec::observer::{Breach, Event, Observer, Side};
use amqp_codec::{Limits, OwnedFrame, ProtocolHeader};
use bytes::{Buf as _, BytesMut};

/// No check has half as many channels and messages open.
const ENTRIES_MAX: usize = 20_000;

#[derive(Debug)]
pub(crate) struct Watch {
    pub(crate) observer: Observer,
    /// The first breach of each rule by the side under test. The suite breaks rules on purpose.
    pub(crate) breaches: Vec<Breach>,
    tested: Side,
    /// The frame that the suite has begun to send. `None` once it has sent what is no frame.
    unfinished: Option<BytesMut>,
}

impl Watch {
    pub(crate) fn new(tested: Side) -> Self {
        Self {
            observer: Observer::new().limit(ENTRIES_MAX),
            breaches: Vec::new(),
            tested,
            unfinished: Some(BytesMut::new()),
        }
    }

    /// Takes any bytes that the suite sends.
    pub(crate) fn sent(&mut self, bytes: &[u8]) -> Vec<Event> {
        let mut events: Vec<Event> = Vec::new();
        let Some(mut output) = self.unfinished.take() else {
            return events;
        };
        let suite: Side = match self.tested {
            Side::Client => Side::Server,
            Side::Server => Side::Client,
        };
        output.extend_from_slice(bytes);
        if let Some(header) = ProtocolHeader::parse(&output) {
            output.advance(header.to_bytes().len());
        }
        while !ProtocolHeader::is_prefix(&output) {
            match OwnedFrame::split_from(&mut output, &Limits::UNLIMITED) {
                Ok(Some(frame)) => events.extend(self.observe(suite, &frame)),
                Ok(None) => break,
                Err(_) => return self.observer.gap(),
            }
        }
        self.unfinished = Some(output);
        events
    }

    /// Takes a frame from the side under test.
    pub(crate) fn received(&mut self, frame: &OwnedFrame) -> Vec<Event> {
        if self.unfinished.is_none() {
            return Vec::new();
        }
        let events: Vec<Event> = self.observe(self.tested, frame);
        for breach in broken(&events) {
            let same = |known: &Breach| discriminant(&known.rule) == discriminant(&breach.rule);
            if breach.side == self.tested && !self.breaches.iter().any(same) {
                self.breaches.push(*breach);
            }
        }
        events
    }

    fn observe(&mut self, side: Side, frame: &OwnedFrame) -> Vec<Event> {
        match frame.decode(&Limits::default()) {
            Ok(frame) => self.observer.observe(side, &frame, Duration::ZERO),
            Err(_) => self.observer.gap(),
        }
    }
}

pub(crate) fn broken(events: &[Event]) -> impl Iterator<Item = &Breach> {
    events.iter().filter_map(|event| match event {
        Event::Broken(breach) => Some(breach),
        _ => None,
    })
}
