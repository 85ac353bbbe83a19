use amqp_codec::server::{Delivered, Event, Outcome, Redelivered};
use amqp_codec::{Method, MethodId, basic, channel, tx};

use crate::session::{Session, ack, assert_channel_closed, message, name, on};

/// An open connection whose client has to settle this many deliveries.
fn with_deliveries(count: u32) -> Session {
    let mut session = Session::open();
    session.consume_messages(count);
    session
}

fn settled(session: &mut Session) -> (Outcome, Vec<u32>) {
    match session.event() {
        Event::Settled {
            outcome,
            deliveries,
            ..
        } => (outcome, deliveries),
        other => panic!("{other:?}"),
    }
}

fn nack(delivery_tag: u64, multiple: bool, requeue: bool) -> basic::Nack {
    basic::Nack {
        delivery_tag,
        multiple,
        requeue,
        ..Default::default()
    }
}

#[test]
fn each_delivery_is_settled_once() {
    let mut session = with_deliveries(9);
    session.send(1, ack(2, false));
    assert_eq!(settled(&mut session), (Outcome::Acked, vec![2]));
    session.send(1, nack(4, true, true));
    assert_eq!(settled(&mut session), (Outcome::Requeued, vec![1, 3, 4]));
    let reject = basic::Reject {
        delivery_tag: 6,
        ..Default::default()
    };
    session.send(1, reject);
    assert_eq!(settled(&mut session), (Outcome::Rejected, vec![6]));
    session.send(1, nack(7, false, false));
    assert_eq!(settled(&mut session), (Outcome::Rejected, vec![7]));
    session.send(1, ack(0, true));
    assert_eq!(settled(&mut session), (Outcome::Acked, vec![5, 8, 9]));
    // There is nothing left, which is fine.
    session.send(1, ack(0, true));
    session.quiet();
    assert!(session.sent().is_empty());
}

#[test]
fn an_unknown_tag_costs_the_channel_and_requeues_the_rest() {
    for (tag, multiple) in [(1, false), (1, true), (0, false), (4, false), (4, true)] {
        let mut session = with_deliveries(3);
        session.send(1, ack(1, false));
        session.event();
        session.send(1, ack(tag, multiple));
        match session.event() {
            Event::ChannelClosed {
                consumers,
                unsettled,
                ..
            } => assert_eq!((consumers.len(), unsettled), (1, vec![2, 3])),
            other => panic!("{other:?}"),
        }
        let text = format!("PRECONDITION_FAILED - unknown delivery tag {tag}");
        assert_channel_closed(&session.sent(), 406, &text);
    }
}

#[test]
fn recover_requeues_everything() {
    let mut session = with_deliveries(2);
    let requeue = true;
    session.send(
        1,
        basic::Recover {
            requeue,
            ..Default::default()
        },
    );
    assert_eq!(settled(&mut session), (Outcome::Requeued, vec![1, 2]));
    assert_eq!(session.sent(), [on(1, basic::RecoverOk {})]);
    session.send(
        1,
        basic::RecoverAsync {
            requeue,
            ..Default::default()
        },
    );
    session.quiet();
    assert!(session.sent().is_empty());
}

#[test]
fn get_and_consume_share_their_tags() {
    let mut session = with_deliveries(2);
    for (no_ack, expected) in [(false, Delivered::Unsettled), (true, Delivered::Settled(3))] {
        let get = basic::Get {
            queue: name("q"),
            no_ack,
            ..Default::default()
        };
        session.send(1, get);
        let (channel, _) = session.requested();
        let delivered =
            session
                .connection
                .reply_get(channel, &message("got"), Redelivered(true), 5, 3);
        assert_eq!(delivered, expected);
    }
    let get_ok = |delivery_tag| {
        let get_ok = basic::GetOk {
            delivery_tag,
            redelivered: true,
            routing_key: name("q"),
            message_count: 5,
            ..Default::default()
        };
        on(1, get_ok).with("got")
    };
    assert_eq!(session.sent(), [get_ok(3), get_ok(4)]);
    session.send(1, channel::Close::default());
    match session.event() {
        Event::ChannelClosed { unsettled, .. } => assert_eq!(unsettled, [1, 2, 3]),
        other => panic!("{other:?}"),
    }
}

fn requeue(delivery_tag: u64) -> basic::Reject {
    basic::Reject {
        delivery_tag,
        requeue: true,
        ..Default::default()
    }
}

/// The method and the deliveries of each event, which must be a settlement.
fn methods(session: &mut Session) -> Vec<(MethodId, Vec<u32>)> {
    let method = |event| match event {
        Event::Settled {
            method, deliveries, ..
        } => (method, deliveries),
        other => panic!("{other:?}"),
    };
    session.events().into_iter().map(method).collect()
}

#[test]
fn a_settlement_names_its_method() {
    let recover = basic::Recover {
        requeue: true,
        ..Default::default()
    };
    let recover_async = basic::RecoverAsync {
        requeue: true,
        ..Default::default()
    };
    for (method, expected) in [
        (Method::from(ack(1, false)), MethodId::BASIC_ACK),
        (nack(1, false, true).into(), MethodId::BASIC_NACK),
        (requeue(1).into(), MethodId::BASIC_REJECT),
        (recover.into(), MethodId::BASIC_RECOVER),
        (recover_async.into(), MethodId::BASIC_RECOVER),
    ] {
        let mut session = with_deliveries(1);
        session.send_any(1, &method);
        assert_eq!(methods(&mut session), [(expected, vec![1])]);
    }
}

#[test]
fn a_commit_keeps_nacks_and_rejects_apart() {
    let mut session = with_deliveries(3);
    session.call(1, tx::Select {}, tx::SelectOk {});
    session.send(1, nack(1, false, true));
    session.send(1, requeue(2));
    session.send(1, requeue(3));
    session.send(1, tx::Commit {});
    let (channel, _) = session.requested();
    session.connection.reply(channel, tx::CommitOk {});
    let expected = [
        (MethodId::BASIC_NACK, vec![1]),
        (MethodId::BASIC_REJECT, vec![2, 3]),
    ];
    assert_eq!(methods(&mut session), expected);
}
