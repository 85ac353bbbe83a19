//! The ends of channels: frames that come late, twice or never, and closes that cross.

use amqp_codec::tx;

use super::*;

const NO_METHOD: MethodId = MethodId {
    class: 0,
    method: 0,
};

fn close(code: u16, method: MethodId) -> Wire {
    let close = channel::Close {
        reply_code: ReplyCode(code),
        class_id: method.class,
        method_id: method.method,
        ..Default::default()
    };
    wire().method(1, close)
}

fn not_found() -> Wire {
    close(404, MethodId::BASIC_PUBLISH)
}

fn close_ok() -> Wire {
    wire().method(1, channel::CloseOk {})
}

fn closed_by_server() -> Session {
    let (mut session, id) = Session::on(RABBITMQ);
    session.deliver_to_consumer(id, 1..=2);
    session.feed(not_found());
    session.expect(&["1 channel.close-ok"], &["ended 404"]);
    session
}

fn closing(broker: BrokerKind) -> Session {
    let (mut session, id) = Session::on(broker);
    session.view(id).close_when_settled(Some(RequestId(9)));
    session.expect(&["1 channel.close 200"], &["ended 200"]);
    session
}

fn committing() -> (Session, ChannelId, RequestId) {
    let (mut session, id) = Session::on(RABBITMQ);
    session.select_tx(id);
    let commit = session.commit(id);
    session.expect(&["1 tx.commit"], &[]);
    (session, id, commit)
}

#[test]
fn deliveries_after_the_servers_close_are_discarded() {
    let mut session = closed_by_server();
    session.feed(wire().deliver(1, "c", 3));
    for byte in wire().deliver(1, "c", 4).0 {
        session.feed_bytes(&[byte]);
    }
    session.expect(&[], &[]);
    // No server can have meant this for the old channel.
    session.feed(wire().method(1, tx::Commit {}));
    assert_closes_with(&mut session, ReplyCode::CHANNEL_ERROR);
}

#[test]
fn nothing_reaches_the_next_channel_with_that_number() {
    let mut session = closed_by_server();
    let id = session.conn.open_channel(RequestId(9)).unwrap();
    session.feed(close(406, NO_METHOD).deliver(1, "c", 3).ack(1, 1, false));
    session.feed(wire().method(1, channel::OpenOk::default()));
    session.feed(close_ok().deliver(1, "c", 4));
    session.expect(&["1 channel.open"], &["ok"]);
    session
        .view(id)
        .consume(RequestId(10), &Default::default(), None)
        .unwrap();
    session.feed(wire().deliver(1, "c", 5));
    session.feed_consume_ok("d");
    session.feed(wire().deliver(1, "d", 1));
    session.expect(&["1 basic.consume"], &["delivery 1", "ok"]);
}

#[test]
fn the_server_can_refuse_the_next_channel_with_that_number() {
    for (code, method) in [(403, MethodId::CHANNEL_OPEN), (530, NO_METHOD)] {
        let mut session = closed_by_server();
        session.conn.open_channel(RequestId(9)).unwrap();
        session.feed(close(code, method));
        session.expect(
            &["1 channel.open", "1 channel.close-ok"],
            &[&format!("failed {code}"), &format!("ended {code}")],
        );
    }
}

#[test]
fn rabbitmq_gets_its_close_ok_after_it_has_sent_its_own() {
    let mut session = closing(RABBITMQ);
    session.feed(not_found());
    session.feed(close(406, NO_METHOD));
    session.expect(&[], &["corrected 404"]);
    assert_eq!(session.conn.open_channels(), 1);
    session.feed(close_ok());
    session.expect(&["1 channel.close-ok"], &["failed 404"]);
    assert_eq!(session.channel().number, 1);
}

#[test]
fn a_server_that_only_passes_for_rabbitmq_is_answered_within_the_close_deadline() {
    let mut session = closing(RABBITMQ);
    session.feed(not_found());
    session.advance(seconds(14));
    session.expect(&[], &["corrected 404"]);
    session.advance(seconds(1));
    session.expect(&["1 channel.close-ok"], &["failed 404"]);
    assert_eq!(session.channel().number, 1);
}

