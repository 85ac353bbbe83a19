//! What has gone wrong, where and when. Times are in virtual milliseconds.

use std::ops::RangeInclusive;

pub(super) type Span = RangeInclusive<u64>;

/// The end of a span that has not ended.
pub(super) const OPEN: u64 = u64::MAX;

/// A fault, or an act of the program that has a price.
#[derive(Debug)]
pub(super) struct Incident {
    pub(super) cause: Cause,
    pub(super) target: Target,
    pub(super) span: Span,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Cut,
    Silence,
    Restart,
    Alarm,
    ExpiredToken,
    ChannelError,
    ConsumerTimeout,
    BadConfirms,
    UnavailableQueue,
    FullQueue,
    /// Lasts until the queue is declared again.
    DeletedQueue,
    /// An operator has deleted the queue or the exchange. Lasts until they are bound again.
    DeletedBinding,
    /// The binding has gone with a transient exchange or an exclusive queue. It lasts as long.
    LapsedBinding,
    /// The program has ended without waiting for its handlers.
    Exit,
    /// The program has closed its client, or has stopped or dropped a reader.
    Stop,
    /// The program reads a backlog slowly and without a prefetch limit, and the client cannot give
    /// the messages back: they need no ack, or a requeue may count as a failure.
    SlowReader,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    Broker,
    Service(usize),
    Connection(usize),
    /// By its place in `Ledger::channels`.
    Channel(usize),
    Queue(usize),
    /// Of a queue to the exchange with this name.
    Binding(usize, String),
    Reader(u64),
}

impl Cause {
    pub(super) fn name(self) -> &'static str {
        match self {
            Cause::Cut => "cut",
            Cause::Silence => "silence",
            Cause::Restart => "restart",
            Cause::Alarm => "alarm",
            Cause::ExpiredToken => "expired token",
            Cause::ChannelError => "channel error",
            Cause::ConsumerTimeout => "consumer timeout",
            Cause::BadConfirms => "bad confirms",
            Cause::UnavailableQueue => "unavailable queue",
            Cause::FullQueue => "full queue",
            Cause::DeletedQueue => "deleted queue",
            Cause::DeletedBinding => "deleted binding",
            Cause::LapsedBinding => "lapsed binding",
            Cause::Exit => "exit",
            Cause::Stop => "stop",
            Cause::SlowReader => "slow reader",
        }
    }

    /// Whether it can end the connections that it touches.
    pub(super) fn ends_connections(self) -> bool {
        use Cause::{Alarm, Cut, Exit, ExpiredToken, Restart, Silence};
        matches!(self, Cut | Silence | Restart | Alarm | ExpiredToken | Exit)
    }

    pub(super) fn ends_channels(self) -> bool {
        self.ends_connections() || matches!(self, Cause::ChannelError | Cause::ConsumerTimeout)
    }

    pub(super) fn ends_consumers(self) -> bool {
        self.ends_channels() || matches!(self, Cause::UnavailableQueue | Cause::DeletedQueue)
    }

    pub(super) fn breaks_routes(self) -> bool {
        use Cause::{DeletedBinding, DeletedQueue, LapsedBinding};
        matches!(self, DeletedQueue | DeletedBinding | LapsedBinding)
    }

    /// Whether it can make the broker turn a message down.
    pub(super) fn refuses_messages(self) -> bool {
        use Cause::{BadConfirms, FullQueue, UnavailableQueue};
        self.breaks_routes() || matches!(self, BadConfirms | FullQueue | UnavailableQueue)
    }
}

impl Incident {
    /// Whether it overlaps the span, or has ended at most `lag` before.
    pub(super) fn meets(&self, span: &Span, lag: u64) -> bool {
        self.span.start() <= span.end() && *span.start() <= self.span.end().saturating_add(lag)
    }

    pub(super) fn goes_on(&self) -> bool {
        *self.span.end() == OPEN
    }
}
