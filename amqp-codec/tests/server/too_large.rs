//! Messages above `message_max`, for an owner that takes that decision.

use amqp_codec::server::{Decision, Publish};
use amqp_codec::{ContentHeader, Frame, basic, channel, confirm, tx};

use crate::session::{Session, assert_channel_closed, late, name, on};

const MESSAGE_MAX: u64 = 100;

/// Its limits would refuse a skipped body that counted for them.
fn skipping() -> Session {
    let config = late()
        .decisions(vec![Decision::TooLarge])
        .message_max(MESSAGE_MAX)
        .assembly_max(1000)
        .unanswered_max(Some(1000))
        .transaction_max(Some(1000));
    Session::open_with(config)
}

fn send_frame(session: &mut Session, frame: &Frame<'_>) {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes).expect("a vector has room");
    session.bytes(&bytes);
}

fn header(body_size: u64) -> Frame<'static> {
    let properties = basic::Properties {
        message_id: Some(name("id")),
        ..Default::default()
    };
    let header = ContentHeader {
        body_size,
        properties,
        ..Default::default()
    };
    Frame::Header { channel: 1, header }
}

fn body(len: usize) -> Frame<'static> {
    Frame::Body {
        channel: 1,
        payload: &[0; 4000][..len],
    }
}

/// Sends the method and the header of a message on channel 1.
fn announce(session: &mut Session, size: u64) {
    let publish = basic::Publish {
        routing_key: name("q"),
        ..Default::default()
    };
    session.send(1, publish);
    send_frame(session, &header(size));
}

fn sizes(publish: &Publish) -> (usize, Option<u64>) {
    (publish.message.body().len(), publish.too_large)
}

#[test]
fn only_a_body_above_the_limit_is_skipped() {
    let mut session = skipping();
    for (size, expected) in [
        (101, (0, Some(101))),
        (100, (100, None)),
        (9000, (0, Some(9000))),
        (0, (0, None)),
    ] {
        session.publish(1, "q", &"x".repeat(size));
        let publish = session.published();
        assert_eq!(sizes(&publish), expected);
        session.connection.confirm(publish.id);
        session.quiet();
    }
    assert_eq!(session.sent(), []);
}

#[test]
fn without_the_decision_the_channel_is_closed() {
    let mut others = Decision::ALL.to_vec();
    others.retain(|other| ![Decision::TooLarge, Decision::ChannelOpen].contains(other));
    let mut session = Session::open_with(late().decisions(others).message_max(MESSAGE_MAX));
    announce(&mut session, 101);
    session.channels_end(1);
    let text = "PRECONDITION_FAILED - message size 101 is larger than configured max size 100";
    assert_channel_closed(&session.sent(), 406, text);
}

#[test]
fn the_header_is_enough_for_a_nack_and_other_channels_go_on() {
    let mut session = skipping();
    session.call(1, confirm::Select::default(), confirm::SelectOk {});
    session.call(2, channel::Open::default(), channel::OpenOk::default());
    announce(&mut session, 40_000);
    let publish = session.published();
    assert_eq!(publish.message.routing_key(), "q");
    assert_eq!(publish.message.properties().message_id, Some(name("id")));
    session.connection.reject(publish.id);
    let nack = basic::Nack {
        delivery_tag: 1,
        requeue: true,
        ..Default::default()
    };
    assert_eq!(session.sent(), [on(1, nack)]);

    for _ in 0..10 {
        send_frame(&mut session, &body(4000));
        session.publish(2, "q", "between");
        let between = session.published();
        assert_eq!(between.message.body(), b"between");
        session.connection.confirm(between.id);
    }
    session.publish(1, "q", "next");
    let next = session.published();
    assert_eq!((next.id.number(), sizes(&next)), (2, (4, None)));
}

#[test]
fn a_skipped_body_must_be_whole() {
    let method = Frame::Method {
        channel: 1,
        method: tx::Select {}.into(),
    };
    for (frames, code) in [
        (vec![body(51)], 501),
        (vec![body(50), body(1)], 505),
        (vec![method], 505),
        (vec![header(200)], 505),
        (vec![header(1)], 505),
    ] {
        let mut session = skipping();
        announce(&mut session, 200);
        send_frame(&mut session, &body(150));
        assert_eq!(sizes(&session.published()), (0, Some(200)));
        session.quiet();
        for frame in &frames {
            send_frame(&mut session, frame);
        }
        session.channels_end(1);
        assert_eq!(session.close_code(), code, "{frames:?}");
    }
}

#[test]
fn a_transaction_keeps_the_header_until_its_commit() {
    let mut session = skipping();
    session.call(1, tx::Select {}, tx::SelectOk {});
    session.publish(1, "q", &"x".repeat(9000));
    session.publish(1, "q", "small");
    session.send(1, tx::Commit {});
    let (channel, _) = session.requested();
    let commit = session.connection.take_commit(channel).expect("it waits");
    let sizes = Vec::from_iter(commit.publishes.iter().map(sizes));
    assert_eq!(sizes, [(0, Some(9000)), (5, None)]);
}
