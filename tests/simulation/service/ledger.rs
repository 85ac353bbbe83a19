//! What happened to each message, and which faults can explain it. Times are in virtual milliseconds.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use amqp_broker::Version;

use super::order::Sequence;
use super::plan::{Kind, Plan, Route};
use crate::journal::Journal;

/// How long an ack, or the news of a fault, may be on its way.
const LAG: u64 = 600;

pub(super) type Span = RangeInclusive<u64>;

#[derive(Default)]
pub(super) struct Ledger {
    /// By the number in the body.
    pub(super) messages: Vec<Entry>,
    /// When something was wrong. A fault that goes on ends at `u64::MAX`.
    pub(super) faults: Vec<Span>,
    /// How many connections of one client the faults may cost.
    pub(super) reconnects: u64,
    pub(super) restarted_at: Option<u64>,
    /// The numbers of the faults that strike publishes, and of the consumer timeouts.
    pub(super) bad_confirms: Vec<usize>,
    pub(super) timeouts: Vec<usize>,
    /// The numbers of the faults that can make the broker turn a message down.
    pub(super) refusals: Vec<usize>,
    /// The transactions of the relays.
    pub(super) commits: Vec<Commit>,
    /// By the number of the queue.
    pub(super) queues: BTreeMap<usize, QueueHistory>,
}

#[derive(Default)]
pub(super) struct QueueHistory {
    pub(super) deleted_at: Option<u64>,
    pub(super) unavailable_at: Option<u64>,
    pub(super) has_lost_exchange: bool,
    pub(super) had_no_ack: bool,
    pub(super) has_reported_loss: bool,
    /// The readers of a stream that must get its messages, each with the number of the first that is certain.
    pub(super) lasting_readers: BTreeMap<u64, usize>,
    /// When parked messages were being moved.
    pub(super) replays: Vec<Span>,
}

pub(super) struct Entry {
    /// `None` for a request.
    pub(super) queue: Option<usize>,
    pub(super) exchange: String,
    pub(super) is_mandatory: bool,
    pub(super) began: u64,
    pub(super) is_transient: bool,
    pub(super) told: Told,
    /// The reader of each delivery that was handled for good.
    pub(super) handled: Vec<u64>,
    /// When a fault would make another copy: from a publish to its outcome, and around an ack.
    pub(super) exposed: Vec<Span>,
    /// How often a replay held it when its client was closed. Such a client cannot ack it, though its copy is confirmed.
    pub(super) closed_replays: usize,
    /// The queues that have it at the end, once for each copy.
    pub(super) found_in: Vec<String>,
    /// Grows with the position of its first copy in the queue.
    pub(super) first_place: Option<usize>,
    pub(super) sequence: Option<Sequence>,
    /// Whether it has failed because of an earlier message of its sequence.
    pub(super) was_stopped: bool,
}

pub(super) struct Commit {
    pub(super) reader: u64,
    /// The messages that it acks. It publishes one result for each.
    pub(super) acked: Vec<usize>,
    pub(super) told: Told,
    /// When the broker may have got it.
    pub(super) during: Span,
}

/// What the publisher was told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Told {
    Confirmed,
    Committed,
    InNoQueue,
    Unknown,
}

impl QueueHistory {
    /// Whether an operator has deleted the queue or one of its exchanges.
    pub(super) fn was_damaged(&self) -> bool {
        self.deleted_at.is_some() || self.has_lost_exchange
    }
}

impl Ledger {
    pub(super) fn queue(&mut self, number: usize) -> &mut QueueHistory {
        self.queues.entry(number).or_default()
    }

    pub(super) fn has_fault_in(&self, span: &Span) -> bool {
        (0..self.faults.len()).any(|fault| self.meets(fault, span))
    }

    pub(super) fn meets(&self, fault: usize, span: &Span) -> bool {
        let fault = &self.faults[fault];
        *fault.start() <= span.end().saturating_add(LAG)
            && *span.start() <= fault.end().saturating_add(LAG)
    }

