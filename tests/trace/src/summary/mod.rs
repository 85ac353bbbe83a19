//! What `--summary` prints in both programs. Each connection has an observer, which keeps all that
//! is open. A finding is printed as soon as it is certain, so only the totals wait for the end.

mod confirm_times;
mod connection;
mod finding;
mod report;
mod totals;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::mem;
use std::time::Duration;

use amqp_capture::{Event, Kind, Role};
use amqp_codec::Limits;

use crate::{Described, Format};
use connection::Connection;
use finding::Moment;
use report::Report;

/// Beyond so many entries in all observers, the one with most gets a gap. So many publishes or
/// channels take about 200 to 250 MiB, and deliveries whose names all have 255 bytes about 750 MiB.
const ENTRIES_MAX: usize = 500_000;

/// Turns the events of all connections into the lines of a summary.
#[derive(Debug)]
pub struct Summary<W> {
    connections: BTreeMap<u64, Connection>,
    entries: usize,
    /// The latest time of any event.
    now: Duration,
    report: Report<W>,
}

impl<W: Write> Summary<W> {
    /// A summary that writes its lines to `output`.
    pub fn new(limits: Limits, format: Format, output: W) -> Self {
        Self {
            connections: BTreeMap::new(),
            entries: 0,
            now: Duration::ZERO,
            report: Report::new(limits, format, output),
        }
    }

    /// Takes the next event. The first one of each connection has its addresses.
    ///
    /// # Errors
    /// The output fails.
    pub fn add(&mut self, event: &Event<'_>) -> io::Result<()> {
        self.now = self.now.max(event.time);
        if let Kind::Addresses { .. } = event.kind {
            self.connections.entry(event.connection).or_insert_with(|| {
                self.report.totals.connections += 1;
                Connection::default()
            });
        }
        self.pass_on(event)?;
        if let Kind::Ended | Kind::Forgotten | Kind::Replaced = event.kind {
            self.connections.remove(&event.connection);
        }
        if self.entries > ENTRIES_MAX {
            self.make_room(event.time)?;
        }
        Ok(())
    }

    /// Reports what is still open, and the totals. `now` defaults to the time of the last event.
    ///
    /// # Errors
    /// The output fails.
    pub fn finish(&mut self, now: Option<Duration>) -> io::Result<()> {
        for (number, mut connection) in mem::take(&mut self.connections) {
            let moment = Moment {
                connection: number,
                time: now.unwrap_or(self.now),
                after_gap: connection.has_gap,
                is_provisional: true,
            };
            self.report.observed(moment, connection.observer.end())?;
        }
        self.report.finish()
    }

    fn pass_on(&mut self, event: &Event<'_>) -> io::Result<()> {
        let Some(connection) = self.connections.get_mut(&event.connection) else {
            return Ok(());
        };
        self.entries -= connection.observer.entries();
        let written: io::Result<()> = connection.add(event, &mut self.report);
        self.entries += connection.observer.entries();
        written
    }

    fn make_room(&mut self, time: Duration) -> io::Result<()> {
        let connections = self.connections.iter();
        let largest = connections.max_by_key(|(_, connection)| connection.observer.entries());
        let Some((&connection, _)) = largest else {
            return Ok(());
        };
        let gap = Event {
            time,
            connection,
            from: Role::Client,
            kind: Kind::Gap,
        };
        self.report.note(
            &gap,
            Described::event("limit", "text", "too many open messages"),
        )?;
        self.pass_on(&gap)
    }
}
