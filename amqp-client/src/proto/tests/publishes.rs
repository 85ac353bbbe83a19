//! Tests of `Publishes`, which tracks a channel's confirms. These tests use no connection.

use std::collections::VecDeque;

use super::*;
use crate::counts::Counts;
use crate::proto::event::Events;
use crate::proto::publishes::{self, ConfirmKind, IncomingReturn, Report};

/// Whether the outcome of the publish causes an event.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
struct WantsEvent(bool);

impl PublishData for WantsEvent {
    fn wants_event(&self) -> bool {
        self.0
    }
}

const CHANNEL: ChannelId = ChannelId {
    connection: 1,
    incarnation: 1,
    number: 1,
};

/// A tracker with one-byte publishes, numbered from 1. In `new`, every third publish asks for an event.
struct Fixture {
    publishes: publishes::Publishes<WantsEvent>,
    events: Events<WantsEvent>,
    spent: Vec<Bytes>,
    now: Instant,
}

impl Fixture {
    fn new(count: u64) -> Self {
        let mut fixture = Fixture {
            publishes: publishes::Publishes::new(ConfirmOptions::default(), returns_first()),
            events: Events::new(),
            spent: Vec::new(),
            now: Instant::now(),
        };
        for number in 1..=count {
            fixture.publish(number, number % 3 == 0);
        }
        fixture
    }

    fn publish(&mut self, number: u64, wants_event: bool) {
        let seq = self.publishes.publish(
            &mut Unsent::new(mandatory("x")),
            Some(number),
            0,
            WantsEvent(wants_event),
        );
        assert_eq!(seq, PublishSeq(number));
    }

