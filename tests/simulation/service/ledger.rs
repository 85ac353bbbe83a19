//! What happened to each message: what its users were told, and what the broker read and wrote.

use std::collections::{BTreeMap, BTreeSet};

use super::incident::{Cause, Incident, OPEN, Span, Target};
use super::worker_results::Calls;

/// How long a frame may be on its way, in milliseconds.
pub(super) const FLIGHT: u64 = 100;
/// How long a client may take to learn of an incident, and to act on it.
pub(super) const REACTION: u64 = 600;
/// How long a program may leave a call without a poll.
pub(super) const NEGLECT: u64 = 2000;

#[derive(Default)]
pub(super) struct Ledger {
    /// By the number in the body.
    pub(super) messages: Vec<Entry>,
    pub(super) incidents: Vec<Incident>,
    /// The service of each connection.
    pub(super) connections: Vec<usize>,
    /// One for each channel.open.
    pub(super) channels: Vec<Channel>,
    /// The transactions of the relays.
    pub(super) commits: Vec<Commit>,
    /// The calls of the handlers that return results.
    pub(super) calls: Calls,
    /// By the number of the queue.
    pub(super) queues: Vec<QueueHistory>,
    /// The queues that were declared or deleted on a connection which its client had given up.
    pub(super) changed_late: BTreeSet<String>,
    /// Until when each circumstance has held for a service.
    pub(super) circumstances: BTreeMap<(usize, Circumstance), u64>,
}

/// It is no fault, and can excuse only a delay.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Circumstance {
    FewFreeChannels,
    CallNotPolled,
    /// A connection of the client tries whether the broker has spare channels.
    ChannelTrial,
    /// The client opens its second connection.
    SecondConnection,
    /// Of a subscription to this queue.
    PrefetchChanged(usize),
    /// The client finds out that this stream is a new one.
    StreamReplaced(usize),
    /// A worker with `ordered_by` stops reading this queue.
    OrderedStop(usize),
    /// The program reads a backlog slowly, with acks and without a prefetch limit.
    UnlimitedReader,
}

#[derive(Default)]
pub(super) struct QueueHistory {
    /// Which service has reported a loss, and when.
    pub(super) reported_losses: Vec<(usize, u64)>,
    /// How often a client has reported a message that is too large.
    pub(super) reported_too_large: usize,
    /// When a 404 last told the first service that the queue or one of its exchanges is gone.
    pub(super) named_missing_at: Option<u64>,
    /// When the broker has told the length of the queue, and that length.
    pub(super) lengths: Vec<(u64, u64)>,
    /// The services that have tried to commit to the queue.
    pub(super) committers: BTreeSet<usize>,
    /// The reader that makes the gets of each service.
    pub(super) getters: BTreeMap<usize, u64>,
    /// The readers of a stream that must get its messages, each with the first that is certain.
    pub(super) lasting_readers: BTreeMap<u64, usize>,
}

#[derive(Debug, Default)]
pub(super) struct Entry {
    /// `None` for a request.
    pub(super) queue: Option<usize>,
    pub(super) exchange: String,
    pub(super) size: usize,
    pub(super) is_mandatory: bool,
    pub(super) is_transient: bool,
    pub(super) is_fire_and_forget: bool,
    /// Which service has sent it to an exchange that lacked its binding, and when.
    pub(super) sent_before_binding: Option<(usize, u64)>,
    pub(super) began: u64,
    pub(super) told: Told,
    /// How often a client has written it to a socket.
    pub(super) writes: usize,
    /// Whether the broker has read it from a connection which its client had given up.
    pub(super) has_arrived_late: bool,
    /// When a client last read it for a running consumer, if it fits into one frame.
    pub(super) read_at: Option<u64>,
    /// The connection and the tag of each delivery that has reached a client after cancel-ok.
    pub(super) after_cancel: Vec<(usize, u64)>,
    pub(super) publishes: Vec<Transfer>,
    pub(super) deliveries: Vec<Transfer>,
    /// The reader of each delivery that was handled for good.
    pub(super) handled: Vec<u64>,
    /// How often the program has given it back in a way that the broker counts as a failure.
    pub(super) failed_by_program: usize,
    pub(super) has_reached_limit: bool,
    /// The queues that have it at the end, once for each copy.
    pub(super) found_in: Vec<String>,
    /// Grows with the position of its first copy in the queue.
    pub(super) first_place: Option<usize>,
    pub(super) sequence: Option<Sequence>,
    /// Whether it has failed because of an earlier message of its sequence.
    pub(super) was_stopped: bool,
}

