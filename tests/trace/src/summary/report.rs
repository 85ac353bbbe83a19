//! Writes the lines of a summary.

use std::io::{self, Write};

use amqp_capture::Event;
use amqp_codec::{Limits, observer};

use super::finding::{Finding, Moment};
use super::totals::Totals;
use crate::{Described, Format, event};

#[derive(Debug)]
pub(super) struct Report<W> {
    pub(super) limits: Limits,
    pub(super) totals: Totals,
    format: Format,
    output: W,
}

impl<W: Write> Report<W> {
    pub(super) fn new(limits: Limits, format: Format, output: W) -> Self {
        Self {
            limits,
            totals: Totals::default(),
            format,
            output,
        }
    }

    /// Writes the line that the event has without a summary.
    pub(super) fn repeat(&mut self, event: &Event<'_>) -> io::Result<()> {
        match event::line(event, &self.limits, self.format) {
            Some(line) => writeln!(self.output, "{line}"),
            None => Ok(()),
        }
    }

    /// Writes a remark on the event's connection.
    pub(super) fn note(&mut self, event: &Event<'_>, what: Described) -> io::Result<()> {
        self.write(&Finding {
            time: event.time,
            connection: event.connection,
            from: event.from,
            channel: 0,
            what,
        })
    }

    pub(super) fn observed(
        &mut self,
        moment: Moment,
        events: Vec<observer::Event>,
    ) -> io::Result<()> {
        for event in events {
            self.totals.add(moment, &event);
            if let Some(finding) = moment.finding(&event) {
                self.write(&finding)?;
            }
        }
        Ok(())
    }

    pub(super) fn finish(&mut self) -> io::Result<()> {
        if let Some(slowest) = self.totals.confirm_times.slowest() {
            self.write(&slowest)?;
        }
        writeln!(self.output, "{}", self.totals.format(self.format))
    }

    fn write(&mut self, finding: &Finding) -> io::Result<()> {
        writeln!(self.output, "{}", finding.line().format(self.format))
    }
}
