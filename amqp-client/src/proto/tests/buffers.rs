//! The reuse of the memory of large deliveries.

use super::channels::header;
use super::*;

/// Has a consumer on each of the channels 1 and 2.
fn consuming() -> Session {
    let mut session = Session::open();
    for _ in 0..2 {
        let id = session.channel();
        session.consumer(id, "c", true);
    }
    session
}

fn deliver(tag: u8) -> basic::Deliver<'static> {
    basic::Deliver {
        consumer_tag: text("c"),
        delivery_tag: tag.into(),
        ..Default::default()
    }
}

fn receive(session: &mut Session, tag: u8, len: usize) -> Bytes {
    let sent = vec![tag; len];
    session.feed(wire().content(1, deliver(tag), &Properties::EMPTY, &sent));
    let Event::Delivered(_, delivery) = session.only_event() else {
        panic!("no delivery");
    };
    assert!(delivery.body() == sent);
    delivery.into_body()
}

/// Fails unless the connection lets go of the idle buffer.
fn capacity(session: &mut Session, body: Bytes) -> usize {
    session.advance(seconds(2));
    body.try_into_mut().ok().unwrap().capacity()
}

#[test]
fn a_buffer_serves_again_if_it_is_dropped_and_fits() {
    for (is_held, len, expected) in [
        (false, 19_999, 20_000),
        (false, 10_000, 20_000),
        (false, 9_999, 9_999),
        (false, 20_001, 20_001),
        (true, 19_999, 19_999),
    ] {
        let mut session = consuming();
        let first = receive(&mut session, 1, 20_000).slice(..1);
        let first = is_held.then_some(first);
        let second = receive(&mut session, 2, len);
        assert_eq!(capacity(&mut session, second), expected);
        assert!(first.is_none_or(|first| first[..] == [1]));
    }
}

#[test]
fn the_buffers_are_bounded_and_end_with_the_connection() {
    let mut session = consuming();
    for first in [1, 4] {
        let bodies = [0, 1, 2].map(|next| receive(&mut session, first + next, 6 << 20));
        assert_eq!(
            bodies.each_ref().map(Bytes::is_unique),
            [false, false, true]
        );
        match first {
            1 => session.advance(seconds(2)),
            _ => session.cut(),
        }
        assert!(bodies.iter().all(Bytes::is_unique));
    }
}

/// Otherwise a server could keep a large buffer on each channel, with one byte for each.
#[test]
fn a_second_incomplete_body_gets_no_old_buffer() {
    let mut session = consuming();
    receive(&mut session, 1, 20_000);
    let begun = wire()
        .method(2, deliver(1))
        .raw(frame::HEADER, 2, &header(50_000, 60));
    session.feed(begun.raw(frame::BODY, 2, b"x"));
    let second = receive(&mut session, 2, 15_000);
    assert_eq!(capacity(&mut session, second), 15_000);
}