/// The messages that must keep the order of their numbers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sequence {
    /// Those of an ordered publisher, by the number of its first message.
    Ordered(usize),
    /// Those that another publisher has sent at once to this exchange.
    Plain(usize, String),
}

/// A publish that the broker has read, or a delivery that it has written.
#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) channel: usize,
    pub(super) reader: Option<u64>,
    /// Of a delivery.
    pub(super) tag: u64,
    /// Until the answer, or the end of the channel.
    pub(super) span: Span,
    pub(super) answer: Option<Answer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    Ack,
    /// The consumer has `no_ack`.
    NotNeeded,
    /// basic.nack with requeue.
    Requeue,
    /// basic.reject with requeue.
    RequeueAsFailed,
    Reject,
}

pub(super) struct Channel {
    pub(super) connection: usize,
    /// Its number in the frames.
    pub(super) number: u16,
    /// The queues of the plan from which it takes messages.
    pub(super) reads: BTreeSet<usize>,
    pub(super) no_ack: bool,
    /// How many messages it has carried in both directions.
    pub(super) messages: usize,
    /// When the client last sent basic.consume, basic.get or tx.commit on it.
    pub(super) asked_at: u64,
    /// When the client last cancelled a consumer on it.
    pub(super) cancelled_at: Option<u64>,
    /// Whether a rollback has met a settlement, and no commit has succeeded since.
    pub(super) has_rolled_back_settlement: bool,
    pub(super) ended_at: u64,
    pub(super) ends_with_connection: bool,
}

pub(super) struct Commit {
    pub(super) service: usize,
    pub(super) queue: usize,
    pub(super) reader: u64,
    /// The messages that it acks. It publishes one result for each.
    pub(super) acked: Vec<usize>,
    pub(super) told: Told,
    /// When the broker has read its results, and until it has answered.
    pub(super) at_broker: Option<Span>,
}

/// What the publisher was told.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Told {
    Confirmed,
    Committed,
    InNoQueue,
    #[default]
    Unknown,
}

impl Ledger {
    pub(super) fn service_of(&self, channel: usize) -> usize {
        self.connections[self.channels[channel].connection]
    }

    /// What has touched the work of a service, on this queue if any, during the span.
    pub(super) fn touching_service(
        &self,
        service: usize,
        queue: Option<usize>,
        span: Span,
    ) -> impl Iterator<Item = Cause> {
        let is_target = move |target: &Target| match *target {
            Target::Broker => true,
            Target::Service(target) => target == service,
            Target::Connection(connection) => self.connections[connection] == service,
            Target::Channel(channel) => {
                let reads = &self.channels[channel].reads;
                self.service_of(channel) == service
                    && (reads.is_empty() || queue.is_some_and(|queue| reads.contains(&queue)))
            }
            Target::Queue(target) | Target::Binding(target, _) => Some(target) == queue,
            Target::Reader(_) => false,
        };
        self.incidents
            .iter()
            .filter(move |incident| incident.meets(&span, REACTION) && is_target(&incident.target))
            .map(|incident| incident.cause)
    }

