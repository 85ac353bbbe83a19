//! Acks that wait for the same write are joined.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use amqp_codec::{Method, tx};
use proptest::prelude::*;
use proptest::sample::Index;

use super::reached::Reached;
use super::transactions::tx_channel;
use super::*;

fn ack(session: &mut Session, tags: &[DeliveryTag]) {
    for tag in tags {
        let mut view = session.view(tag.channel());
        view.settle(*tag, Settle::Ack).expect("outstanding");
    }
}

fn delivered(count: u64) -> (Session, ChannelId, Vec<DeliveryTag>) {
    let mut session = Session::open();
    let id = session.channel();
    let tags = session.deliver_to_consumer(id, 1..=count);
    (session, id, tags)
}

#[test]
fn acks_are_joined_up_to_the_first_unsettled_delivery() {
    let (mut session, _, tags) = delivered(7);
    ack(&mut session, &[tags[2], tags[0], tags[5], tags[1], tags[4]]);
    assert_eq!(
        session.sent(),
        ["1 basic.ack 3 multiple", "1 basic.ack 6", "1 basic.ack 5"]
    );
    ack(&mut session, &[tags[6], tags[3]]);
    assert_eq!(session.sent(), ["1 basic.ack 7 multiple"]);
}

#[test]
fn the_acks_of_all_channels_go_out_with_one_write() {
    let (mut session, _, tags) = delivered(1);
    let other = session.channel();
    session.call(other, basic::Consume::default());
    let consumer_tag = text("d");
    session.feed(wire().method(2, basic::ConsumeOk { consumer_tag }));
    session.expect(&["2 basic.consume"], &["ok"]);
    session.feed(wire().deliver(2, "d", 1));
    let second = session.deliveries()[0].1;
    ack(&mut session, &[tags[0], second]);
    assert_eq!(session.sent(), ["1 basic.ack 1", "2 basic.ack 1"]);
}

#[test]
fn held_acks_wait_for_their_number_their_time_another_frame_or_a_cancel() {
    let (mut session, id, tags) = delivered(9);
    let nothing: [&str; 0] = [];
    session.view(id).hold_acks(3);
    ack(&mut session, &[tags[1], tags[0]]);
    assert_eq!(session.sent(), nothing);
    ack(&mut session, &tags[2..3]);
    assert_eq!(session.sent(), ["1 basic.ack 3 multiple"]);

    for (tag, expected) in [(3, "1 basic.ack 4"), (4, "1 basic.ack 5")] {
        ack(&mut session, &[tags[tag]]);
        assert_eq!(session.sent(), nothing);
        session.advance(Duration::from_millis(3));
        assert_eq!(session.sent(), nothing);
        session.advance(Duration::from_millis(1));
        assert_eq!(session.sent(), [expected]);
    }

    ack(&mut session, &tags[5..6]);
    session
        .view(id)
        .settle(tags[6], Settle::Reject { requeue: false })
        .expect("outstanding");
    assert_eq!(session.sent()[0], "1 basic.ack 6");

    ack(&mut session, &tags[7..8]);
    session
        .view(id)
        .cancel(RequestId(99), text("c"))
        .expect("open");
    assert_eq!(session.sent(), ["1 basic.ack 8", "1 basic.cancel c"]);
    ack(&mut session, &tags[8..]);
    assert_eq!(session.sent(), ["1 basic.ack 9"]);
}

#[test]
fn a_held_ack_that_has_overtaken_a_call_waits_until_its_own_time() {
    let (mut session, id, tags) = delivered(7);
    let millis = Duration::from_millis;
    session.view(id).hold_acks(100);
    ack(&mut session, &tags[..2]);
    session.advance(millis(3));
    // That tells the connection the time.
    session.transmit();
    ack(&mut session, &tags[3..5]);
    session.advance(millis(1));
    assert_eq!(session.sent(), ["1 basic.ack 2 multiple"]);

    session.advance(millis(2));
    session.transmit();
    ack(&mut session, &[tags[2], tags[6]]);
    session.advance(millis(1));
    assert_eq!(session.sent(), ["1 basic.ack 5 multiple"]);
    session.advance(millis(3));
    assert_eq!(session.sent(), ["1 basic.ack 7"]);
}

#[test]
fn joining_can_be_turned_off() {
    let mut session = Session::open_with(options().without_joined_acks(), tune());
    let id = session.channel();
    let tags = session.deliver_to_consumer(id, 1..=2);
    ack(&mut session, &tags);
    assert_eq!(session.sent(), ["1 basic.ack 1", "1 basic.ack 2"]);
}

