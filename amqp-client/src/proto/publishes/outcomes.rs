//! Gives each publish its outcome, and stores the outcome until the owner takes it.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use amqp_codec::{ReplyCode, ShortStr};
use bytes::Bytes;

use super::packing::unpack;
use crate::counts::Counts;
use crate::message::Publication;
use crate::outcome::{FollowedBy, Outcome, Returned, UnknownReason};
use crate::proto::after;
use crate::proto::event::{Event, Events};
use crate::proto::ids::{ChannelId, PublishId, PublishSeq};
use crate::proto::numbers::Numbers;

/// Data that the owner of a connection (the code that drives it) attaches to a publish in confirm mode. The connection
/// stores the data until the publish has an outcome.
///
/// Use `()`, a number, a `String`, a `Vec`, or an `Option` of any type. For a type of your own, an empty `impl` is enough.
pub trait PublishData: Default {
    /// Whether the owner wants an [`Event::Settled`] for the outcome. Only a tuned driver returns `false`. It then has to
    /// take the outcome with [`publish_state`](crate::proto::Connection::publish_state), or the outcome stays in memory.
    fn wants_event(&self) -> bool {
        true
    }
}

macro_rules! publish_data {
    ($($type:ty),*) => { $(impl PublishData for $type {})* };
}
publish_data!(
    (),
    u8,
    u16,
    u32,
    u64,
    u128,
    usize,
    i8,
    i16,
    i32,
    i64,
    i128,
    isize,
    String
);
impl<T> PublishData for Option<T> {}
impl<T> PublishData for Vec<T> {}

/// The broker's answer to a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Ack,
    Nack,
}

/// What an acked mandatory publish waits for, because the broker may still return it.
#[derive(Debug, Clone, Copy)]
pub(super) enum Hold {
    /// The reply to a method that is sent after the ack.
    RoundTrip,
    For(Duration),
}

/// Stores the outcomes of publishes until the owner takes them. Also counts all outcomes.
#[derive(Debug)]
pub(super) struct Outcomes<P> {
    /// Publishes that were acked, and whose outcomes the owner has not taken.
    pub(super) acked: Numbers,
    /// Other outcomes that the owner has not taken.
    pub(super) settled: BTreeMap<u64, Outcome>,
    /// Acked mandatory publishes that the broker may still return.
    pub(super) awaiting_return: BTreeMap<u64, Open<P>>,
    /// The deadlines for `awaiting_return`, in ack order. An entry may remain after its publish was returned.
    pub(super) return_deadlines: VecDeque<(u64, Instant)>,
    /// The publishes in `awaiting_return` that wait for a round trip, and whether it has been started.
    pub(super) unproven: BTreeMap<u64, bool>,
    /// The total body size of the publishes that have no outcome yet.
    pub(super) bytes: usize,
    pub(super) counts: Counts,
}

/// A publish without an outcome.
#[derive(Debug)]
pub(super) struct Open<P> {
    pub(super) publication: Publication,
    /// The owner's [`PublishData`] for this publish.
    pub(super) data: P,
    /// The offset of the publish's first byte in the outgoing stream, or `u64::MAX` until the offset is known.
    pub(super) start: u64,
    /// The reply code and text, if the broker has returned the message. A returned publish still waits for its confirm.
    pub(super) returned: Option<Box<ReturnReason>>,
    /// Whether the message has no `x-return-number` header.
    pub(super) is_known_by_id: bool,
    /// Whether the body [shares a block](super::packing) with others.
    pub(super) is_packed: bool,
    /// Whether the owner has called `forget`, and so will never take the outcome.
    pub(super) forgotten: bool,
}

#[derive(Debug)]
pub(super) struct ReturnReason {
    pub(super) code: ReplyCode,
    pub(super) text: ShortStr<'static>,
}

/// Reports outcomes to the owner of the connection.
pub(crate) struct Report<'a, P> {
    pub(crate) channel: ChannelId,
    pub(crate) events: &'a mut Events<P>,
    /// Collects the message bodies that are no longer needed, so that they can be dropped later.
    pub(crate) spent: &'a mut Vec<Bytes>,
}

impl<P: PublishData> Outcomes<P> {
    /// Handles the ack or nack of one publish. If `hold` is set, an acked mandatory publish waits in
    /// `awaiting_return`. Its second part is the present time.
    ///
    /// Forced inlining saves 33 instructions for each publish.
    #[inline(always)]
    pub(super) fn confirm(
        &mut self,
        seq: u64,
        entry: &mut Option<Open<P>>,
        verdict: Verdict,
        hold: Option<(&Hold, Instant)>,
        report: &mut Report<'_, P>,
    ) {
        match entry {
            Some(open) if verdict == Verdict::Ack && open.returned.is_none() && hold.is_none() => {
                self.ack(seq, open, report);
            }
            _ => self.confirm_slow(seq, entry, verdict, hold, report),
        }
    }

    /// The fast path of `confirm`: settles a publish as acked. Moves only the body and `data` out of `open`. The caller
    /// drops the other fields in place.
    #[inline]
    fn ack(&mut self, seq: u64, open: &mut Open<P>, report: &mut Report<'_, P>) {
        let body = open.publication.message.take_body();
        self.bytes -= body.len();
        self.counts.acked += 1;
        report.spent.push(body);
        if !open.forgotten {
            self.acked.insert(seq);
            if open.data.wants_event() {
                report.settled(seq, std::mem::take(&mut open.data));
            }
        }
    }

