//! Requests whose answers come late, twice, or through the wrong call.

use std::time::Duration;

use amqp_codec::server::{ChannelId, Config, ConsumerId, Event};
use amqp_codec::{ReplyCode, basic, channel, connection, queue};

use crate::session::{Session, assert_closed, consume, late, name};

/// Channel 1 waits for a declaration, and channel 2 is open.
fn declaring(config: Config) -> (Session, ChannelId) {
    let mut session = Session::open_with(config);
    session.call(2, channel::Open::default(), channel::OpenOk::default());
    session.send(1, queue::Declare::default());
    let (channel, _) = session.requested();
    (session, channel)
}

fn asked(session: &mut Session, tag: &str) -> ConsumerId {
    session.send(1, consume(tag));
    match session.event() {
        Event::Consume { consumer, .. } => consumer,
        other => panic!("{other:?}"),
    }
}

#[test]
fn other_channels_go_on_and_each_keeps_its_order() {
    let (mut session, channel) = declaring(late());
    let bodies = ["small", &"large".repeat(4000), ""];
    for body in bodies {
        session.publish(1, "q", body);
        session.send(1, queue::Declare::default());
    }
    session.bytes(&[8, 0, 0, 0, 0, 0, 0, 0xce]);
    session.publish(2, "q", "other");
    session.send(0, connection::Close::default());
    assert_eq!(session.published().message.body(), b"other");
    for body in bodies {
        session.quiet();
        session
            .connection
            .reply(channel, queue::DeclareOk::default());
        assert_eq!(session.published().message.body(), body.as_bytes());
        session.requested();
    }
    assert!(matches!(session.events().pop(), Some(Event::Closed(_))));
}

#[test]
fn reading_ahead_is_bounded_and_heeds_the_budget() {
    let (mut session, channel) = declaring(late().read_ahead_max(5000).unanswered_max(Some(1)));
    for _ in 0..5 {
        session.publish(1, "q", &"x".repeat(1000));
    }
    session.publish(2, "q", "other");
    session.quiet();
    assert!(!session.connection.wants_input());
    session
        .connection
        .reply(channel, queue::DeclareOk::default());
    for number in [1, 1, 1, 1, 1, 2] {
        let id = session.published().id;
        assert_eq!(id.channel().number(), number);
        session.quiet();
        session.connection.confirm(id);
    }
}

#[test]
fn after_a_refusal_only_a_close_counts_among_the_waiting_frames() {
    let (mut session, channel) = declaring(late());
    session.publish(1, "q", "x");
    session.send(1, channel::Close::default());
    session.quiet();
    session.connection.fail(channel, ReplyCode::NOT_FOUND, "");
    assert!(matches!(
        session.events()[..],
        [Event::ChannelClosed { .. }]
    ));
    assert_eq!(session.names(), ["channel.close", "channel.close-ok"]);
}

#[test]
fn a_consumer_that_is_cancelled_before_it_is_accepted_gets_an_answer() {
    let mut session = Session::open();
    let consumer = asked(&mut session, "c");
    session.connection.cancel(consumer);
    session.connection.accept_consumer(consumer);
    assert_eq!(session.names(), ["basic.consume-ok", "basic.cancel"]);
    session.consumer(1, consume("c"));
}

#[test]
fn a_second_accept_does_not_answer_the_next_consume() {
    let mut session = Session::open();
    let first = session.consumer(1, consume("a"));
    let second = asked(&mut session, "b");
    session.connection.accept_consumer(first);
    assert_eq!(session.sent(), []);
    // A plain reply accepts as well.
    session.connection.reply(
        second.channel(),
        basic::ConsumeOk {
            consumer_tag: name("b"),
        },
    );
    assert!(session.connection.has_room(second, 1));
}

#[test]
fn get_ok_is_never_sent_without_its_message() {
    let mut session = Session::open();
    session.send(
        1,
        basic::Get {
            queue: name("q"),
            ..Default::default()
        },
    );
    let (channel, _) = session.requested();
    session.connection.reply(channel, basic::GetOk::default());
    assert_closed(
        &session.sent(),
        541,
        "INTERNAL_ERROR - basic.get-ok without reply_get",
    );
}

#[test]
fn a_late_close_leaves_the_client_its_whole_time() {
    let (mut session, channel) = declaring(late());
    session.after(Duration::from_secs(40));
    session
        .connection
        .fail(channel, ReplyCode::INTERNAL_ERROR, "");
    assert!(!matches!(session.events().pop(), Some(Event::Closed(_))));
    session.after(Duration::from_secs(30));
    assert!(matches!(session.event(), Event::Closed(_)));
}

#[test]
fn heartbeats_pass_a_waiting_update_of_the_secret() {
    let mut session = Session::open_with(late());
    session.send(0, connection::UpdateSecret::default());
    session.requested();
    session.bytes(&[8, 0, 0, 0, 0, 0, 0, 0xce]);
    session.publish(1, "q", "behind the heartbeat");
    session.published();
}
