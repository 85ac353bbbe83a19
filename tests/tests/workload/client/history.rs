//! What the program and the operator have done, and what the proxy has seen.
//!
//! An act is written down before it is carried out, so that its effect never comes first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use amqp_client::Error;
use amqp_client::client::{NotReady, Verdict};
use amqp_client::error::MessageTooLarge;
use amqp_tests::Version;

use super::stranded::Results;
use crate::ledger::{Id, Ledger};
use crate::queues::{Kind, Queue};
use crate::seed::Seed;
use crate::set_aside::Reason;
use crate::verdict;

/// An index into [`History::readers`].
pub(super) type ReaderId = usize;
/// An index into [`History::subscriptions`].
pub(super) type SubscriptionId = usize;

/// A consumer argument that tells the proxy the [`SubscriptionId`]. The broker ignores it.
pub(super) const SUBSCRIPTION: &str = "subscription";

#[derive(Default)]
pub(super) struct History {
    pub(super) ledger: Arc<Ledger>,
    pub(super) verdict: verdict::Verdict,
    /// Whether a quorum queue takes each requeue for a failed delivery.
    pub(super) counts_requeues: bool,
    pub(super) messages: BTreeMap<Id, Journey>,
    pub(super) readers: Vec<Reader>,
    pub(super) subscriptions: Vec<Stage>,
    /// For each queue, the dropped calls of `get` that have not explained a failure yet.
    pub(super) dropped_gets: BTreeMap<Queue, u64>,
    /// For each queue that was deleted, the first message that was made after the deletion.
    pub(super) deleted: BTreeMap<String, Id>,
    /// The queues whose last messages have been judged.
    pub(super) audited: BTreeSet<Queue>,
    /// The queues that have a member on the victim of an outage, or are reached through it.
    pub(super) exposed: BTreeSet<String>,
    pub(super) is_closing: bool,
    /// The messages that the broker has delivered at each offset of each stream.
    pub(super) offsets: BTreeMap<(String, u64), BTreeSet<Id>>,
    pub(super) results: Results,
    cut_connections: BTreeSet<usize>,
}

/// What the program has done with a subscription or a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Running,
    Ended,
}

/// A consumer, or the gets of a channel.
#[derive(Debug, Default)]
pub(super) struct Reader {
    pub(super) connection: usize,
    pub(super) channel: u16,
    pub(super) queue: String,
    pub(super) subscription: Option<SubscriptionId>,
    pub(super) no_ack: bool,
    pub(super) cancel: Cancel,
    pub(super) is_cancelled_by_broker: bool,
    pub(super) settlements: Settlements,
    /// Whether the broker has closed the channel, or answered its close.
    pub(super) is_closed: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cancel {
    #[default]
    NotSent,
    Sent,
    Answered(Instant),
}

/// Whether the settlements of a reader are sure to take effect. The broker's channel holds them
/// back while a quorum queue is busy, and discards them when it closes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Settlements {
    /// They come before the cancel, whose answer proves it.
    #[default]
    Early,
    /// One has followed the cancel, or belongs to a get.
    Late,
    /// The same, and the client has then given the queue time before it closed the channel.
    LateWithPause,
}

/// What has happened to one message.
#[derive(Debug, Default)]
pub(super) struct Journey {
    /// Where each copy was published: to its own queue, or to a retry queue.
    pub(super) copies: Vec<String>,
    /// The reader of each delivery.
    pub(super) holders: Vec<ReaderId>,
    /// When it last passed the proxy.
    pub(super) seen: Option<Instant>,
    /// The broker's count of failed deliveries at that time.
    pub(super) failures: u64,
    /// How often the program has settled it in a way that counts as a failure.
    pub(super) failed_by_program: u64,
    /// The readers whose end has explained a failure. Each can do that once.
    pub(super) charged: BTreeSet<ReaderId>,
    /// The failures that dropped calls of `get` have explained.
    pub(super) dropped_gets: u64,
    /// How often the program has acked or rejected it.
    pub(super) removals: usize,
    pub(super) is_rejected: bool,
    pub(super) is_too_large: bool,
    /// Whether the client has told the program that it is too large.
    pub(super) is_reported: bool,
}

impl Journey {
    /// The reader that had it last. Copies have the same id, so with copies it can be any holder.
    pub(super) fn last_holders(&self) -> &[ReaderId] {
        match self.copies.len() {
            1 => &self.holders[self.holders.len().saturating_sub(1)..],
            _ => &self.holders,
        }
    }
}

impl History {
    pub(super) fn new(seed: &Seed) -> Self {
        History {
            ledger: seed.ledger.clone(),
            verdict: seed.verdict.clone(),
            counts_requeues: seed.version != Version::V4_3,
            ..History::default()
        }
    }

