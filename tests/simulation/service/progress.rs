//! How long work may take that no fault has touched.
//!
//! The broker in memory answers at once, so the *usual time* is that of the round trips. In a seed
//! without latency, any wait for a timer shows.

use super::incident::Span;
use super::ledger::Entry;
use super::plan::Plan;

/// Something that a program waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// The first declaration of a service, which names all queues.
    Start,
    /// One of so many declarations or deletions that run at once.
    Change(u64),
    /// Publishes that need so many rounds of confirms.
    Publish(u64),
    /// A publish without a confirm.
    Send,
    /// A publish in a transaction.
    Add,
    Commit,
    CommitWithAcks,
    Consume,
    Get,
    /// From the time when the queue has a message and its reader has room for it.
    Delivery,
    /// The end of a worker or a client, from the time when the program holds no delivery.
    Stop,
    /// It takes as long as the program's own handlers or the number of its messages demand.
    Untimed,
}

/// Who has waited for some work, and when.
#[derive(Debug)]
pub(super) struct Wait {
    pub(super) work: Work,
    pub(super) service: usize,
    pub(super) queue: Option<usize>,
    pub(super) span: Span,
    /// When the client was last ready before that.
    pub(super) ready_at: u64,
}

impl Wait {
    /// The start and the close of a client involve all its queues.
    pub(super) fn involves(&self, queue: usize) -> bool {
        match (self.work, self.queue) {
            (Work::Start, _) | (Work::Stop, None) => true,
            (_, own) => own == Some(queue),
        }
    }
}

/// The protocol header, start-ok and open.
pub(super) const CONNECT: u64 = 3;
/// channel.open, and then confirm.select, tx.select or basic.qos.
const OPEN: u64 = 2;
/// channel.open, and a declaration that tells the type or the length of a queue.
const QUESTION: u64 = 2;
/// A question that draws 404, then channel.open, the declaration and the binding.
pub(super) const REPAIR: u64 = QUESTION + 3;
/// basic.cancel, the commit of requeues, and channel.close.
const END: u64 = 3;

/// In milliseconds: channel.open twice and connection.close, with two pauses for the broker's count.
pub(super) fn channel_trial(plan: &Plan) -> u64 {
    3 * 2 * plan.roads.latency + 2 * 20
}

impl Work {
    /// The most round trips that it needs one after the other.
    fn round_trips(self, plan: &Plan) -> Option<u64> {
        // A broker that may return a message after its ack gets a channel.flow as a barrier,
        // which may wait for an earlier one.
        let confirm: u64 = 1 + 2 * u64::from(plan.is_unrecognized());
        // A commit into a quorum queue tries its largest message out, and then needs confirms.
        let with_confirms = OPEN + 1 + OPEN + confirm;
        Some(match self {
            // Two connections. Then exchanges, queues and bindings, each on a new channel.
            Work::Start => 2 * CONNECT + 3 * 2,
            // Calls for the same queue keep their order. Each has a queue and a binding, and the
            // first may wait for the channel of another declaration.
            Work::Change(calls) => (1 + calls * 2) * 2,
            Work::Publish(rounds) => OPEN + rounds * confirm,
            Work::Send => OPEN,
            Work::Add => plan.type_questions() * QUESTION + OPEN,
            Work::Commit => QUESTION + OPEN + 1 + with_confirms,
            // A rollback and the commit of requeues may come first.
            Work::CommitWithAcks => {
                2 + QUESTION + 1 + u64::from(plan.confirms_results()) * with_confirms
            }
            // A dropped consumer of the queue ends first.
            Work::Consume => END + QUESTION + OPEN + 1,
            Work::Get => END + 2,
            // An ack is on its way, or a new consumer replaces the old one.
            Work::Delivery => 1 + 1 + OPEN + 1,
            // A worker first publishes its last retry, on a new connection.
            Work::Stop => CONNECT + OPEN + confirm + END,
            Work::Untimed => return None,
        })
    }

    /// In milliseconds. A race may hold back consume-ok, a delivery or channel.close.
    pub(super) fn usual_time(self, plan: &Plan) -> Option<u64> {
        let race: u64 = plan.races.map_or(0, |races| races.delay.as_millis() as u64);
        let held_frames: u64 = match self {
            Work::Consume | Work::Delivery => 3,
            Work::Add => plan.type_questions(),
            Work::CommitWithAcks | Work::Stop | Work::Get | Work::Change(_) => 1,
            _ => 0,
        };
        Some(self.round_trips(plan)? * 2 * plan.roads.latency + held_frames * race)
    }
}

/// A time from which a message that has just been delivered was surely ready in its queue.
pub(super) fn ready_since(entry: &Entry, is_redelivered: bool) -> u64 {
    // The last one can be for another reader of a stream, and date from before a silence.
    let starts = entry
        .deliveries
        .iter()
        .map(|delivery| *delivery.span.start());
    let delivered_at: u64 = starts.max().unwrap_or(0);
    match (&entry.publishes[..], entry.deliveries.len(), is_redelivered) {
        ([], 1, false) => entry.began,
        ([publish], 1, false) => delivered_at.min(*publish.span.end()),
        // The ledger does not know when it has come back.
        _ => delivered_at,
    }
}