#[test]
fn acks_keep_their_place_among_the_frames_of_their_channel() {
    let (mut session, id, tags) = delivered(5);
    ack(&mut session, &tags[..2]);
    session.publish(id, plain(""));
    ack(&mut session, &tags[2..3]);
    let request = session.conn.next_request();
    let qos = basic::Qos::default();
    session.view(id).call(request, &qos).expect("open");
    ack(&mut session, &tags[3..]);
    session.feed(wire().channel_close(1, ReplyCode::NOT_FOUND, "gone"));
    assert_eq!(
        session.sent(),
        [
            "1 basic.ack 2 multiple",
            "1 basic.publish",
            "1 header 0",
            "1 basic.ack 3",
            "1 basic.qos",
            "1 basic.ack 5 multiple",
            "1 channel.close-ok"
        ]
    );
}

#[test]
fn acks_for_a_peer_that_does_not_read_do_not_pile_up() {
    let (mut session, _, tags) = delivered(1024);
    ack(&mut session, &tags);
    assert_eq!(session.conn.footprint().waiting, 21);
}

#[test]
fn no_ack_covers_a_requeue_that_a_rollback_has_undone_for_good() {
    let (mut session, id) = tx_channel();
    let dropped = (1 << 16) + 1;
    session.feed((1..=dropped).fold(wire(), |wire, tag| wire.deliver(1, "nobody", tag)));
    let request = session.conn.next_request();
    session.view(id).rollback(request).expect("in tx mode");
    session.feed(wire().method(1, tx::RollbackOk {}));
    // The requeues and the rollback.
    session.sent();
    assert!(matches!(session.only_event(), Event::Reply(_, Ok(_))));
    let tags = session.deliver_to_consumer(id, dropped + 1..=dropped + 2);
    ack(&mut session, &tags);
    assert_eq!(session.sent(), ["1 basic.ack 65538", "1 basic.ack 65539"]);
}

#[derive(Debug, Clone)]
enum Step {
    Deliver { to: &'static str, from_stream: bool },
    Settle(Index, Settle),
    SettleMultiple(Index, Settle),
    AckOldest,
    RequeueDropped(Index),
    Commit,
    Rollback,
    Recover,
    Write,
    Answer,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let how = || {
        prop_oneof![
            6 => Just(Settle::Ack),
            1 => any::<bool>().prop_map(|requeue| Settle::Nack { requeue }),
            1 => any::<bool>().prop_map(|requeue| Settle::Reject { requeue }),
        ]
    };
    let to = prop_oneof![9 => Just("c"), 1 => Just("nobody")];
    let step = prop_oneof![
        30 => (to, prop::bool::weighted(0.1)).prop_map(|(to, from_stream)| Step::Deliver { to, from_stream }),
        15 => (any::<Index>(), how()).prop_map(|(index, how)| Step::Settle(index, how)),
        2 => (any::<Index>(), how()).prop_map(|(index, how)| Step::SettleMultiple(index, how)),
        15 => Just(Step::AckOldest),
        2 => any::<Index>().prop_map(Step::RequeueDropped),
        2 => Just(Step::Commit),
        3 => Just(Step::Rollback),
        1 => Just(Step::Recover),
        2 => Just(Step::Write),
        8 => Just(Step::Answer),
    ];
    prop::collection::vec(step, 0..100)
}

/// One channel of a broker.
#[derive(Debug, Default, PartialEq)]
struct Books {
    unsettled: BTreeSet<u64>,
    /// Without a transaction, all settlements stay here.
    uncommitted: BTreeMap<u64, Settle>,
    committed: BTreeMap<u64, Settle>,
    answer: Option<Vec<u8>>,
}

impl Books {
    /// Returns the number of methods.
    fn read(&mut self, session: &mut Session) -> usize {
        session.transmit();
        let (bytes, limits) = (std::mem::take(&mut session.client_bytes), Limits::default());
        let mut rest = &bytes[..];
        let mut methods = 0;
        while let Some((raw, len)) = RawFrame::parse(rest, &limits).expect("a frame") {
            rest = &rest[len..];
            if let Frame::Method { method, .. } = raw.decode(&limits).expect("decodable") {
                self.handle(method);
                methods += 1;
            }
        }
        methods
    }