#[test]
fn with_other_brokers_a_crossed_close_needs_no_close_ok() {
    for broker in [BrokerKind::LavinMq, BrokerKind::Other] {
        let mut session = closing(broker);
        session.feed(close(406, NO_METHOD));
        session.feed(close(406, NO_METHOD));
        session.expect(&["1 channel.close-ok"], &["corrected 406", "failed 406"]);
        assert_eq!(session.channel().number, 1);
    }
}

#[test]
fn a_close_that_rabbitmq_may_have_forgotten_is_answered_only_if_it_is_repeated() {
    for method in [NO_METHOD, MethodId::TX_COMMIT] {
        let mut session = closing(RABBITMQ);
        session.feed(close(406, method));
        session.feed(close(406, method));
        session.feed(close_ok());
        session.expect(&[], &["corrected 406", "failed 406"]);
        session.advance(seconds(100));
        assert!(session.conn.open_channel(RequestId(10)).is_err());
        session.feed(close(406, NO_METHOD));
        session.expect(&["1 channel.close-ok"], &[]);
        assert_eq!(session.channel().number, 1);
    }
}

#[test]
fn a_close_that_waits_behind_a_body_crosses_nothing() {
    let (mut session, id) = Session::on(RABBITMQ);
    session.publish(id, plain(vec![0; 131_065]));
    session.view(id).close_when_settled(Some(RequestId(9)));
    session.feed(not_found());
    session.expect(
        &[
            "1 basic.publish",
            "1 header 131065",
            "1 body 131064",
            "1 body 1",
            "1 channel.close-ok",
        ],
        &["ended 200", "corrected 404", "failed 404"],
    );
}

#[test]
fn no_close_follows_an_abandoned_commit_before_its_reply() {
    for (reply, wait, sent) in [
        (wire().method(1, tx::CommitOk {}), 0, "1 channel.close 200"),
        (close(406, MethodId::TX_COMMIT), 0, "1 channel.close-ok"),
        (wire(), 1, "1 channel.close 200"),
    ] {
        let (mut session, id, commit) = committing();
        session.view(id).abandon(commit);
        session.advance(seconds(14));
        session.expect(&[], &["ended 200"]);
        session.feed(reply);
        session.advance(seconds(wait));
        assert_eq!(session.sent(), [sent]);
    }
}

#[test]
fn a_graceful_close_waits_for_a_commit() {
    let (mut session, id, _) = committing();
    session.view(id).close_when_settled(None);
    session.expect(&[], &[]);
    session.feed(wire().method(1, tx::CommitOk {}));
    session.expect(&["1 channel.close 200"], &["ok", "ended 200"]);

    let (mut session, ..) = committing();
    session
        .conn
        .close(session.now, ReplyCode::REPLY_SUCCESS, text(""));
    session.expect(&[], &[]);
    session.feed(wire().method(1, tx::CommitOk {}));
    session.expect(&["0 connection.close 200"], &["ok"]);
}

#[test]
fn late_deliveries_do_not_reach_a_consumer_with_the_same_tag_on_the_next_channel() {
    let mut session = closed_by_server();
    let id = session.channel();
    session.consume(id, "c").unwrap();
    session.feed(wire().deliver(1, "c", 3));
    session.feed_consume_ok("c");
    session.feed(wire().deliver(1, "c", 1));
    session.call(id, basic::Get::default());
    let got = basic::GetOk {
        delivery_tag: 2,
        ..Default::default()
    };
    session.feed(wire().content(1, got, &Properties::EMPTY, b""));
    session.feed(wire().deliver(1, "c", 4).deliver(1, "c", 3));
    session.expect(
        &["1 basic.consume", "1 basic.get"],
        &["delivery 1", "delivery 3", "ok", "ok"],
    );
}
