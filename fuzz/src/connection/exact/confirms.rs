//! The outcome that each publish in confirm mode must get, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use amqp_client::error::NotSent;
use amqp_client::proto::{ChannelId, ConfirmStatus, PublishId, PublishSeq};
use amqp_client::{Counts, FollowedBy, Publication};

use super::link::Link;
use super::seen::{Reason, Seen, SeenOutcome, SeenReturn};
use super::steps::{CONFIRM_TIMEOUT, Setup, pick};
use crate::connection::accounts::Kept;

pub(super) struct Confirms {
    channel: ChannelId,
    last: u64,
    /// Each mandatory publish, also if it has its outcome.
    mandatory: BTreeMap<u64, Publication>,
    /// The publishes without an outcome.
    open: BTreeMap<u64, Open>,
    /// Those that got their outcome without a confirm. They still take room.
    late: BTreeSet<u64>,
    pub(super) counts: Counts,
    /// Whether a return without a number has looked like a publish.
    has_seen_alike_return: bool,
}

struct Open {
    publication: Publication,
    state: State,
    deadline: Instant,
    has_event: bool,
    is_forgotten: bool,
}

#[derive(PartialEq)]
enum State {
    Sent,
    Returned(Box<SeenReturn>),
    Acked(Wait),
}

/// What an acked mandatory publish waits for, because a return may still follow.
#[derive(Clone, Copy, PartialEq)]
enum Wait {
    NextRoundTrip,
    ThisRoundTrip,
    Until(Instant),
}

/// What gives a publish its outcome.
#[derive(Clone, Copy)]
enum End {
    Ack,
    Nack,
    GiveUp(Reason),
}

impl Confirms {
    pub(super) fn new(channel: ChannelId) -> Self {
        Confirms {
            channel,
            last: 0,
            mandatory: BTreeMap::new(),
            open: BTreeMap::new(),
            late: BTreeSet::new(),
            counts: Counts::default(),
            has_seen_alike_return: false,
        }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.open.len() + self.late.len()
    }

    pub(super) fn is_in_flight(&self, seq: u64) -> bool {
        self.open.contains_key(&seq) || self.late.contains(&seq)
    }

    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    fn bytes_in_flight(&self) -> usize {
        self.open
            .values()
            .map(|open| open.publication.message.body().len())
            .sum()
    }

    pub(super) fn may_be_returned(&self, seq: u64) -> bool {
        self.open.get(&seq).is_some_and(|open| {
            open.publication.message.is_mandatory() && !matches!(open.state, State::Returned(_))
        })
    }

    /// The last mandatory publish that a client without return numbers cannot tell from this one.
    pub(super) fn last_like(&self, setup: &Setup, publication: &Publication) -> Option<u64> {
        let is_alike =
            |sent: &Publication| !setup.compares_contents() || are_alike(sent, publication);
        let (seq, _) = self.mandatory.iter().rfind(|(_, sent)| is_alike(sent))?;
        Some(*seq)
    }

    /// The numbers of the open publishes for which `is_chosen` holds.
    fn select(&self, is_chosen: impl Fn(u64, &Open) -> bool) -> Vec<u64> {
        let chosen = self
            .open
            .iter()
            .filter(|(seq, open)| is_chosen(**seq, open));
        chosen.map(|(seq, _)| *seq).collect()
    }

    fn id(&self, seq: u64) -> PublishId {
        PublishId {
            channel: self.channel,
            seq: PublishSeq(seq),
        }
    }

    // ----- the user -----

    /// Returns what the client must answer to this publish.
    pub(super) fn publish(
        &mut self,
        link: &Link,
        publication: &Publication,
        has_event: bool,
    ) -> Result<PublishSeq, NotSent> {
        self.check_room(&link.setup, publication)?;
        self.last += 1;
        if publication.message.is_mandatory() {
            self.mandatory.insert(self.last, publication.clone());
        }
        let open = Open {
            publication: publication.clone(),
            state: State::Sent,
            deadline: link.now + CONFIRM_TIMEOUT,
            has_event,
            is_forgotten: false,
        };
        self.open.insert(self.last, open);
        Ok(PublishSeq(self.last))
    }

