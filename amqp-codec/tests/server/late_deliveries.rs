//! Deliveries of messages that have to be fetched first.

use amqp_codec::server::{Config, ConsumerId, Delivered, Event, Redelivered, Reservation};
use amqp_codec::{basic, channel};

use crate::session::{Session, ack, consume, late, message};

fn consuming(config: Config, prefetch_count: u16) -> (Session, ConsumerId) {
    let mut session = Session::open_with(config);
    let qos = basic::Qos {
        prefetch_count,
        global: true,
        ..Default::default()
    };
    session.call(1, qos, basic::QosOk {});
    let consumer = session.consumer(1, consume("c"));
    (session, consumer)
}

fn fill(session: &mut Session, room: Reservation, size: usize) -> Delivered<u32> {
    session
        .connection
        .deliver_reserved(room, &message(&"x".repeat(size)), Redelivered(false), 0)
}

#[test]
fn whoever_asked_in_vain_is_told_of_room() {
    let (mut session, consumer) = consuming(Config::default(), 1);
    let room = session.connection.try_reserve(consumer, 1).unwrap();
    assert_eq!(fill(&mut session, room, 1), Delivered::Unsettled);
    assert!(!session.connection.has_room(consumer, 1));
    session.send(1, ack(1, false));
    assert!(matches!(session.event(), Event::Settled { .. }));
    session.room_for(consumer);
}

#[test]
fn reservations_are_bounded_by_the_output_and_hold() {
    let (mut session, consumer) = consuming(late(), 100);
    let rooms: Vec<_> = (0..100)
        .filter_map(|_| session.connection.try_reserve(consumer, 64 << 10))
        .collect();
    assert_eq!(rooms.len(), 16);
    session.output();
    session.quiet();
    for room in rooms {
        // Even if the estimate was too low.
        assert_eq!(fill(&mut session, room, 128 << 10), Delivered::Unsettled);
    }
    assert_eq!(session.sent().len(), 16);
    session.room_for(consumer);
}

#[test]
fn unused_room_goes_to_another_consumer() {
    for (output_max, prefetch) in [(1000, 0), (10_000, 1)] {
        let (mut session, first) = consuming(late().output_max(output_max), prefetch);
        session.send(1, consume("d"));
        let Event::Consume {
            consumer: second, ..
        } = session.event()
        else {
            panic!("no consumer")
        };
        session.connection.accept_consumer(second);
        session.output();
        let room = session.connection.try_reserve(first, 900).unwrap();
        assert!(session.connection.try_reserve(second, 900).is_none());
        session.quiet();
        session.connection.cancel_reservation(room);
        assert!(session.connection.take_wake());
        session.room_for(second);

        let room = session.connection.try_reserve(second, 900).unwrap();
        assert!(session.connection.try_reserve(first, 900).is_none());
        session.connection.cancel(second);
        session.room_for(first);
        assert_eq!(fill(&mut session, room, 1), Delivered::Gone(0));
    }
}

#[test]
fn a_pause_is_answered_after_the_reserved_deliveries() {
    let (mut session, consumer) = consuming(late(), 0);
    let flow = |active| channel::Flow {
        active,
        ..Default::default()
    };
    let room = session.connection.try_reserve(consumer, 1).unwrap();
    session.send(1, flow(false));
    session.quiet();
    assert!(!session.connection.has_room(consumer, 1));
    assert_eq!(fill(&mut session, room, 1), Delivered::Unsettled);
    assert_eq!(session.names(), ["basic.deliver", "channel.flow-ok"]);
    session.send(1, flow(true));
    session.room_for(consumer);
}