    /// What has touched a publish or a delivery while it or its answer was on the way.
    pub(super) fn touching(
        &self,
        entry: &Entry,
        transfer: &Transfer,
    ) -> impl Iterator<Item = Cause> {
        let span: Span = *transfer.span.start()..=transfer.span.end().saturating_add(FLIGHT);
        let is_target = |target: &Target| match target {
            Target::Broker => true,
            Target::Service(service) => *service == self.service_of(transfer.channel),
            Target::Connection(number) => *number == self.channels[transfer.channel].connection,
            Target::Channel(channel) => *channel == transfer.channel,
            Target::Queue(queue) => Some(*queue) == entry.queue,
            Target::Binding(_, exchange) => *exchange == entry.exchange,
            Target::Reader(reader) => Some(*reader) == transfer.reader,
        };
        self.incidents
            .iter()
            .filter(move |incident| incident.meets(&span, FLIGHT) && is_target(&incident.target))
            .map(|incident| incident.cause)
    }

    pub(super) fn with_cause(&self, cause: Cause) -> impl Iterator<Item = &Incident> {
        let all = self.incidents.iter();
        all.filter(move |incident| incident.cause == cause)
    }

    /// Whether a fault has nacked, lost, held or returned publishes during the span.
    pub(super) fn had_bad_confirms(&self, span: &Span) -> bool {
        let mut faults = self.with_cause(Cause::BadConfirms);
        faults.any(|fault| fault.meets(span, 0))
    }

    /// The earliest time at which the broker may have made a frame that it writes now.
    pub(super) fn made_at(&self, channel: usize, now: u64) -> u64 {
        let target = Target::Connection(self.channels[channel].connection);
        self.with_cause(Cause::Silence)
            .filter(|silence| silence.target == target && silence.meets(&(now..=now), 0))
            .map(|silence| *silence.span.start())
            .fold(now, u64::min)
    }

    /// Whether a service has cancelled a consumer of the queue since then, perhaps to replace it.
    pub(super) fn has_cancelled(&self, service: usize, queue: usize, since: u64) -> bool {
        self.channels.iter().any(|channel| {
            self.connections[channel.connection] == service
                && channel.reads.contains(&queue)
                && channel.cancelled_at >= Some(since)
        })
    }

    /// Whether a service still has the channel of a cancelled consumer of the queue. After the
    /// isolation of a suspect, the next consumer starts only when the program asks for more.
    pub(super) fn keeps_cancelled(&self, service: usize, queue: usize) -> bool {
        self.channels.iter().any(|channel| {
            self.connections[channel.connection] == service
                && channel.reads.contains(&queue)
                && channel.cancelled_at.is_some()
                && channel.ended_at == OPEN
        })
    }

    /// Ends the incidents with this target that go on and have such a cause.
    pub(super) fn end(&mut self, target: &Target, is_over: fn(Cause) -> bool, now: u64) {
        for incident in &mut self.incidents {
            if incident.goes_on() && incident.target == *target && is_over(incident.cause) {
                incident.span = *incident.span.start()..=now;
            }
        }
    }
}

impl Entry {
    /// Whether the broker had a copy at some time of the span that no client had settled for good.
    pub(super) fn was_at_broker(&self, span: &Span) -> bool {
        let has_arrived = |publish: &&Transfer| publish.span.start() <= span.end();
        let has_left = |delivery: &&Transfer| {
            matches!(delivery.answer, Some(Answer::Ack | Answer::NotNeeded))
                && delivery.span.end() < span.start()
        };
        let was_fed: bool = self.writes == 0 && self.began <= *span.end();
        self.publishes.iter().filter(has_arrived).count() + usize::from(was_fed)
            > self.deliveries.iter().filter(has_left).count()
    }
}

impl Transfer {
    pub(super) fn new(channel: usize, reader: Option<u64>, now: u64) -> Self {
        Transfer {
            channel,
            reader,
            tag: 0,
            span: now..=OPEN,
            answer: None,
        }
    }

    pub(super) fn end(&mut self, answer: Option<Answer>, now: u64) {
        self.answer = answer;
        self.span = *self.span.start()..=now;
    }
}