    fn check_room(&self, setup: &Setup, publication: &Publication) -> Result<(), NotSent> {
        // Without numbers, a message that the broker can return waits for one that looks like it.
        let rival = self
            .last_like(setup, publication)
            .filter(|_| publication.message.is_mandatory() && !setup.has_return_numbers);
        if self.late.len() >= setup.max_in_flight
            || rival.is_some_and(|seq| self.late.contains(&seq))
        {
            return Err(NotSent::Unconfirmed {
                timed_out: self.late.len(),
            });
        }
        let bytes: usize = self.bytes_in_flight();
        let is_full: bool = self.in_flight() >= setup.max_in_flight
            || bytes > 0 && bytes + publication.message.body().len() > setup.max_bytes
            || rival.is_some_and(|seq| self.open.contains_key(&seq));
        if is_full { Err(NotSent::Full) } else { Ok(()) }
    }

    pub(super) fn forget(&mut self, link: &mut Link, which: u8) {
        if let Some(seq) = pick(self.select(|_, open| !open.is_forgotten), which) {
            let kept: Kept = link.conn.forget(self.id(seq));
            assert_eq!(kept.index as u64, seq, "the data of another publish");
            self.open
                .entry(seq)
                .and_modify(|open| open.is_forgotten = true);
        }
    }

    // ----- the broker -----

    /// An ack or a nack covers this publish. Only the first one counts.
    pub(super) fn confirm(&mut self, link: &mut Link, seq: u64, is_ack: bool) {
        if self.late.remove(&seq) {
            self.counts.late += 1;
        }
        let Some(open) = self.open.get_mut(&seq) else {
            return;
        };
        let wait: Option<Wait> = match link.setup.may_return_late() {
            true => Some(Wait::NextRoundTrip),
            false => return_wait(link),
        };
        match (&open.state, wait) {
            (State::Acked(_), _) => {}
            (State::Sent, Some(wait)) if is_ack && open.publication.message.is_mandatory() => {
                open.state = State::Acked(wait);
            }
            (State::Sent | State::Returned(_), _) => {
                self.end(link, seq, if is_ack { End::Ack } else { End::Nack })
            }
        }
    }

    /// The frames show that this return belongs to the publish `seq`.
    pub(super) fn return_of(&mut self, link: &mut Link, seq: u64, mut returned: SeenReturn) {
        returned.number = Some(seq);
        if !self.may_be_returned(seq) {
            self.counts.late_returns += 1;
            return link.expect(Seen::Returned(self.channel, returned));
        }
        let open: &mut Open = self.open.get_mut(&seq).expect("it may be returned");
        returned.publication = open.publication.clone();
        let before: State = std::mem::replace(&mut open.state, State::Returned(Box::new(returned)));
        if let State::Acked(_) = before {
            self.end(link, seq, End::Ack);
        }
    }

    /// Each publish that looks like this return becomes unknown. If no return has ever looked like
    /// a publish, the broker may change messages, and all that may be returned become unknown.
    pub(super) fn return_without_number(&mut self, link: &mut Link, returned: SeenReturn) {
        let alike: Vec<u64> = self.select(|seq, open| {
            self.may_be_returned(seq) && are_alike(&open.publication, &returned.publication)
        });
        self.has_seen_alike_return |= !alike.is_empty();
        let suspects: Vec<u64> = match self.has_seen_alike_return {
            true => alike,
            false => self.select(|seq, _| self.may_be_returned(seq)),
        };
        for seq in suspects {
            self.end(link, seq, End::GiveUp(Reason::UnknownReturn));
        }
        link.expect(Seen::Returned(self.channel, returned));
    }

    // ----- waiting -----

    /// Returns whether any publish needs the round trip.
    pub(super) fn start_round_trip(&mut self) -> bool {
        let mut is_needed = false;
        for open in self.open.values_mut() {
            if open.state == State::Acked(Wait::NextRoundTrip) {
                open.state = State::Acked(Wait::ThisRoundTrip);
                is_needed = true;
            }
        }
        is_needed
    }