    /// The slow path of `confirm`: handles nacks, returned messages, and channels that wait for late returns.
    #[cold]
    fn confirm_slow(
        &mut self,
        seq: u64,
        entry: &mut Option<Open<P>>,
        verdict: Verdict,
        hold: Option<(&Hold, Instant)>,
        report: &mut Report<'_, P>,
    ) {
        let Some(open) = entry.take() else { return };
        match hold {
            Some((hold, now))
                if verdict == Verdict::Ack
                    && open.returned.is_none()
                    && open.publication.message.is_mandatory() =>
            {
                self.awaiting_return.insert(seq, open);
                match *hold {
                    Hold::RoundTrip => _ = self.unproven.insert(seq, false),
                    Hold::For(wait) => self.hold_until(seq, after(now, wait)),
                }
            }
            _ => self.settle(seq, open, Ending::of(verdict), report),
        }
    }

    pub(super) fn hold_until(&mut self, seq: u64, deadline: Instant) {
        self.return_deadlines.push_back((seq, deadline));
        if self.return_deadlines.len() > COMPACTION_THRESHOLD + 2 * self.awaiting_return.len() {
            let awaiting = &self.awaiting_return;
            self.return_deadlines
                .retain(|(seq, _)| awaiting.contains_key(seq));
        }
    }

    /// Gives a publish its outcome if it is in `awaiting_return`.
    pub(super) fn settle_held(&mut self, seq: u64, ending: Ending, report: &mut Report<'_, P>) {
        self.unproven.remove(&seq);
        if let Some(open) = self.awaiting_return.remove(&seq) {
            self.settle(seq, open, ending, report);
        }
    }

    /// Gives a publish its outcome.
    pub(super) fn settle(
        &mut self,
        seq: u64,
        open: Open<P>,
        ending: Ending,
        report: &mut Report<'_, P>,
    ) {
        let Open {
            mut publication,
            data,
            returned,
            forgotten,
            is_packed,
            ..
        } = open;
        if is_packed {
            unpack(publication.message.body_mut());
        }
        self.bytes -= publication.message.body().len();
        let outcome = match (returned, ending) {
            (Some(return_reason), ending) => {
                return_reason.into_outcome(publication, PublishSeq(seq), &ending)
            }
            (None, Ending::Ack) => {
                report.spent.push(publication.message.take_body());
                Outcome::Acked
            }
            (None, Ending::Nack) => Outcome::Nacked(Box::new(publication)),
            (None, Ending::GaveUp(reason)) => Outcome::Unknown {
                publication: Box::new(publication),
                reason,
            },
        };
        self.counts.add(&outcome);
        if forgotten {
            return report.discard(outcome);
        }
        if data.wants_event() {
            report.settled(seq, data);
        }
        match outcome {
            Outcome::Acked => self.acked.insert(seq),
            outcome => _ = self.settled.insert(seq, outcome),
        }
    }
}

/// A return that a nack follows is a nack: LavinMQ answers like that when a queue is full. The stored outcome keeps the
/// return, which is reported if the owner forgets the publish.
pub(super) fn for_the_owner(stored: Outcome) -> Outcome {
    match stored {
        Outcome::Returned(it) if it.followed_by == FollowedBy::Nack => {
            Outcome::Nacked(Box::new(it.publication))
        }
        other => other,
    }
}

/// A list of deadlines up to this length is not compacted.
pub(super) const COMPACTION_THRESHOLD: usize = 64;

/// The event that ends the wait for a confirm.
pub(super) enum Ending {
    Ack,
    Nack,
    /// The client has stopped waiting, for this reason.
    GaveUp(UnknownReason),
}

impl Ending {
    fn of(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Ack => Ending::Ack,
            Verdict::Nack => Ending::Nack,
        }
    }
}

impl ReturnReason {
    fn into_outcome(self, publication: Publication, seq: PublishSeq, ending: &Ending) -> Outcome {
        let ReturnReason { code, text } = self;
        Outcome::Returned(Box::new(Returned {
            code,
            text,
            publication,
            number: Some(seq.0),
            followed_by: match ending {
                Ending::Ack => FollowedBy::Ack,
                Ending::Nack => FollowedBy::Nack,
                Ending::GaveUp(_) => FollowedBy::Nothing,
            },
        }))
    }
}

impl<P> Report<'_, P> {
    #[inline]
    fn settled(&mut self, seq: u64, data: P) {
        let id = PublishId {
            channel: self.channel,
            seq: PublishSeq(seq),
        };
        self.events.settled(id, data);
    }

    /// Discards an outcome that the owner will not take. A returned message is still reported, as [`Event::Returned`].
    pub(super) fn discard(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Acked => {}
            Outcome::Returned(returned) => {
                let event = Event::Returned(self.channel, returned);
                self.events.push_back(event);
            }
            Outcome::Nacked(mut publication)
            | Outcome::Unknown {
                mut publication, ..
            } => {
                self.spent.push(publication.message.take_body());
            }
        }
    }
}
