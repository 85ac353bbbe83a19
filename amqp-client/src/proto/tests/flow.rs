//! Tests of heartbeats, and of the conditions that make a publish wait or fail.

use super::*;
use crate::error::Initiator;
use amqp_codec::content::Property;
use amqp_codec::{RawTable, Value};

fn with_heartbeat(heartbeat: u16) -> Session {
    Session::open_with(
        options(),
        connection::Tune {
            heartbeat,
            ..tune()
        },
    )
}

#[test]
fn the_shorter_heartbeat_interval_applies() {
    for (server, client) in [(60, 10), (10, 60)] {
        let tune = connection::Tune {
            heartbeat: server,
            ..tune()
        };
        let session = Session::open_with(options().heartbeat(client), tune);
        assert_eq!(session.conn.negotiated().expect("open").heartbeat, 10);
    }
}

#[test]
fn a_heartbeat_is_sent_after_half_the_interval_of_silence() {
    let mut session = with_heartbeat(10);
    let start = session.now;
    let mut heartbeat_times = Vec::new();
    for second in 1..=12u64 {
        session.feed_bytes(&[8, 0, 0, 0, 0, 0, 0, 0xce]);
        session.advance(seconds(1));
        if session.sent() == ["heartbeat"] {
            heartbeat_times.push(second);
        }
    }
    assert_eq!(heartbeat_times, [5, 10]);
    // Every sent frame postpones the next heartbeat.
    let id = session.channel();
    let opened = session.now - start;
    assert_eq!(opened, seconds(12));
    session.advance(seconds(4));
    session.publish(id, plain("x"));
    assert_eq!(session.sent().len(), 3);
    session.advance(seconds(4));
    assert!(session.sent().is_empty());
    session.advance(seconds(1));
    assert_eq!(session.sent(), ["heartbeat"]);
}

#[test]
fn the_connection_ends_if_the_peer_is_silent_for_two_intervals() {
    let mut session = with_heartbeat(10);
    let id = session.confirm_channel(ConfirmOptions::default());
    session.publish(id, plain("x"));
    session.advance(seconds(19));
    session.feed_bytes(&[8]);
    session.advance(seconds(19));
    // Even a part of a frame shows that the peer is alive.
    session.feed_bytes(&[0, 0, 0]);
    session.advance(seconds(11));
    assert_eq!(session.outcomes().len(), 1, "the publish timed out");
    session.advance(seconds(8));
    assert!(session.conn.closed().is_none());
    session.advance(seconds(1));
    let events = session.events();
    let closed = closed(&events);
    assert_eq!(closed.initiator, Initiator::Transport);
    assert_eq!(
        closed.cause,
        Some(CloseCause::HeartbeatTimeout(seconds(20)))
    );
    session.client_bytes.clear();
    session.assert_ended();
}

#[test]
fn a_silent_peer_cannot_hold_up_a_close() {
    let mut session = with_heartbeat(1);
    session
        .conn
        .close(session.now, ReplyCode::REPLY_SUCCESS, text(""));
    session.advance(seconds(2));
    let events = session.events();
    let closed = closed(&events);
    assert_eq!(closed.initiator, Initiator::Client);
    assert_eq!(closed.cause, Some(CloseCause::HeartbeatTimeout(seconds(2))));
}

#[test]
fn without_heartbeats_silence_is_fine() {
    let mut session = with_heartbeat(0);
    assert_eq!(session.conn.poll_timeout(), None);
    session.advance(seconds(1_000_000));
    assert!(session.conn.is_open() && session.sent().is_empty());
}

#[test]
fn heartbeats_do_not_accumulate_while_the_transport_is_full() {
    let mut session = with_heartbeat(2);
    for _ in 0..100 {
        session.now += seconds(1);
        session.feed_bytes(&[8, 0, 0, 0, 0, 0, 0, 0xce]);
        session.conn.handle_timeout(session.now);
        assert!(
            session.conn.poll_timeout() > Some(session.now),
            "an expired deadline would make the driver spin"
        );
    }
    assert_eq!(session.conn.footprint().waiting, 8);
}

#[test]
fn a_blocked_connection_refuses_only_publishes() {
    let mut session = Session::open();
    let id = session.channel();
    let reason = text("low on disk");
    session.feed(wire().method(
        0,
        connection::Blocked {
            reason: reason.clone(),
        },
    ));
    assert!(matches!(&session.events()[..], [Event::Blocked(why)] if *why == reason));
    assert_eq!(session.conn.blocked(), Some(&reason));
    assert_eq!(session.try_publish(id, plain("x")), Err(NotSent::Blocked));
    session
        .view(id)
        .send(&purge())
        .expect("only publishes are blocked");
    assert_eq!(session.sent(), ["1 queue.purge"]);
    session.feed(wire().method(0, connection::Unblocked {}));
    assert!(matches!(session.events()[..], [Event::Unblocked]));
    session.publish(id, plain("x"));
    // Closing finishes by the close deadline, even if the server blocks the connection and never reads
    // connection.close.
    session.feed(wire().method(0, connection::Blocked { reason }));
    session
        .conn
        .close(session.now, ReplyCode::REPLY_SUCCESS, text(""));
    session.advance(seconds(30));
    assert!(session.conn.closed().is_some());
}