    fn handle(&mut self, method: Method<'_>) {
        let answer = match method {
            Method::BasicAck(it) => return self.settle(it.delivery_tag, it.multiple, Settle::Ack),
            Method::BasicNack(it) => {
                let how = Settle::Nack {
                    requeue: it.requeue,
                };
                return self.settle(it.delivery_tag, it.multiple, how);
            }
            Method::BasicReject(it) => {
                let how = Settle::Reject {
                    requeue: it.requeue,
                };
                return self.settle(it.delivery_tag, false, how);
            }
            Method::TxCommit(_) => {
                self.committed.append(&mut self.uncommitted);
                wire().method(1, tx::CommitOk {})
            }
            Method::TxRollback(_) => {
                self.unsettled
                    .extend(std::mem::take(&mut self.uncommitted).keys());
                wire().method(1, tx::RollbackOk {})
            }
            Method::BasicRecover(_) => {
                self.unsettled.clear();
                wire().method(1, basic::RecoverOk {})
            }
            other => panic!("{other:?}"),
        };
        self.answer = Some(answer.0);
    }

    fn settle(&mut self, tag: u64, multiple: bool, how: Settle) {
        assert!(self.unsettled.contains(&tag), "unknown delivery tag {tag}");
        let first = if multiple { 0 } else { tag };
        for tag in self.unsettled.clone().range(first..=tag) {
            self.unsettled.remove(tag);
            self.uncommitted.insert(*tag, how);
        }
    }
}

/// Returns the books at the end, and the number of methods that the broker has read.
fn play(steps: &[Step], in_transaction: bool, options: ConnectOptions) -> (Books, usize) {
    let mut session = Session::open_with(options, tune());
    let id = session.channel();
    if in_transaction {
        session.select_tx(id);
    }
    session.deliver_to_consumer(id, RangeInclusive::new(1, 0));
    let (mut books, mut held) = (Books::default(), Vec::<Delivery>::new());
    let mut methods = 0;
    for (step, delivery_tag) in steps.iter().zip(1..) {
        let request = session.conn.next_request();
        let mut view = session.view(id);
        let mut writes = false;
        // A call may be refused: the delivery is settled already, or the channel has no transaction.
        match *step {
            Step::Deliver { to, from_stream } => {
                let headers = table! { "x-stream-offset" => 1_i64 };
                let properties = Properties {
                    headers: from_stream.then(|| RawTable::from_bytes(headers.as_bytes())),
                    ..Properties::EMPTY
                };
                let deliver = basic::Deliver {
                    consumer_tag: text(to),
                    delivery_tag,
                    ..Default::default()
                };
                session.feed(wire().content(1, deliver, &properties, b""));
                books.unsettled.insert(delivery_tag);
            }
            Step::Settle(..) | Step::SettleMultiple(..) | Step::RequeueDropped(_)
                if held.is_empty() => {}
            Step::Settle(index, how) => _ = view.settle(index.get(&held).tag(), how),
            Step::SettleMultiple(index, how) => {
                _ = view.settle_multiple(index.get(&held).tag(), how)
            }
            Step::AckOldest => {
                _ = held
                    .iter()
                    .any(|it| view.settle(it.tag(), Settle::Ack).is_ok())
            }
            Step::RequeueDropped(index) => view.requeue_dropped(index.get(&held)),
            Step::Commit | Step::Rollback | Step::Recover if books.answer.is_some() => {}
            Step::Commit => writes |= view.commit(request).is_ok(),
            Step::Rollback => writes |= view.rollback(request).is_ok(),
            Step::Recover => writes |= view.call(request, &basic::Recover::default()).is_ok(),
            Step::Write => writes = true,
            Step::Answer => session.feed(Wire(books.answer.take().unwrap_or_default())),
        }
        held.extend(
            session
                .events()
                .into_iter()
                .filter_map(|event| match event {
                    Event::Delivered(_, delivery) => Some(delivery),
                    _ => None,
                }),
        );
        if writes {
            methods += books.read(&mut session);
        }
    }
    session.feed(Wire(books.answer.take().unwrap_or_default()));
    methods += books.read(&mut session);
    (books, methods)
}

#[test]
fn the_broker_settles_what_it_would_without_joining() {
    let reached = Reached::default();
    proptest!(|(steps in steps(), in_transaction in any::<bool>())| {
        let (one_by_one, single_methods) = play(&steps, in_transaction, options().without_joined_acks());
        let (joined, methods) = play(&steps, in_transaction, options());
        prop_assert_eq!(joined, one_by_one);
        let case = if in_transaction { "joined in a transaction" } else { "joined" };
        reached.count_if(case, methods < single_methods);
    });
    reached.assert_often(&["joined", "joined in a transaction"]);
}
