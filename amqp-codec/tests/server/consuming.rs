use amqp_codec::server::{Config, ConsumerId, Delivered, Event, Message, Outcome, Redelivered};
use amqp_codec::{RawTable, Table, basic, channel};

use crate::session::{Session, ack, assert_closed, consume, deliver, message, name, on};

fn delivered(session: &mut Session, to: ConsumerId, keep: u32) -> Delivered<u32> {
    session
        .connection
        .deliver(to, &message("m"), Redelivered(false), keep)
}

fn qos(prefetch_count: u16, global: bool) -> basic::Qos {
    basic::Qos {
        prefetch_count,
        global,
        ..Default::default()
    }
}

#[test]
fn a_consumer_gets_messages_up_to_its_prefetch() {
    let mut session = Session::open();
    session.call(1, qos(2, false), basic::QosOk {});
    let consumer = session.consumer(1, consume("c"));
    // A later qos is for later consumers.
    session.call(1, qos(100, false), basic::QosOk {});
    assert_eq!(delivered(&mut session, consumer, 1), Delivered::Unsettled);
    assert_eq!(delivered(&mut session, consumer, 2), Delivered::Unsettled);
    assert_eq!(delivered(&mut session, consumer, 3), Delivered::NoRoom(3));
    assert_eq!(delivered(&mut session, consumer, 3), Delivered::NoRoom(3));
    let expected = [1, 2].map(|tag| on(1, deliver("c", tag)).with("m"));
    assert_eq!(session.sent(), expected);

    session.send(1, ack(1, false));
    match session.event() {
        Event::Settled {
            outcome: Outcome::Acked,
            deliveries,
            ..
        } => assert_eq!(deliveries, [1]),
        other => panic!("{other:?}"),
    }
    match session.event() {
        Event::Room { consumer: of } => assert_eq!(of, consumer),
        other => panic!("{other:?}"),
    }
    session.quiet();
    assert_eq!(delivered(&mut session, consumer, 3), Delivered::Unsettled);
    assert_eq!(session.sent(), [on(1, deliver("c", 3)).with("m")]);
    session.send(1, ack(0, true));
    // The broker did not wait for room.
    assert_eq!(session.events().len(), 1);
}

#[test]
fn a_channel_may_have_a_prefetch_for_all_its_consumers() {
    let mut session = Session::open();
    session.call(1, qos(1, true), basic::QosOk {});
    let first = session.consumer(1, consume("a"));
    let second = session.consumer(1, consume("b"));
    assert_eq!(delivered(&mut session, first, 1), Delivered::Unsettled);
    assert_eq!(delivered(&mut session, second, 2), Delivered::NoRoom(2));
    session.send(1, ack(1, false));
    let events = session.events();
    assert!(matches!(
        events[..],
        [Event::Settled { .. }, Event::Room { consumer }] if consumer == second
    ));
    assert_eq!(delivered(&mut session, second, 2), Delivered::Unsettled);
    assert_eq!(delivered(&mut session, first, 3), Delivered::NoRoom(3));
    session.send(1, qos(0, true));
    assert!(matches!(session.event(), Event::Room { consumer } if consumer == first));
}

#[test]
fn no_prefetch_limits_a_consumer_without_acknowledgements() {
    let mut session = Session::open();
    session.call(1, qos(1, true), basic::QosOk {});
    let first = session.consumer(1, consume("a"));
    let no_ack = basic::Consume {
        no_ack: true,
        ..consume("b")
    };
    let second = session.consumer(1, no_ack);
    assert_eq!(delivered(&mut session, first, 1), Delivered::Unsettled);
    assert_eq!(delivered(&mut session, second, 2), Delivered::Settled(2));
}

#[test]
fn a_message_is_whole_when_its_channel_ends() {
    let mut session = Session::open();
    let consumer = session.consumer(1, consume("c"));
    let long = "x".repeat(100_000);
    let message = message(&long);
    let _ = session
        .connection
        .deliver(consumer, &message, Redelivered(false), 1);
    session.send(1, channel::Close::default());
    session.channels_end(1);
    let delivered = on(1, deliver("c", 1)).with(&long);
    assert_eq!(session.sent(), [delivered, on(1, channel::CloseOk {})]);
}