#[test]
fn a_channel_paused_by_channel_flow_refuses_publishes() {
    let mut session = Session::open();
    let (id, other) = (session.channel(), session.channel());
    session.feed(wire().method(
        1,
        channel::Flow {
            active: false,
            ..Default::default()
        },
    ));
    assert_eq!(session.sent(), ["1 channel.flow-ok false"]);
    assert_eq!(session.try_publish(id, plain("x")), Err(NotSent::Full));
    assert_eq!(
        session.view(id).room_for(RoomNeeded {
            body_len: 0,
            mandatory: false
        }),
        Err(NotSent::Full)
    );
    session.publish(other, plain("x"));
    session.sent();
    session.feed(wire().method(
        1,
        channel::Flow {
            active: true,
            ..Default::default()
        },
    ));
    assert_eq!(session.sent(), ["1 channel.flow-ok true"]);
    session.publish(id, plain("x"));
}

#[test]
fn bodies_are_cut_to_frame_max() {
    let tune = connection::Tune {
        frame_max: 4096,
        ..tune()
    };
    let mut session = Session::open_with(options(), tune);
    let id = session.channel();
    // `wire` cuts bodies to this frame size too, which leaves 4,088 bytes for the payload.
    for (size, frames) in [
        (0, 0),
        (1, 1),
        (4087, 1),
        (4088, 1),
        (4089, 2),
        (8176, 2),
        (8177, 3),
        (100_000, 25),
    ] {
        let body: Vec<u8> = (0..size).map(|index| (index % 251) as u8).collect();
        session.publish(id, plain(body.clone()));
        session.transmit();
        let publish = basic::Publish {
            exchange: text("ex"),
            routing_key: text("key"),
            ..Default::default()
        };
        let expected = wire().content(1, publish, &Properties::EMPTY, &body);
        assert!(session.client_bytes == expected.0, "{size}");
        assert_eq!(session.sent().len(), 2 + frames, "{size}");
    }
}

#[test]
fn large_bodies_of_several_channels_take_turns() {
    let mut session = Session::open_with(
        options(),
        connection::Tune {
            frame_max: 4096,
            ..tune()
        },
    );
    let (one, two) = (
        session.confirm_channel(ConfirmOptions::default()),
        session.channel(),
    );
    session.publish(one, plain(vec![1; 9000]));
    session.publish(one, plain("behind it"));
    session.publish(two, plain(vec![2; 5000]));
    session.publish(two, plain(""));
    session.view(one).send(&purge()).expect("open");
    assert_eq!(
        session.sent(),
        [
            "1 basic.publish",
            "1 header 9000",
            "2 basic.publish",
            "2 header 5000",
            "1 body 4088",
            "2 body 4088",
            "1 body 4088",
            "2 body 912",
            "1 body 824",
            "2 basic.publish",
            "2 header 0",
            "1 basic.publish",
            "1 header 9",
            "1 body 9",
            "1 queue.purge",
        ]
    );
    session.feed(wire().ack(1, 2, true));
    assert_eq!(session.outcomes().len(), 2);
}

#[test]
fn only_publishes_wait_for_room_in_the_buffer() {
    let mut session = Session::open_with(options().outgoing_buffer(1000), tune());
    let id = session.channel();
    // A message larger than the outgoing buffer is accepted if the buffer is empty.
    session.publish(id, plain(vec![0; 5000]));
    assert_eq!(session.try_publish(id, plain("x")), Err(NotSent::Full));
    session
        .view(id)
        .send(&purge())
        .expect("only publishes wait");
    assert!(
        !session.conn.has_too_many_replies(),
        "the client's own messages do not count"
    );
    session.transmit();
    session.publish(id, plain("x"));
}

fn control_limit(control_frame_bytes: usize) -> ConnectOptions {
    options().limits(crate::Limits {
        control_frame_bytes,
        ..crate::Limits::default()
    })
}

#[test]
fn the_client_stops_reading_while_the_peer_reads_no_replies() {
    let mut session = Session::open_with(control_limit(2000), tune());
    let id = session.channel();
    session.transmit();
    let flow = channel::Flow {
        active: true,
        ..Default::default()
    };
    let mut unsent_replies = 0;
    while !session.conn.has_too_many_replies() {
        session.feed(wire().method(1, flow));
        unsent_replies += 1;
        assert!(unsent_replies < 1000, "replies accumulate without limit");
    }
    session.transmit();
    assert!(!session.conn.has_too_many_replies());
    // The limit also applies to replies that are queued behind a large body.
    session.publish(id, plain(vec![0; 10_000_000]));
    for _ in 0..unsent_replies {
        session.feed(wire().method(1, flow));
    }
    assert!(session.conn.has_too_many_replies());
    session.transmit();
    assert!(!session.conn.has_too_many_replies());
    assert_eq!(session.conn.footprint().waiting, 0);
}