    fn with_report<R>(
        &mut self,
        act: impl FnOnce(&mut publishes::Publishes<WantsEvent>, &mut Report<'_, WantsEvent>) -> R,
    ) -> R {
        let report = &mut Report {
            channel: CHANNEL,
            events: &mut self.events,
            spent: &mut self.spent,
        };
        act(&mut self.publishes, report)
    }

    fn confirm(&mut self, tag: u64, multiple: bool, kind: ConfirmKind) {
        let now = self.now;
        self.with_report(|publishes, report| {
            publishes.recv_confirm(tag, multiple, kind, now, report)
        })
        .expect("a publish has this number");
    }

    fn ack(&mut self, tag: u64, multiple: bool) {
        self.confirm(tag, multiple, ConfirmKind::Ack);
    }

    fn nack(&mut self, tag: u64, multiple: bool) {
        self.confirm(tag, multiple, ConfirmKind::Nack);
    }

    /// Takes the outcome of a publish, which must be `Acked`.
    fn take(&mut self, number: u64) {
        let state = self.publishes.publish_state(PublishSeq(number));
        assert!(matches!(state, PublishState::Settled(Outcome::Acked)));
    }

    fn returned(&mut self, number: u64) {
        let returned = IncomingReturn {
            route: [b"", b""],
            body: b"",
            id: None,
            code: ReplyCode::NO_ROUTE,
            text: ShortStr::EMPTY,
            number: Some(number),
            next_seq: u64::MAX,
        };
        self.with_report(|publishes, report| publishes.recv_return(returned, report));
    }

    /// Checks the events, outcomes and counts. `report` lists the publishes that should have caused an event.
    /// `outcomes` lists the expected state of each publish, starting at publish 1. Reading an outcome removes it, so
    /// the next call sees "missing" for that publish.
    fn expect(&mut self, report: &[u64], outcomes: &[&str], counts: Counts) {
        let mut events = VecDeque::new();
        self.events.take_settled(&mut events);
        let to_seq = |(id, wants_event): (PublishId, WantsEvent)| {
            assert_eq!((id.channel, wants_event), (CHANNEL, WantsEvent(true)));
            id.seq.0
        };
        assert_eq!(events.into_iter().map(to_seq).collect::<Vec<_>>(), report);
        let mut open = 0;
        let taken: Vec<_> = (1..=outcomes.len() as u64)
            .map(
                |number| match self.publishes.publish_state(PublishSeq(number)) {
                    PublishState::Open(_) => {
                        open += 1;
                        "open"
                    }
                    PublishState::Settled(outcome) => name(&outcome),
                    PublishState::Missing => "missing",
                },
            )
            .collect();
        assert_eq!(taken, outcomes);
        assert_eq!(self.publishes.counts(), counts);
        assert_eq!(self.publishes.bytes_in_flight(), open);
        assert_eq!(self.publishes.in_flight(), open);
        assert_eq!(self.publishes.unsettled(), open);
        assert_eq!(self.spent.len() as u64, counts.acked);
        assert_eq!(self.publishes.is_empty(), open == 0);
    }
}

fn counts(acked: u64, returned: u64, nacked: u64) -> Counts {
    Counts {
        acked,
        returned,
        nacked,
        ..Counts::default()
    }
}

#[test]
fn acks_with_the_multiple_flag() {
    let mut fixture = Fixture::new(8);
    fixture.ack(7, true);
    let acked = ["acked"; 7];
    fixture.expect(&[3, 6], &[&acked[..], &["open"]].concat(), counts(7, 0, 0));
    fixture.ack(0, true);
    let taken = ["missing"; 7];
    fixture.expect(&[], &[&taken[..], &["acked"]].concat(), counts(8, 0, 0));
}

#[test]
fn single_acks_in_order_and_out_of_order() {
    let mut fixture = Fixture::new(4);
    fixture.ack(1, false);
    fixture.expect(&[], &["acked", "open", "open", "open"], counts(1, 0, 0));
    fixture.ack(4, false);
    fixture.expect(&[], &["missing", "open", "open", "acked"], counts(2, 0, 0));
    fixture.ack(3, false);
    fixture.ack(2, false);
    let outcomes = ["missing", "acked", "acked", "missing"];
    fixture.expect(&[3], &outcomes, counts(4, 0, 0));
}

#[test]
fn the_first_ack_or_nack_is_final() {
    let mut fixture = Fixture::new(6);
    fixture.nack(5, false);
    fixture.nack(2, true);
    fixture.ack(2, false);
    fixture.ack(1, true);
    fixture.ack(5, true);
    let outcomes = ["nacked", "nacked", "acked", "acked", "nacked", "open"];
    fixture.expect(&[3], &outcomes, counts(2, 0, 3));
}

#[test]
fn a_return_affects_only_its_own_publish() {
    for multiple in [false, true] {
        let mut fixture = Fixture::new(2);
        fixture.returned(1);
        fixture.expect(&[], &["open", "open"], counts(0, 0, 0));
        fixture.ack(1, multiple);
        fixture.expect(&[], &["returned", "open"], counts(0, 1, 0));
    }
    let mut fixture = Fixture::new(4);
    fixture.ack(1, false);
    fixture.returned(3);
    fixture.ack(4, true);
    let outcomes = ["acked", "acked", "returned", "acked"];
    fixture.expect(&[3], &outcomes, counts(3, 1, 0));
}

#[test]
fn publish_data_can_be_changed_until_the_outcome() {
    let mut fixture = Fixture::new(2);
    let PublishState::Open(data) = fixture.publishes.publish_state(PublishSeq(1)) else {
        panic!("it is open");
    };
    *data = WantsEvent(true);
    fixture.ack(2, true);
    fixture.expect(&[1], &["acked", "acked", "missing"], counts(2, 0, 0));
}

/// A confirm is late if it arrives after its publish has timed out.
#[test]
fn late_confirms_are_counted() {
    for (tag, multiple, late) in [(2, false, 1), (2, true, 2), (3, true, 3)] {
        let mut fixture = Fixture::new(3);
        let now = fixture.now;
        fixture.publishes.start_confirm_timeouts(now);
        fixture.with_report(|publishes, report| publishes.expire(now + seconds(30), report));
        assert_eq!(
            (fixture.publishes.unsettled(), fixture.publishes.in_flight()),
            (0, 3)
        );
        fixture.ack(tag, multiple);
        assert_eq!(fixture.publishes.counts().late, late);
        assert_eq!(fixture.publishes.in_flight(), 3 - late as usize);
        // A second confirm changes nothing.
        fixture.ack(tag, multiple);
        assert_eq!(fixture.publishes.counts().late, late);
        for number in 1..=3 {
            let state = fixture.publishes.publish_state(PublishSeq(number));
            assert!(matches!(
                state,
                PublishState::Settled(Outcome::Unknown { .. })
            ));
        }
    }
}

/// The deadlines of settled publishes are freed, even while an earlier publish stays unsettled.
#[test]
fn deadlines_of_settled_publishes_are_freed() {
    let start = Instant::now();
    let at = |milliseconds| start + Duration::from_millis(milliseconds);
    let mut fixture = Fixture::new(1);
    fixture.publishes.start_confirm_timeouts(start);
    for turn in 1..=10_000 {
        fixture.publish(turn + 1, false);
        // The second `start_confirm_timeouts` finds no new publish, so it adds no deadline.
        fixture.publishes.start_confirm_timeouts(at(turn));
        fixture.publishes.start_confirm_timeouts(at(turn + 20_000));
        if turn < 10_000 {
            fixture.ack(turn + 1, false);
            fixture.take(turn + 1);
        }
    }
    let footprint = fixture.publishes.footprint();
    assert!(footprint < 500, "{footprint}");

    let mut expired = |milliseconds| {
        let before = fixture.publishes.counts().unknown;
        fixture.with_report(|publishes, report| publishes.expire(at(milliseconds), report));
        let expired = fixture.publishes.counts().unknown - before;
        (expired, fixture.publishes.next_deadline())
    };
    assert_eq!(expired(29_999), (0, Some(at(30_000))));
    assert_eq!(expired(30_000).0, 1);
    assert_eq!(expired(39_999), (0, Some(at(40_000))));
    assert_eq!(expired(40_000), (1, None));
}

/// When the return arrives, the `wait_for_returns` deadline of the publish is freed.
#[test]
fn a_return_frees_its_wait_for_returns_deadline() {
    let mut fixture = Fixture::new(0);
    let options = ConfirmOptions::default().wait_for_returns(seconds(60));
    fixture.publishes = publishes::Publishes::new(options, returns_first());
    for number in 1..=10_000 {
        fixture.publish(number, false);
        fixture.ack(number, false);
        // The first publish is never returned, so its deadline stays at the front of the list.
        if number > 1 {
            fixture.returned(number);
            let state = fixture.publishes.publish_state(PublishSeq(number));
            assert!(matches!(state, PublishState::Settled(Outcome::Returned(_))));
        }
    }
    let footprint = fixture.publishes.footprint();
    assert!(footprint < 500, "{footprint}");
    assert_eq!(
        fixture.publishes.next_deadline(),
        Some(fixture.now + seconds(60))
    );
}

/// `next_deadline` skips settled publishes, so that they cause no wake-ups.
#[test]
fn a_settled_publish_has_no_deadline() {
    let start = Instant::now();
    let mut fixture = Fixture::new(0);
    for number in 1..=3 {
        fixture.publish(number, false);
        fixture
            .publishes
            .start_confirm_timeouts(start + seconds(number));
    }
    for (tag, next) in [(1, Some(32)), (3, Some(32)), (2, None)] {
        fixture.ack(tag, false);
        let next = next.map(|after| start + seconds(after));
        assert_eq!(fixture.publishes.next_deadline(), next);
    }
}

/// Like `deadlines_of_settled_publishes_are_freed`, but many publishes are unconfirmed at the start.
#[test]
fn deadlines_are_freed_after_a_burst() {
    let now = Instant::now();
    let mut fixture = Fixture::new(0);
    for number in 1..=1_000 {
        fixture.publish(number, false);
        fixture.publishes.start_confirm_timeouts(now);
    }
    for number in 2..=1_000 {
        fixture.ack(number, false);
        fixture.take(number);
    }
    for number in 1_001..=20_000 {
        fixture.publish(number, false);
        fixture.publishes.start_confirm_timeouts(now);
        fixture.ack(number, false);
        fixture.take(number);
    }
    let footprint = fixture.publishes.footprint();
    assert!(footprint < 5_000, "{footprint}");
}

fn returns_first() -> brokers::Behaviour {
    brokers::Behaviour::of(crate::BrokerKind::LavinMq)
}
