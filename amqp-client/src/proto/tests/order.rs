//! The frames of a channel go out in the order of the calls.

use amqp_codec::queue;

use super::*;

const PUBLISH: &str = "1 basic.publish";
const HEADER: &str = "1 header 0";

/// Sends a declaration, with a binding and a publish behind it. Returns the binding.
fn declare_bind_publish(session: &mut Session, id: ChannelId) -> RequestId {
    session.call(id, queue::Declare::default());
    let bind = session.call(id, queue::Bind::default());
    session.publish(id, plain(""));
    session.expect(&["1 queue.declare"], &[]);
    bind
}

fn declare_ok() -> Wire {
    wire().method(1, queue::DeclareOk::default())
}

#[test]
fn a_publish_keeps_its_place_between_requests() {
    let mut session = Session::open();
    let id = session.confirm_channel(ConfirmOptions::default());
    declare_bind_publish(&mut session, id);
    session.call(id, queue::Unbind::default());
    session.publish(id, plain("second"));
    session.feed(declare_ok());
    session.expect(&["1 queue.bind", PUBLISH, HEADER], &["ok"]);
    session.cut();
    let was_written = |event| match event {
        Event::Settled(
            ..,
            Outcome::Unknown {
                reason: UnknownReason::ConnectionClosed { written, .. },
                ..
            },
        ) => Some(written),
        _ => None,
    };
    let written: Vec<_> = session
        .events()
        .into_iter()
        .filter_map(was_written)
        .collect();
    assert_eq!(written, [true, false]);
    session.assert_ended();
}

#[test]
fn an_ack_stays_behind_a_publish_but_ahead_of_a_recover() {
    let (mut session, id) = Session::on(RABBITMQ);
    let tags = session.deliver_to_consumer(id, 1..=2);
    declare_bind_publish(&mut session, id);
    session.settle(tags[0], false, Settle::Ack).unwrap();
    session.call(id, basic::Recover::default());
    session.publish(id, plain(""));
    session.settle(tags[1], false, Settle::Ack).unwrap();
    session.feed(declare_ok().method(1, queue::BindOk {}));
    assert_eq!(
        session.sent(),
        [
            "1 queue.bind",
            PUBLISH,
            HEADER,
            "1 basic.ack 1",
            "1 basic.ack 2",
            "1 basic.recover",
            PUBLISH,
            HEADER
        ]
    );
}

#[test]
fn a_publish_does_not_wait_for_an_abandoned_request() {
    let (mut session, id) = Session::on(RABBITMQ);
    let bind = declare_bind_publish(&mut session, id);
    session.view(id).abandon(bind);
    session.expect(&[PUBLISH, HEADER], &[]);
}

#[test]
fn a_close_stays_behind_a_publish() {
    let (mut session, id) = Session::on(RABBITMQ);
    declare_bind_publish(&mut session, id);
    session.view(id).close_when_settled(None);
    session.feed(declare_ok());
    session.expect(&["1 queue.bind", PUBLISH, HEADER], &["ok"]);
    session.feed(wire().method(1, queue::BindOk {}));
    session.expect(&["1 channel.close 200"], &["ok", "ended 200"]);

    let (mut session, id) = Session::on(RABBITMQ);
    declare_bind_publish(&mut session, id);
    session
        .conn
        .close(session.now, ReplyCode::REPLY_SUCCESS, text(""));
    session.advance(seconds(15));
    assert_eq!(session.sent(), [PUBLISH, HEADER, "0 connection.close 200"]);
}

#[test]
fn what_waits_behind_a_request_is_bounded() {
    // A flow-ok has 13 bytes.
    let limits = crate::Limits::default()
        .outgoing_bytes(5000)
        .held_reply_bytes(26);
    let mut session = Session::open_with(options().limits(limits), tune());
    let (id, other) = (session.channel(), session.channel());
    declare_bind_publish(&mut session, id);
    session.publish(id, plain(vec![0; 5000]));
    assert_eq!(session.try_publish(id, plain("")), Err(NotSent::Full));
    session.publish(other, plain(""));
    for _ in 0..3 {
        assert!(session.conn.is_open());
        session.feed(wire().method(1, channel::Flow::default()));
    }
    assert_closes_with(&mut session, ReplyCode::RESOURCE_ERROR);
}

#[test]
fn the_close_of_a_connection_waits_for_a_get_without_acks() {
    let (mut session, id) = Session::on(RABBITMQ);
    let get = basic::Get {
        no_ack: true,
        ..Default::default()
    };
    session.call(id, get.clone());
    session
        .conn
        .close(session.now, ReplyCode::REPLY_SUCCESS, text(""));
    assert!(session.view(id).get(RequestId(9), &get).is_err());
    session.expect(&["1 basic.get"], &[]);
    session.feed(wire().method(1, basic::GetEmpty::default()));
    session.expect(&["0 connection.close 200"], &["ok"]);
}