    pub(super) fn message(&mut self, id: Id) -> &mut Journey {
        self.messages.entry(id).or_default()
    }

    /// The program is about to settle a delivery.
    pub(super) fn intend(&mut self, id: Id, verdict: Verdict) {
        match verdict {
            Verdict::Reject => self.message(id).is_rejected = true,
            Verdict::RequeueAsFailed => self.message(id).failed_by_program += 1,
            Verdict::Requeue if self.counts_requeues => self.message(id).failed_by_program += 1,
            _ => {}
        }
    }

    /// The program has acked or rejected a delivery. Checks that it is no needless duplicate.
    pub(super) fn remove(&mut self, queue: &Queue, id: Id) -> Result<(), Error> {
        self.ledger.remove(id);
        self.message(id).removals += 1;
        let message = &self.messages[&id];
        let holders = message.holders.iter().map(|holder| &self.readers[*holder]);
        let lost_acks = holders
            .filter(|holder| self.is_cut(holder) || self.may_outrun_acks(queue, holder))
            .count();
        let lost_acks = lost_acks + usize::from(self.met_outage(&queue.name));
        if queue.kind == Kind::Stream || message.removals <= message.copies.len() + lost_acks {
            return Ok(());
        }
        if queue.kind == Kind::Quorum {
            self.allow_for_slow_queue(&message.holders);
        }
        let fault = format!("message {id} of {} came again after its ack", queue.name);
        Err(self.unexplained(id, fault))
    }

    /// A closing channel waits only for the classic queues of its consumers
    /// (`rabbit_channel:notify_queues`). Its end can reach another node before an ack that follows
    /// a get or a cancel.
    fn may_outrun_acks(&self, queue: &Queue, reader: &Reader) -> bool {
        let is_late = reader.settlements != Settlements::Early;
        self.verdict.outage.is_some() && queue.kind == Kind::Classic && is_late
    }

    /// Sets the seed aside if the close of one of these readers may have overtaken a settlement,
    /// although the client has paused. No method lets a client wait for such a settlement.
    pub(super) fn allow_for_slow_queue(&self, holders: &[ReaderId]) {
        let has_paused =
            |id: &ReaderId| self.readers[*id].settlements == Settlements::LateWithPause;
        if holders.iter().any(has_paused) {
            self.verdict.set_aside(Reason::PauseTooShort);
        }
    }

    /// Adds the journey of a message to a fault.
    pub(super) fn unexplained(&self, id: Id, mut fault: String) -> Error {
        let message = &self.messages[&id];
        fault += &format!("\n  {message:?}");
        for holder in &message.holders {
            let reader = &self.readers[*holder];
            fault += &format!("\n  {holder}: {:?}, {reader:?}", self.stage(reader));
        }
        Error::other(fault)
    }

    /// Says what the service of a queue still waits for.
    pub(super) fn hang(&self, queue: &Queue) -> Error {
        let owed = self.awaited(queue);
        match owed.first() {
            Some(first) => {
                self.unexplained(*first, format!("it hangs without the messages {owed:?}"))
            }
            None => Error::other("it hangs"),
        }
    }

    /// Whether all that the queue owes went to cancelled consumers whose channels never closed.
    pub(super) fn awaits_cancelled_consumers(&self, queue: &Queue) -> bool {
        let is_stuck = |id| {
            let holder = self.messages[id]
                .holders
                .last()
                .map(|reader| &self.readers[*reader]);
            holder.is_some_and(|reader| reader.cancel != Cancel::NotSent && !reader.is_closed)
        };
        let owed = self.awaited(queue);
        !owed.is_empty() && owed.iter().all(is_stuck)
    }

    /// Whether a result waits on a nacked channel, while a consumer stalls the same connection.
    pub(super) fn has_stranded_result(&self, health: &[NotReady]) -> bool {
        let stalls = |reader: &&Reader| {
            health.iter().any(|cause| match cause {
                NotReady::BufferFull(queue) => queue.to_string() == reader.queue,
                _ => false,
            })
        };
        let open = self.readers.iter().filter(|reader| !reader.is_closed);
        let stalled = BTreeSet::from_iter(open.filter(stalls).map(|reader| reader.connection));

        let mut connections = self.results.behind_nacks();
        connections.any(|connection| stalled.contains(&connection))
    }

    fn awaited(&self, queue: &Queue) -> Vec<Id> {
        let owed = self.ledger.owed_by(queue).into_iter();
        owed.filter(|id| self.messages[id].removals == 0 && !self.messages[id].is_reported)
            .collect()
    }