    /// Holds the fate of each message against what its publisher and its readers were told.
    pub(super) fn judge(&self, plan: &Plan, journal: &Journal) {
        let none = QueueHistory::default();
        for (id, entry) in self.messages.iter().enumerate() {
            let complain = |what: &str| {
                let Entry {
                    told,
                    handled,
                    found_in,
                    exposed,
                    ..
                } = entry;
                journal.fault(format_args!(
                    "message {id} {what}: {told:?}, handled by {handled:?}, found in {found_in:?}, exposed {exposed:?}, \
                     faults {:?}",
                    self.faults
                ));
            };
            let history = entry
                .queue
                .and_then(|it| self.queues.get(&it))
                .unwrap_or(&none);
            let queue = entry.queue.map(|number| &plan.queues[number]);
            let handled_by = |reader: &u64| entry.handled.iter().filter(|it| *it == reader).count();
            let (copies, is_missed) = match queue.filter(|it| it.kind == Kind::Stream) {
                Some(stream) => {
                    let stored = entry
                        .found_in
                        .iter()
                        .filter(|it| **it == stream.name)
                        .count();
                    let is_parked = entry.found_in.len() > stored;
                    let is_missed = (history.lasting_readers.iter())
                        .any(|(reader, first)| id >= *first && handled_by(reader) == 0);
                    let copies = entry
                        .handled
                        .iter()
                        .map(handled_by)
                        .fold(stored, usize::max);
                    (copies, stored == 0 || is_missed && !is_parked)
                }
                None => {
                    let copies = entry.handled.len() + entry.found_in.len();
                    (copies, copies == 0)
                }
            };
            let mut exposed = entry.exposed.iter().chain(&history.replays);
            // A classic queue that goes down forgets its deliveries, so their acks have no effect.
            let is_forgotten = queue.is_some_and(|it| it.kind == Kind::Classic)
                && history.unavailable_at >= Some(entry.began);
            // A client that does not know RabbitMQ 4.3 still hands out and acks what a consumer timeout has requeued.
            let was_taken_back: bool = plan.hides_its_name
                && (self.timeouts.iter()).any(|it| *self.faults[*it].start() >= entry.began);
            // A new consumer of what may be no stream repeats messages, so that it skips none.
            let was_read_again: bool = queue.is_some_and(|it| {
                let stored = entry.found_in.iter().filter(|name| **name == it.name);
                it.kind == Kind::Stream && plan.hides_type_of(it) && stored.count() == 1
            });
            let is_excused = is_forgotten
                || was_taken_back
                || was_read_again
                || copies <= 1 + entry.closed_replays;
            if entry.told == Told::InNoQueue && copies > 0 {
                complain("reached a queue");
            } else if copies > 1 && !is_excused && !exposed.any(|span| self.has_fault_in(span)) {
                complain("has a duplicate that no fault explains");
            } else if copies > 1 {
                journal.saw("explained duplicate");
            }
            if let (Some(queue), Told::Confirmed | Told::Committed, true) =
                (queue, entry.told, is_missed)
            {
                let had_fault = self.has_fault_in(&(entry.began..=u64::MAX));
                let can_refuse = queue.max_length.is_some() || history.unavailable_at.is_some();
                // The taps check that the client waits for the bindings once it knows.
                let was_unbound = history.was_damaged()
                    || plan.services.len() > 1
                        && queue.route == Route::Transient
                        && self.restarted_at.is_some();
                let rule = [
                    (
                        history.deleted_at >= Some(entry.began),
                        "dropped with its queue",
                    ),
                    (
                        entry.is_transient
                            && queue.kind == Kind::Classic
                            && self.restarted_at >= Some(entry.began),
                        "dropped by a restart",
                    ),
                    (
                        queue.kind == Kind::ServerNamed && had_fault,
                        "dropped with an exclusive queue",
                    ),
                    (
                        history.had_no_ack && (had_fault || history.has_reported_loss),
                        "dropped by no_ack",
                    ),
                    (
                        entry.told == Told::Committed
                            && (queue.kind == Kind::Quorum || plan.version == Version::LavinMq)
                            && can_refuse,
                        "dropped by a commit",
                    ),
                    (
                        entry.told == Told::Committed
                            && plan.version == Version::RobustMq
                            && had_fault,
                        "dropped by a commit",
                    ),
                    (!entry.is_mandatory && was_unbound, "dropped as unroutable"),
                ];
                match rule.iter().find(|(applies, _)| *applies) {
                    Some((_, rule)) => journal.saw(rule),
                    None => complain("is lost"),
                }
            }
        }
    }
}
