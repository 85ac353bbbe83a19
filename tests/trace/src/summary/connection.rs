//! Gives an observer the frames of its connection, and tells it where some are missing.

use std::io::{self, Write};
use std::mem;

use amqp_capture::{Event, Kind, Role};
use amqp_codec::observer::{Observer, Side};
use amqp_codec::{Frame, MethodId, RawFrame};

use super::finding::Moment;
use super::report::Report;
use crate::{Described, cut};

const DUPLICATE: &str = "the capture has this connection twice, as before and after NAT, so its \
    messages count twice: capture on one interface, or filter by address";

#[derive(Debug, Default)]
pub(super) struct Connection {
    pub(super) observer: Observer,
    has_header: bool,
    pub(super) has_gap: bool,
    /// Whether a line has said which side ends the connection.
    has_ending: bool,
}

impl Connection {
    pub(super) fn add(
        &mut self,
        event: &Event<'_>,
        report: &mut Report<impl Write>,
    ) -> io::Result<()> {
        match event.kind {
            Kind::Addresses { .. } | Kind::Tls => report.repeat(event),
            Kind::ProtocolHeader(_) => {
                self.has_header = true;
                Ok(())
            }
            Kind::Frame(raw) => match raw.decode(&report.limits) {
                Ok(frame) => self.frame(&frame, event, report),
                Err(_) => report.repeat(event).and(self.gap(event, report)),
            },
            Kind::Cut(start) => self.cut(&start, event, report),
            Kind::Invalid(_) | Kind::Forgotten => report.repeat(event).and(self.gap(event, report)),
            Kind::Gap | Kind::Replaced => self.gap(event, report),
            Kind::Duplicate([one, other]) => {
                report.totals.duplicates += 1;
                let warning = Described::named("duplicate")
                    .with("of", format!("{one} and {other}"))
                    .with("text", DUPLICATE);
                report.note(event, warning)
            }
            Kind::Closed if !self.has_ending => {
                self.has_ending = true;
                report.repeat(event)
            }
            Kind::Closed | Kind::Skipped { .. } => Ok(()),
            Kind::Ended => report.observed(self.moment(event), self.observer.end()),
        }
    }

    fn frame(
        &mut self,
        frame: &Frame<'_>,
        event: &Event<'_>,
        report: &mut Report<impl Write>,
    ) -> io::Result<()> {
        if !self.has_header && !self.has_gap {
            self.gap(event, report)?;
        }
        if let Frame::Method { method, .. } = frame {
            self.has_ending |= method.id() == MethodId::CONNECTION_CLOSE;
        }
        let side: Side = match event.from {
            Role::Client => Side::Client,
            Role::Broker => Side::Server,
        };
        report.observed(
            self.moment(event),
            self.observer.observe(side, frame, event.time),
        )
    }

    fn cut(
        &mut self,
        start: &RawFrame<'_>,
        event: &Event<'_>,
        report: &mut Report<impl Write>,
    ) -> io::Result<()> {
        match (cut::close(start), start.method_id()) {
            (Some(close), _) => self.frame(&close, event, report),
            // These are long, and say nothing about messages.
            (_, Some(MethodId::CONNECTION_START | MethodId::CONNECTION_START_OK)) => Ok(()),
            (_, Some(MethodId::BASIC_RETURN)) => report.repeat(event).and(self.gap(event, report)),
            _ => self.gap(event, report),
        }
    }

    fn gap(&mut self, event: &Event<'_>, report: &mut Report<impl Write>) -> io::Result<()> {
        let moment: Moment = self.moment(event);
        if !mem::replace(&mut self.has_gap, true) {
            report.totals.with_gaps += 1;
            let text: &str = match self.has_header {
                true => "frames are missing, so some outcomes are unknown",
                false => "the start or one direction is missing, so some outcomes are unknown",
            };
            report.note(event, Described::event("gap", "text", text))?;
        }
        report.observed(moment, self.observer.gap())
    }

    fn moment(&self, event: &Event<'_>) -> Moment {
        Moment {
            connection: event.connection,
            time: event.time,
            after_gap: self.has_gap,
            is_provisional: false,
        }
    }
}