    /// The client calls a message too large. Returns whether that is true.
    pub(super) fn report(&mut self, report: &MessageTooLarge) -> bool {
        let id = report.message_id.as_ref().unwrap().to_string();
        let message = self.message(id.parse().unwrap());
        message.is_reported = true;
        message.is_too_large
    }

    /// Whether a reader of the queue has yet to get a confirmed message, or to hear of it.
    pub(super) fn has_work(&self, queue: &Queue) -> bool {
        self.ledger.owed_by(queue).iter().any(|id| {
            let message = &self.messages[id];
            match message.is_too_large {
                // The report may have been the result of a dropped call.
                true => !message.is_reported && !self.dropped_gets.contains_key(queue),
                false => message.removals == 0,
            }
        })
    }

    pub(super) fn stage(&self, reader: &Reader) -> Option<Stage> {
        reader.subscription.map(|id| self.subscriptions[id])
    }

    pub(super) fn cut(&mut self, connection: usize) {
        self.cut_connections.insert(connection);
    }

    pub(super) fn cuts(&self) -> usize {
        self.cut_connections.len()
    }

    pub(super) fn is_cut(&self, reader: &Reader) -> bool {
        !reader.is_closed && self.cut_connections.contains(&reader.connection)
    }

    pub(super) fn consumers(&self, queue: &Queue) -> Vec<ReaderId> {
        (0..self.readers.len())
            .filter(|id| self.readers[*id].queue == queue.name)
            .filter(|id| self.is_consuming(&self.readers[*id]))
            .collect()
    }

    /// Whether it is a consumer that has not ended, as far as the client can know.
    fn is_consuming(&self, reader: &Reader) -> bool {
        let is_cancelled = reader.cancel != Cancel::NotSent || reader.is_cancelled_by_broker;
        reader.subscription.is_some() && !is_cancelled && !reader.is_closed && !self.is_cut(reader)
    }

    pub(super) fn readers_without_acks(&self, queue: &Queue) -> impl Iterator<Item = &Reader> {
        self.readers
            .iter()
            .filter(|reader| reader.no_ack && reader.queue == queue.name)
    }

    pub(super) fn met_outage(&self, queue: &str) -> bool {
        self.verdict.outage_has_begun() && self.exposed.contains(queue)
    }

    /// Whether the broker has had a reason to refuse or end a reader of the queue.
    pub(super) fn was_disturbed(&self, queue: &str) -> bool {
        self.was_deleted(queue) || self.met_outage(queue)
    }

    pub(super) fn was_deleted(&self, queue: &str) -> bool {
        self.deleted.contains_key(queue)
    }

    /// Whether the broker has delivered two messages at one offset of the stream.
    pub(super) fn has_reused_offset(&self, stream: &str) -> bool {
        let mut offsets = self.offsets.iter();
        offsets.any(|((name, _), messages)| name == stream && messages.len() > 1)
    }

    pub(super) fn is_deletion_over(&self, queue: &str) -> bool {
        self.deleted.get(queue).is_some_and(|next| *next != Id::MAX)
    }

    /// Whether the message was made before a deletion of its queue was over.
    pub(super) fn met_deletion(&self, queue: &Queue, id: Id) -> bool {
        self.deleted.get(&queue.name).is_some_and(|next| id < *next)
    }
}

#[test]
fn only_a_result_on_a_nacked_channel_of_a_stalled_connection_is_stranded() {
    // A result begins with `b` and ends with `e`. It is sent on the reader's connection with `s`,
    // and on another with `S`. `n` and `N` are nacks there, `o` is one on another channel, and `c`
    // is a close. With `f`, the reader's buffer is full, and with `F` that of another queue.
    for (script, is_stranded) in [
        ("bsnf", true),
        ("bsn", false),
        ("bsnF", false),
        ("bsf", false),
        ("bsof", false),
        ("bnf", false),
        ("snf", false),
        ("bsnef", false),
        ("bsncf", false),
        ("bscnf", false),
        ("bsnSf", false),
        ("bSNf", false),
    ] {
        let (mut history, mut health) = (History::default(), Vec::new());
        let results = &mut history.results;
        for step in script.chars() {
            let channel = (usize::from(step.is_uppercase()), 1);
            match step {
                'b' => results.begin(7),
                'e' => results.end(7),
                's' | 'S' => results.sent(7, channel),
                'n' | 'N' => results.nacked(channel),
                'o' => results.nacked((0, 2)),
                'c' => results.closed(channel),
                queue => health.push(NotReady::BufferFull(queue.to_string().try_into().unwrap())),
            }
        }
        history.readers.push(Reader {
            queue: "f".into(),
            ..Reader::default()
        });
        assert_eq!(
            history.has_stranded_result(&health),
            is_stranded,
            "{script}"
        );
    }
}