#[test]
fn without_acknowledgements_a_message_is_done_when_it_is_sent() {
    let mut session = Session::open();
    session.call(1, qos(1, false), basic::QosOk {});
    let no_ack = basic::Consume {
        no_ack: true,
        ..consume("c")
    };
    let consumer = session.consumer(1, no_ack);
    for keep in 1..=3 {
        let delivered = delivered(&mut session, consumer, keep);
        assert_eq!(delivered, Delivered::Settled(keep));
    }
    session.send(1, ack(1, false));
    assert!(matches!(
        session.event(),
        Event::ChannelClosed { unsettled, .. } if unsettled.is_empty()
    ));
}

#[test]
fn a_consumer_has_no_room_before_the_broker_accepts_it() {
    let mut session = Session::open();
    session.send(1, consume("c"));
    let Event::Consume { consumer, .. } = session.event() else {
        panic!("no consumer");
    };
    assert_eq!(delivered(&mut session, consumer, 1), Delivered::NoRoom(1));
    session.connection.accept_consumer(consumer);
    assert!(matches!(session.event(), Event::Room { .. }));
    assert_eq!(delivered(&mut session, consumer, 1), Delivered::Unsettled);
    let consume_ok = basic::ConsumeOk {
        consumer_tag: name("c"),
    };
    let expected = [on(1, consume_ok), on(1, deliver("c", 1)).with("m")];
    assert_eq!(session.sent(), expected);
}

#[test]
fn the_server_names_consumers_apart() {
    let mut session = Session::open();
    let mut tags = Vec::new();
    for _ in 0..2 {
        session.send(1, consume(""));
        let Event::Consume { consumer, consume } = session.event() else {
            panic!("no consumer");
        };
        session.connection.accept_consumer(consumer);
        tags.push(consume.consumer_tag);
    }
    assert!(tags[0].as_bytes().starts_with(b"amq.ctag-"));
    assert_ne!(tags[0], tags[1]);
}

#[test]
fn a_tag_in_use_costs_the_connection() {
    let mut session = Session::open();
    session.consumer(1, consume("c"));
    session.call(2, channel::Open::default(), channel::OpenOk::default());
    session.consumer(2, consume("c"));
    session.send(1, consume("c"));
    session.channels_end(2);
    assert_closed(
        &session.sent(),
        530,
        "NOT_ALLOWED - attempt to reuse consumer tag 'c'",
    );
}

#[test]
fn either_side_cancels() {
    let mut session = Session::open();
    let cancel = |no_wait| basic::Cancel {
        consumer_tag: name("c"),
        no_wait,
        ..Default::default()
    };
    let cancel_ok = basic::CancelOk {
        consumer_tag: name("c"),
    };
    let consumer = session.consumer(1, consume("c"));
    assert_eq!(delivered(&mut session, consumer, 1), Delivered::Unsettled);
    session.sent();
    session.send(1, cancel(false));
    assert!(matches!(session.event(), Event::Cancelled { consumer: it } if it == consumer));
    assert_eq!(delivered(&mut session, consumer, 2), Delivered::Gone(2));
    assert_eq!(session.sent(), [on(1, cancel_ok.clone())]);
    // What was delivered can still be settled. A tag that nobody has is fine, and can be used again.
    session.send(1, ack(1, false));
    assert!(matches!(session.event(), Event::Settled { .. }));
    session.call(1, cancel(false), cancel_ok);
    let consumer = session.consumer(1, consume("c"));
    session.connection.cancel(consumer);
    session.quiet();
    assert_eq!(session.sent(), [on(1, cancel(true))]);
    assert_eq!(delivered(&mut session, consumer, 3), Delivered::Gone(3));
    session.consumer(1, consume("c"));
}

#[test]
fn a_client_without_the_capability_is_not_told_of_a_cancel() {
    let mut session = Session::opened_as(Config::default(), Table::EMPTY);
    session.call(1, channel::Open::default(), channel::OpenOk::default());
    let consumer = session.consumer(1, consume("c"));
    session.connection.cancel(consumer);
    assert_eq!(delivered(&mut session, consumer, 1), Delivered::Gone(1));
    assert_eq!(session.sent(), []);
}