#[test]
fn unsent_replies_are_dropped_with_their_channel() {
    let mut session = Session::open_with(control_limit(2000), tune());
    let id = session.channel();
    session.publish(id, plain(vec![0; 1_000_000]));
    for _ in 0..1000 {
        session.feed(wire().method(1, channel::Flow::default()));
    }
    assert!(session.conn.has_too_many_replies());
    session.feed(wire().channel_close(1, ReplyCode::NOT_FOUND, "no"));
    assert!(!session.conn.has_too_many_replies());
}

fn refused(session: &mut Session, id: ChannelId, message: Message) -> UsageError {
    match session.try_publish(id, publication(message)) {
        Err(NotSent::Usage(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn invalid_messages_are_refused_without_an_effect() {
    let mut session = Session::open_with(
        options(),
        connection::Tune {
            frame_max: 4096,
            ..tune()
        },
    );
    let id = session.confirm_channel(ConfirmOptions::default());
    let long = "x".repeat(256);
    let error = refused(&mut session, id, Message::new("x").message_id(long));
    assert_eq!(error, UsageError::InvalidProperty(Property::MessageId));
    for not_finite in [f64::NAN, f64::INFINITY] {
        let nested = table! { "deep" => table! { "n" => not_finite } };
        let error = refused(&mut session, id, Message::new("x").headers(nested));
        assert_eq!(error, UsageError::InvalidProperty(Property::Headers));
    }
    let unknown_tag = Properties {
        headers: Some(RawTable::from_bytes(b"\x01aU\0\x01")),
        ..Properties::EMPTY
    };
    let error = refused(
        &mut session,
        id,
        Message::with_properties("x", &unknown_tag),
    );
    assert!(matches!(error, UsageError::InvalidHeaders(_)));
    let error = refused(
        &mut session,
        id,
        Message::new("x").header("big", "x".repeat(4096).as_str()),
    );
    assert!(matches!(error, UsageError::Encode(_)));
    assert!(session.sent().is_empty());
    assert_eq!(session.status(id).last, 0, "no number is used up");
    session.publish(id, plain("x"));
    session.feed(wire().ack(1, 1, false));
    assert_eq!(session.outcomes(), [(1, "acked")]);
}

#[test]
fn the_return_number_header_must_fit_the_frame_too() {
    let tune = connection::Tune {
        frame_max: 4096,
        ..tune()
    };
    let header =
        |len: usize| Message::new("x").header("big", Value::LongStr("x".repeat(len).into()));
    // Subtract the frame overhead (8), the class, weight and body size (12), the flags (2), the table length (4), the
    // key (1 + 3), and the value's type and length (5).
    let exact = 4096 - (8 + 12 + 2) - 4 - 4 - 5;
    // The `x-return-number` header takes 1 + 15 bytes for the key and 1 + 8 bytes for the value.
    let numbered = exact - 25;
    for (message, fits) in [
        (header(exact), true),
        (header(exact + 1), false),
        (header(numbered).mandatory(), true),
        (header(numbered + 1).mandatory(), false),
    ] {
        let mut session = Session::open_with(options(), tune);
        let id = session.confirm_channel(ConfirmOptions::default());
        if !fits {
            assert!(matches!(
                refused(&mut session, id, message),
                UsageError::Encode(_)
            ));
            continue;
        }
        session.publish(id, publication(message));
        session.transmit();
        let (mut rest, mut largest) = (&session.client_bytes[..], 0);
        let limits = Limits::default();
        while let Some((raw, len)) = RawFrame::parse(rest, &limits).expect("valid") {
            largest = largest.max(raw.encoded_len());
            rest = &rest[len..];
        }
        assert_eq!(largest, 4096);
    }
}

/// A method without a reply.
fn purge() -> amqp_codec::queue::Purge<'static> {
    amqp_codec::queue::Purge {
        no_wait: true,
        ..Default::default()
    }
}

#[test]
fn the_error_for_a_text_that_is_too_long_names_the_limit() {
    let mut session = Session::open();
    let id = session.confirm_channel(ConfirmOptions::default());
    let (message, long) = (|| Message::new("x"), "0".repeat(256));
    for message in [
        message().content_type(&long),
        message().content_encoding(&long),
        message().correlation_id(&long),
        message().reply_to(&long),
        message().expiration(&long),
        message().message_id(&long),
        message().kind(&long),
        message().user_id(&long),
        message().app_id(&long),
        message().header(&long, 1),
        message().cc([&long]),
        message().bcc([&long]),
    ] {
        let text = refused(&mut session, id, message).to_string();
        assert!(text.contains("at most 255 bytes"), "{text}");
    }
}
