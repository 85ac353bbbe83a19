//! A connection or channel ends while a large body is being sent. `tests/tests/driver/cuts.rs` cuts
//! a session at every byte.

use super::*;

/// Publishes a large and a small message, then ends the transport. Returns the `written` flag of both outcomes.
///
/// The closure chooses how many bytes the transport has accepted. Its arguments are the length of the first output
/// batch and the total length of all batches.
fn written_flags(written: impl FnOnce(u64, u64) -> u64) -> Vec<bool> {
    let tune = connection::Tune {
        frame_max: 4096,
        ..tune()
    };
    let mut session = Session::open_with(options().outgoing_buffer(1 << 20), tune);
    let id = session.confirm_channel(ConfirmOptions::default());
    let before = session.written;
    session.publish(id, plain(vec![0; 600_000]));
    session.publish(id, plain("behind"));
    let mut batch = Batch::new();
    assert!(session.conn.poll_transmit(session.now, &mut batch));
    let first = batch.remaining() as u64;
    session.transmit();
    let all = first + session.written - before;
    assert!(first < all);
    let end = before + written(first, all);
    session
        .conn
        .handle_transport_end(end, CloseCause::EndOfStream);
    let written = |event: Event<u64>| match event {
        Event::Settled(
            _,
            _,
            Outcome::Unknown {
                reason: UnknownReason::ConnectionClosed { written, .. },
                ..
            },
        ) => Some(written),
        _ => None,
    };
    session.events().into_iter().filter_map(written).collect()
}

#[test]
fn a_publish_behind_a_large_body_is_not_written() {
    let behind = wire().content(
        1,
        basic::Publish {
            exchange: text("ex"),
            routing_key: text("key"),
            ..Default::default()
        },
        &Properties::EMPTY,
        b"behind",
    );
    let behind = behind.0.len() as u64;
    assert_eq!(written_flags(|_, _| 0), [false, false]);
    assert_eq!(written_flags(|_, _| 1), [true, false]);
    assert_eq!(written_flags(|first, _| first), [true, false]);
    assert_eq!(written_flags(|_, all| all - behind), [true, false]);
    assert_eq!(written_flags(|_, all| all - behind + 1), [true, true]);
}

#[test]
fn a_close_by_the_server_drops_frames_behind_a_large_body() {
    let tune = connection::Tune {
        frame_max: 4096,
        ..tune()
    };
    let mut session = Session::open_with(options().outgoing_buffer(1 << 20), tune);
    let id = session.confirm_channel(ConfirmOptions::default());
    session.publish(id, plain(vec![0; 600_000]));
    session.publish(id, plain("behind"));
    let mut batch = Batch::new();
    assert!(session.conn.poll_transmit(session.now, &mut batch));
    session.feed(wire().channel_close(1, ReplyCode::NOT_FOUND, "no"));
    session.client_bytes = batch.copy_to_bytes(batch.remaining()).to_vec();
    let mut whole = vec!["1 basic.publish", "1 header 600000"];
    whole.extend(["1 body 4088"; 146]);
    whole.extend(["1 body 3152", "1 channel.close-ok"]);
    assert_eq!(session.sent(), whole);
    let unknown =
        |event: &Event<u64>| matches!(event, Event::Settled(_, _, Outcome::Unknown { .. }));
    assert_eq!(
        session
            .events()
            .iter()
            .filter(|event| unknown(event))
            .count(),
        2
    );
    assert_eq!(session.conn.footprint().waiting, 0);
}
