//! What a client can make the server keep.

use amqp_codec::server::{Config, Delivered, Event, Redelivered};
use amqp_codec::{ReplyCode, basic, channel, confirm, content};

use crate::session::{Session, assert_closed, consume, message};

#[test]
fn a_client_that_does_not_read_is_not_read_from() {
    let config = Config::default().output_max(10_000);
    let mut session = Session::open_with(config);
    let mut returned = 0;
    for _ in 0..1000 {
        session.publish(1, "nowhere", "xxxxxxxxxxxxxxxxxxxxxxxxx");
    }
    while let Some(event) = session.next() {
        let Event::Publish(publish) = event else {
            panic!("{event:?}");
        };
        let code = ReplyCode::NO_ROUTE;
        let connection = &mut session.connection;
        connection.return_message(publish.id, code, &publish.message);
        returned += 1;
    }
    assert!((50..300).contains(&returned), "{returned}");
    assert!(!session.connection.wants_input());
    // When it has read, it goes on.
    session.output();
    session.published();
    assert!(session.connection.wants_input());
}

/// AMQPStorm fills the payload up to `frame_max`.
#[test]
fn a_frame_may_exceed_frame_max_by_its_eight_bytes_of_framing() {
    let publish = |payload_len: usize| {
        let mut session = Session::open();
        let (method, body) = (basic::Publish::default(), vec![7; payload_len]);
        let mut bytes = Vec::new();
        let properties = basic::Properties::EMPTY;
        content::encode(1, &method, &properties, &body, 10_000, &mut bytes).expect("it fits");
        session.bytes(&bytes);
        session
    };
    assert_eq!(publish(8192).published().message.to_body(), vec![7; 8192]);

    let mut refused = publish(8193);
    refused.events();
    assert_eq!(refused.close_code(), 501);
}

#[test]
fn a_slow_consumer_gets_no_more_than_fits_the_output() {
    let config = Config::default().output_max(10_000);
    let mut session = Session::open_with(config);
    let no_ack = basic::Consume {
        no_ack: true,
        ..consume("c")
    };
    let consumer = session.consumer(1, no_ack);
    let message = message(&"x".repeat(1000));
    let deliver = |session: &mut Session| {
        session
            .connection
            .deliver(consumer, &message, Redelivered(false), 0)
    };
    let mut count = 0;
    while deliver(&mut session) == Delivered::Settled(0) {
        count += 1;
    }
    assert_eq!(count, 10);
    // It is still read from: it may have to send before it reads.
    session.quiet();
    assert!(session.connection.wants_input());
    session.output();
    assert!(matches!(session.event(), Event::Room { .. }));
    assert_eq!(deliver(&mut session), Delivered::Settled(0));
}

#[test]
fn unconfirmed_publishes_are_bounded() {
    let config = Config::default().unconfirmed_max(3);
    let mut session = Session::open_with(config);
    session.call(1, confirm::Select::default(), confirm::SelectOk {});
    for _ in 0..4 {
        session.publish(1, "q", "x");
    }
    let first = session.published();
    assert_eq!(session.events().len(), 2);
    assert!(!session.connection.wants_input());
    let (code, message) = (ReplyCode::NO_ROUTE, &first.message);
    session.connection.return_message(first.id, code, message);
    assert!(session.connection.take_wake());
    assert!(!session.connection.take_wake());
    // The task that drives the connection knows of output already. It has to read on all the same.
    session.connection.reject(first.id);
    assert!(session.connection.take_wake());
    session.published();
}

/// A message of two body frames without the second.
fn begin(session: &mut Session, number: u16) {
    let mut bytes = Vec::new();
    let (publish, none) = (basic::Publish::default(), basic::Properties::EMPTY);
    amqp_codec::content::encode(number, &publish, &none, &[0; 8000], 4096, &mut bytes)
        .expect("a vector has room");
    let first = bytes.len() - (8000 - 4088) - 8;
    session.bytes(&bytes[..first]);
}

#[test]
fn a_channel_that_ends_makes_room() {
    let config = Config::default()
        .consumer_max(1)
        .unconfirmed_max(2)
        .assembly_max(7000);
    let mut session = Session::open_with(config);
    for _ in 0..3 {
        session.call(1, confirm::Select::default(), confirm::SelectOk {});
        session.consumer(1, consume("c"));
        session.publish(1, "q", "x");
        let publish = session.published();
        begin(&mut session, 1);
        session.quiet();
        assert!(session.connection.wants_input());
        let channel = publish.id.channel();
        session
            .connection
            .fail(channel, ReplyCode::NOT_FOUND, "gone");
        session.send(1, channel::CloseOk {});
        assert_eq!(session.events().len(), 1);
        session.sent();
        session.call(1, channel::Open::default(), channel::OpenOk::default());
    }
}

#[test]
fn incomplete_messages_are_bounded() {
    let config = Config::default().assembly_max(7000);
    let mut session = Session::open_with(config);
    session.call(2, channel::Open::default(), channel::OpenOk::default());
    // Complete messages do not count.
    for _ in 0..3 {
        session.publish(1, "q", &"x".repeat(6000));
        session.published();
    }
    begin(&mut session, 1);
    session.quiet();
    begin(&mut session, 2);
    session.channels_end(2);
    assert_closed(
        &session.sent(),
        506,
        "RESOURCE_ERROR - too many incomplete messages",
    );
}

#[test]
fn without_a_frame_size_a_frame_holds_the_largest_message() {
    let config = Config::default().frame_max(0).message_max(10_000);
    let mut session = Session::logged_in(config, crate::session::capabilities());
    let tune_ok = amqp_codec::connection::TuneOk {
        frame_max: 0,
        ..crate::session::tune_ok()
    };
    session.send(0, tune_ok);
    session.send(0, crate::session::open_host());
    session.event();
    session.connection.accept_open();
    session.send(1, channel::Open::default());
    for len in [10_000, 10_001] {
        let mut publish = Vec::new();
        let (method, none) = (basic::Publish::default(), basic::Properties::EMPTY);
        let body = vec![0; len];
        amqp_codec::content::encode(1, &method, &none, &body, u32::MAX, &mut publish).unwrap();
        session.bytes(&publish);
    }
    assert_eq!(session.published().message.body().len(), 10_000);
    assert!(matches!(session.event(), Event::ChannelClosed { .. }));
}

#[test]
fn consumers_are_bounded() {
    let config = Config::default().consumer_max(2);
    let mut session = Session::open_with(config);
    let first = session.consumer(1, consume("a"));
    session.consumer(1, consume("b"));
    session.connection.cancel(first);
    session.sent();
    session.consumer(1, consume("c"));
    session.send(1, consume("d"));
    session.channels_end(1);
    assert_closed(&session.sent(), 530, "NOT_ALLOWED - too many consumers");
}

#[test]
fn a_task_is_woken_once_for_all_output() {
    let mut session = Session::open();
    let consumer = session.consumer(1, consume("c"));
    assert!(!session.connection.take_wake());
    for expected in [true, false, false] {
        let _ = session
            .connection
            .deliver(consumer, &message("m"), Redelivered(false), 1);
        assert_eq!(session.connection.take_wake(), expected);
    }
    session.output();
    let _ = session
        .connection
        .deliver(consumer, &message("m"), Redelivered(false), 1);
    assert!(session.connection.take_wake());
}
