//! All connections, and the limits on their memory.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use amqp_codec::Limits;

use crate::connection::Connection;
use crate::duplicates::{Comparison, FirstSegments};
use crate::report::Context;
use crate::segment::Segment;
use crate::{Kind, Sink};

/// Beyond so many open connections, the one that has been silent longest is forgotten.
const OPEN_MAX: usize = 16_384;
/// So many closed connections are remembered, to recognise their repeated segments.
const CLOSED_MAX: usize = 1024;
/// Beyond so many bytes in all connections, the one that holds most stops waiting, and skips its
/// unfinished frames.
const MEMORY_MAX: usize = 32 << 20;

/// The addresses of a connection, the lower one first.
type Key = [SocketAddr; 2];

/// A connection leaves the table for each change, so that the indexes stay right.
#[derive(Debug)]
pub(crate) struct Table {
    limits: Limits,
    numbers: u64,
    now: Duration,
    /// Counts the changes. Each connection is known by the tick of its last one.
    tick: u64,
    ticks: HashMap<Key, u64>,
    open: BTreeMap<u64, (Key, Box<Connection>)>,
    closed: BTreeMap<u64, (Key, Box<Connection>)>,
    by_deadline: BTreeSet<(Duration, u64)>,
    by_memory: BTreeSet<(usize, u64)>,
    memory: usize,
    first_segments: FirstSegments,
}

impl Table {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            numbers: 0,
            now: Duration::ZERO,
            tick: 0,
            ticks: HashMap::new(),
            open: BTreeMap::new(),
            closed: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
            by_memory: BTreeSet::new(),
            memory: 0,
            first_segments: FirstSegments::default(),
        }
    }

    pub(crate) fn add(&mut self, time: Duration, segment: &Segment<'_>, sink: Sink<'_>) {
        self.now = time;
        self.advance(Duration::ZERO, sink);
        let side = usize::from(segment.from > segment.to);
        let key = [segment.from.min(segment.to), segment.from.max(segment.to)];
        let tick = self.ticks.get(&key).copied();
        let mut connection = match tick.and_then(|tick| self.remove(tick)) {
            Some((_, old)) if old.tcp.is_replaced_by(side, segment) => {
                old.finish(Some(Kind::Replaced), &mut self.context(sink));
                Box::new(Connection::new(key))
            }
            Some((_, connection)) => connection,
            None if segment.is_empty() => return,
            None => Box::new(Connection::new(key)),
        };
        let known: &mut Comparison = &mut connection.reporter.comparison;
        *known = self.first_segments.compare(*known, key, segment);
        connection.add(side, time, segment);
        connection.advance(time, &mut self.context(sink));
        self.insert(key, connection);
        self.keep_to_limits(sink);
    }

    /// Lets time pass.
    pub(crate) fn advance(&mut self, by: Duration, sink: Sink<'_>) {
        self.now += by;
        while let Some(&(deadline, tick)) = self.by_deadline.first()
            && deadline <= self.now
            && let Some((key, mut connection)) = self.remove(tick)
        {
            connection.advance(self.now, &mut self.context(sink));
            self.insert(key, connection);
        }
    }

    pub(crate) fn finish(mut self, sink: Sink<'_>) {
        // Those that have waited longest come first.
        let waiting = self.by_deadline.iter().map(|(_, tick)| tick);
        let ticks = waiting.chain(self.closed.keys()).chain(self.open.keys());
        for tick in ticks.copied().collect::<Vec<_>>() {
            self.forget(tick, None, sink);
        }
    }

    fn keep_to_limits(&mut self, sink: Sink<'_>) {
        while self.memory > MEMORY_MAX
            && let Some(&(_, tick)) = self.by_memory.last()
            && let Some((key, mut connection)) = self.remove(tick)
        {
            connection.flush(&mut self.context(sink));
            self.insert(key, connection);
        }
        while self.open.len() > OPEN_MAX
            && let Some(&tick) = self.open.keys().next()
        {
            self.forget(tick, Some(Kind::Forgotten), sink);
        }
        while self.closed.len() > CLOSED_MAX
            && let Some(&tick) = self.closed.keys().next()
        {
            self.forget(tick, None, sink);
        }
    }

    fn forget(&mut self, tick: u64, last: Option<Kind<'_>>, sink: Sink<'_>) {
        if let Some((_, connection)) = self.remove(tick) {
            connection.finish(last, &mut self.context(sink));
        }
    }

    fn insert(&mut self, key: Key, connection: Box<Connection>) {
        self.tick += 1;
        let (tick, memory) = (self.tick, connection.memory());
        self.ticks.insert(key, tick);
        self.by_deadline
            .extend(connection.deadline().map(|deadline| (deadline, tick)));
        self.by_memory.insert((memory, tick));
        self.memory += memory;
        match connection.tcp.is_closed() {
            true => self.closed.insert(tick, (key, connection)),
            false => self.open.insert(tick, (key, connection)),
        };
    }

    fn remove(&mut self, tick: u64) -> Option<(Key, Box<Connection>)> {
        let open = self.open.remove(&tick);
        let (key, connection) = open.or_else(|| self.closed.remove(&tick))?;
        self.ticks.remove(&key);
        if let Some(deadline) = connection.deadline() {
            self.by_deadline.remove(&(deadline, tick));
        }
        self.by_memory.remove(&(connection.memory(), tick));
        self.memory -= connection.memory();
        Some((key, connection))
    }

    fn context<'a>(&'a mut self, sink: Sink<'a>) -> Context<'a> {
        Context {
            limits: &self.limits,
            numbers: &mut self.numbers,
            sink,
        }
    }
}