    pub(super) fn end_round_trip(&mut self, link: &mut Link) {
        for seq in self.select(|_, open| open.state == State::Acked(Wait::ThisRoundTrip)) {
            match return_wait(link) {
                Some(wait) => {
                    _ = self
                        .open
                        .entry(seq)
                        .and_modify(|open| open.state = State::Acked(wait))
                }
                None => self.end(link, seq, End::Ack),
            }
        }
    }

    /// Time has passed.
    pub(super) fn expire(&mut self, link: &mut Link) {
        for seq in self.select(|_, _| true) {
            let open: &Open = &self.open[&seq];
            let (at, end): (Instant, End) = match open.state {
                State::Acked(Wait::Until(at)) => (at, End::Ack),
                _ => (open.deadline, End::GiveUp(Reason::TimedOut)),
            };
            if at <= link.now {
                self.end(link, seq, end);
            }
        }
    }

    // ----- outcomes -----

    /// The channel ends. `reason` gets the number and the publication of each open publish.
    pub(super) fn end_all(
        &mut self,
        link: &mut Link,
        reason: impl Fn(u64, &Publication) -> Reason,
    ) {
        for seq in self.select(|_, _| true) {
            let open: &Open = &self.open[&seq];
            let reason: Reason = match (reason(seq, &open.publication), &open.state) {
                // The broker has not refused what it has acked.
                (Reason::Refused, State::Acked(_)) => Reason::ChannelClosed,
                (reason, _) => reason,
            };
            self.end(link, seq, End::GiveUp(reason));
        }
    }

    fn end(&mut self, link: &mut Link, seq: u64, end: End) {
        let open: Open = self.open.remove(&seq).expect("the publish is open");
        if matches!(end, End::GiveUp(_)) && !matches!(open.state, State::Acked(_)) {
            self.late.insert(seq);
        }
        let outcome: SeenOutcome = match (open.state, end) {
            (State::Returned(mut returned), _) => {
                returned.followed_by = match end {
                    End::Ack => FollowedBy::Ack,
                    End::Nack => FollowedBy::Nack,
                    End::GiveUp(_) => FollowedBy::Nothing,
                };
                SeenOutcome::Returned(*returned)
            }
            (_, End::Ack) => SeenOutcome::Acked,
            (_, End::Nack) => SeenOutcome::Nacked(open.publication),
            (_, End::GiveUp(reason)) => SeenOutcome::Unknown(open.publication, reason),
        };
        match (&outcome, end) {
            (SeenOutcome::Nacked(_), _) | (_, End::Nack) => self.counts.nacked += 1,
            (SeenOutcome::Returned(_), _) => self.counts.returned += 1,
            (SeenOutcome::Acked, _) => self.counts.acked += 1,
            (SeenOutcome::Unknown(..), _) => self.counts.unknown += 1,
        }
        match open.is_forgotten {
            true => link.expect_forgotten(self.id(seq), outcome),
            false => link.expect_outcome(self.id(seq), outcome, open.has_event),
        }
    }

    pub(super) fn compare_status(&self, link: &Link) {
        let status: ConfirmStatus = link
            .conn
            .confirm_status(self.channel)
            .expect("confirm mode");
        assert_eq!(status.last, self.last);
        assert_eq!(status.in_flight, self.in_flight());
        assert_eq!(status.bytes_in_flight, self.bytes_in_flight());
        assert_eq!(status.counts, self.counts);
        let is_settled_through =
            |seq: u64| link.conn.settled_through(self.channel, PublishSeq(seq));
        let first_open: Option<u64> = self.open.keys().next().copied();
        assert!(is_settled_through(
            first_open.map_or(self.last, |first| first - 1)
        ));
        assert!(!first_open.is_some_and(is_settled_through));
    }
}

/// The model's messages have no ids, and short bodies.
fn are_alike(one: &Publication, other: &Publication) -> bool {
    (&one.exchange, &one.routing_key) == (&other.exchange, &other.routing_key)
        && one.message.body() == other.message.body()
}

/// The wait of `wait_for_returns`, if it began now.
fn return_wait(link: &Link) -> Option<Wait> {
    Some(Wait::Until(link.now + link.setup.return_wait?))
}