#[test]
fn properties_are_relayed_as_they_came() {
    // A header twice, a bool that is neither 0 nor 1: re-encoding would lose both.
    let headers = RawTable::from_bytes(b"\x01bt\x02\x01at\x01\x01at\x00");
    let properties = basic::Properties {
        headers: Some(headers),
        message_id: Some(name("id")),
        ..Default::default()
    };
    let mut session = Session::open();
    let consumer = session.consumer(1, consume("c"));
    session.publish_as(1, basic::Publish::default(), &properties, b"x");
    let message = session.published().message;
    assert_eq!(message.properties(), properties);
    assert_eq!(message.headers().get_bool("a"), Some(true));
    let _ = session
        .connection
        .deliver(consumer, &message, Redelivered(false), 1);
    let mut encoded = Vec::new();
    properties.encode(&mut encoded).unwrap();
    let sent = session.output();
    assert!(sent.windows(encoded.len()).any(|window| window == encoded));
}

#[test]
fn a_header_beyond_the_clients_frame_max_is_sent_whole() {
    let mut session = Session::open();
    let consumer = session.consumer(1, consume("c"));
    let long = "x".repeat(10_000);
    let headers = Table::try_from_iter([("long", &*long)]).unwrap();
    let properties = basic::Properties {
        headers: Some(headers.into()),
        ..Default::default()
    };
    let body = bytes::Bytes::from(vec![1; 10_000]);
    let message = Message::new(&name(""), &name("q"), &properties, body);
    let _ = session
        .connection
        .deliver(consumer, &message, Redelivered(false), 1);
    let bytes = session.output();
    let limits = amqp_codec::Limits::default();
    let (mut rest, mut sizes) = (&bytes[..], Vec::new());
    while let Some((frame, len)) = amqp_codec::RawFrame::parse(rest, &limits).unwrap() {
        sizes.push((frame.kind, len > 8192));
        rest = &rest[len..];
    }
    assert_eq!(sizes[..2], [(1, false), (2, true)]);
    assert_eq!(sizes[2..], [(3, false); 2]);
}

/// Serves each consumer that gets room until it has none. Counts the deliveries of each.
fn serve_in_order(session: &mut Session, consumers: &[ConsumerId], counts: &mut [u32]) {
    for event in session.events() {
        if let Event::Room { consumer } = event {
            let index = consumers.iter().position(|other| *other == consumer);
            while !matches!(delivered(session, consumer, 0), Delivered::NoRoom(_)) {
                counts[index.expect("one of the consumers")] += 1;
            }
        }
    }
}

#[test]
fn consumers_take_turns_at_the_prefetch_of_their_channel() {
    let mut session = Session::open();
    session.call(1, qos(1, true), basic::QosOk {});
    let consumers = ["a", "b", "c"].map(|tag| session.consumer(1, consume(tag)));
    for consumer in consumers {
        while delivered(&mut session, consumer, 0) == Delivered::Unsettled {}
    }

    let mut counts = [0; 3];
    for tag in 1..=30 {
        session.send(1, ack(tag, false));
        serve_in_order(&mut session, &consumers, &mut counts);
    }
    assert_eq!(counts, [10; 3]);
}

#[test]
fn consumers_of_all_channels_take_turns_at_the_output() {
    let mut session = Session::open_with(Config::default().output_max(4096));
    let open = channel::Open::default();
    session.call(2, open, channel::OpenOk::default());
    let consumers = [(1, "a"), (1, "b"), (2, "c")].map(|(channel, tag)| {
        let no_ack = basic::Consume {
            no_ack: true,
            ..consume(tag)
        };
        session.consumer(channel, no_ack)
    });
    for consumer in consumers {
        while delivered(&mut session, consumer, 0) == Delivered::Settled(0) {}
    }

    let mut counts = [0; 3];
    for _ in 0..3 {
        session.output();
        serve_in_order(&mut session, &consumers, &mut counts);
    }
    assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
}
