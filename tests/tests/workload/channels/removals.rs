//! Checks that a message is gone once the program has acked or rejected it: no other channel
//! removes it again, and its queue does not have it in the end.
//!
//! The program says what it has removed, so an ack that the client never sends is missed too. The
//! methods on the wire tell whether the broker was entitled to discard it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::time::Instant;

use amqp_codec::observer::Side;
use amqp_codec::{Method, MethodId};

use super::ending::AT_ONCE;
use crate::audit;
use crate::frames::{Entry, Settlement};
use crate::ledger::Id;
use crate::queues::Kind;
use crate::seed::Seed;
use crate::set_aside::{PAUSE, Reason};

/// One use of a channel number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Incarnation {
    pub(super) number: u16,
    /// The position in the seed's frames at which it was open.
    pub(super) position: usize,
}

/// An ack or a reject that the client has accepted, and in a transaction also committed.
pub(super) struct Removal {
    pub(super) id: Id,
    pub(super) tag: u64,
    pub(super) at: Instant,
}

#[derive(Default)]
pub(super) struct Removals(Mutex<BTreeMap<Incarnation, Vec<Removal>>>);

/// A removal that must have taken effect.
struct Due {
    channel: u16,
    tag: u64,
    /// A quorum queue may have needed longer than the client's pause, and no method waits for it.
    had_pause: bool,
}

impl Removals {
    pub(super) fn add(&self, channel: Incarnation, removals: Vec<Removal>) {
        let mut channels = self.0.lock().unwrap();
        channels.entry(channel).or_default().extend(removals);
    }

    /// All channels of the actors have ended.
    pub(super) async fn check(&self, seed: &Seed) {
        let due = self.due(seed);
        let queues: BTreeSet<_> = due.keys().map(|id| seed.ledger.queue_of(*id)).collect();
        let mut left = BTreeSet::new();
        for queue in &queues {
            left.extend(audit::ready(seed.address, &seed.vhost, queue).await);
        }
        let mut was_too_slow = false;
        for (id, removals) in &due {
            // Only the last removal of a message can have had an effect.
            let missed = removals.len() - usize::from(!left.contains(id));
            let (paused, others): (Vec<_>, Vec<_>) = removals.iter().partition(|due| due.had_pause);
            if missed > paused.len() {
                let (queue, Due { channel, tag, .. }) = (seed.ledger.queue_of(*id).name, others[0]);
                let fault = format!("message {id} of {queue} came again after its ack (tag {tag})");
                return seed.verdict.fault(*channel, fault);
            }
            was_too_slow |= missed > 0;
        }
        if was_too_slow {
            seed.verdict.set_aside(Reason::PauseTooShort);
        }
    }

    fn due(&self, seed: &Seed) -> BTreeMap<Id, Vec<Due>> {
        let mut due = BTreeMap::<_, Vec<_>>::new();
        for (channel, removals) in &*self.0.lock().unwrap() {
            let wire = Wire::read(&seed.frames.of_channel(channel.number, channel.position));
            for &Removal { id, tag, at } in removals {
                let kind = seed.ledger.queue_of(id).kind;
                let was_read = wire.read.iter().any(|settlement| settlement.covers(tag));
                let had_pause = match (kind, wire.graceful_close) {
                    // A stream keeps its messages.
                    (Kind::Stream, _) => continue,
                    (Kind::Classic, Some(_)) => false,
                    (Kind::Quorum, Some(closed)) => was_read && closed >= at + PAUSE,
                    (Kind::Classic, None) if was_read => false,
                    // The broker discards what follows a method that it refuses.
                    (Kind::Classic, None) => continue,
                    // Without a pause, it also discards what it holds back for a quorum queue.
                    (Kind::Quorum, None) => continue,
                };
                let channel = channel.number;
                due.entry(id).or_default().push(Due {
                    channel,
                    tag,
                    had_pause,
                });
            }
        }
        due
    }
}

/// What the methods of one channel show.
struct Wire {
    /// The settlements that came before a request which the broker has answered.
    read: Vec<Settlement>,
    /// When the client closed the channel, unless it did so at once or the broker closed it too.
    graceful_close: Option<Instant>,
}

impl Wire {
    fn read(entries: &[Entry]) -> Self {
        let (mut settlements, mut read, mut graceful_close) = (Vec::new(), 0, None);
        // Each unanswered request, with the number of settlements before it.
        let mut requests = VecDeque::<(MethodId, usize)>::new();
        for entry in entries {
            let method = entry.frame.method().unwrap();
            match (entry.sender, &method) {
                (Side::Server, Method::ChannelClose(_)) => {
                    graceful_close = None;
                    break;
                }
                (Side::Server, _) => {
                    let is_reply =
                        |(request, _): &(MethodId, _)| request.replies().contains(&method.id());
                    if let Some(index) = requests.iter().position(is_reply) {
                        read = read.max(requests.remove(index).unwrap().1);
                    }
                }
                (Side::Client, _) => {
                    settlements.extend(Settlement::of(&method));
                    if !method.id().replies().is_empty() && !method.no_wait() {
                        requests.push_back((method.id(), settlements.len()));
                    }
                    if let Method::ChannelClose(close) = &method {
                        graceful_close = (close.reply_text != AT_ONCE).then_some(entry.at);
                    }
                }
            }
        }
        settlements.truncate(read);
        Wire {
            read: settlements,
            graceful_close,
        }
    }
}
