//! Tests of how a channel without return numbers tells mandatory messages apart.

use super::*;

fn unnumbered() -> ConfirmOptions {
    ConfirmOptions::default().without_return_numbers()
}

fn session_on(broker: BrokerKind, confirms: ConfirmOptions) -> (Session, ChannelId) {
    let mut session = Session::open_with(options().broker(broker), tune());
    let id = session.confirm_channel(confirms);
    (session, id)
}

/// The return of a publication, as it was sent.
fn give_back(publication: &Publication) -> Wire {
    wire().returned_with(1, publication, &publication.message.properties())
}

/// The outcomes since the last call, without the returns that belong to no open publish.
fn outcomes(session: &mut Session) -> Vec<(u64, &'static str)> {
    let outcome = |event| match event {
        Event::Settled(_, seq, outcome) => Some((seq, name(&outcome))),
        Event::Returned(..) => None,
        other => panic!("{other:?}"),
    };
    session.events().into_iter().filter_map(outcome).collect()
}

const BODY_LEN: usize = 2000;

fn first() -> Publication {
    mandatory(vec![0; BODY_LEN])
}

fn with_byte(index: usize) -> Publication {
    let mut body = vec![0; BODY_LEN];
    body[index] = 1;
    mandatory(body)
}

/// Each differs from [`first`] in one part that the client compares.
fn different() -> [Publication; 8] {
    let (exchange, routing_key) = (text("other"), text("other"));
    [
        Publication {
            exchange,
            ..first()
        },
        Publication {
            routing_key,
            ..first()
        },
        publication(first().message.message_id("id")),
        mandatory(vec![0; BODY_LEN + 1]),
        with_byte(0),
        with_byte(511),
        with_byte(BODY_LEN - 512),
        with_byte(BODY_LEN - 1),
    ]
}

#[test]
fn different_messages_are_in_flight_together_and_get_their_own_returns() {
    for broker in [RABBITMQ, BrokerKind::LavinMq] {
        for second in different() {
            for (unroutable, expected) in [
                (first(), [(1, "returned"), (2, "acked")]),
                (second.clone(), [(1, "acked"), (2, "returned")]),
            ] {
                let (mut session, id) = session_on(broker, unnumbered());
                session.publish(id, first());
                session.publish(id, second.clone());
                session.transmit();
                session.feed(give_back(&unroutable).ack(1, 2, true));
                assert_eq!(session.outcomes(), expected, "{second:?}");
            }
        }
    }
}

#[test]
fn a_message_waits_for_the_confirm_of_one_that_looks_like_it() {
    let waiting = unnumbered().wait_for_returns(seconds(1));
    for (broker, options, second) in [
        (RABBITMQ, unnumbered(), first()),
        (RABBITMQ, unnumbered(), with_byte(512)),
        (RABBITMQ, unnumbered(), with_byte(BODY_LEN - 513)),
        (
            RABBITMQ,
            unnumbered(),
            publication(first().message.header("a", 1)),
        ),
        (RABBITMQ, waiting, mandatory("other")),
        (BrokerKind::Other, unnumbered(), mandatory("other")),
    ] {
        let (mut session, id) = session_on(broker, options);
        session.publish(id, first());
        assert_eq!(session.try_publish(id, second.clone()), Err(NotSent::Full));
        session.transmit();
        session.feed(give_back(&first()));
        assert_eq!(session.try_publish(id, second.clone()), Err(NotSent::Full));
        session.feed(wire().ack(1, 1, false));
        assert_eq!(session.outcomes(), [(1, "returned")]);
        assert_eq!(session.try_publish(id, second), Ok(2));
    }
}

#[test]
fn room_for_an_unknown_message_waits_for_all_mandatory_ones() {
    let (mut session, id) = session_on(RABBITMQ, unnumbered());
    let need = RoomNeeded::from(&mandatory("third").message);
    session.publish(id, mandatory("one"));
    session.publish(id, mandatory("two"));
    session.transmit();
    for (seq, expected) in [(2, Err(NotSent::Full)), (1, Ok(()))] {
        session.feed(wire().ack(1, seq, false));
        assert_eq!(session.view(id).room_for(need), expected);
    }
}

#[test]
fn a_publish_that_timed_out_blocks_only_its_like_and_keeps_its_return() {
    let (mut session, id) = session_on(RABBITMQ, unnumbered());
    session.publish(id, first());
    session.advance(seconds(30));
    assert_eq!(session.outcomes(), [(1, "unknown")]);
    // So many others make the channel forget the publishes that are no longer in flight.
    for seq in 2..200 {
        session.publish(id, mandatory(seq.to_string()));
        session.transmit();
        session.feed(wire().ack(1, seq, false));
        assert_eq!(session.outcomes(), [(seq, "acked")]);
    }
    let blocked = Err(NotSent::Unconfirmed { timed_out: 1 });
    assert_eq!(session.try_publish(id, first()), blocked);

    session.publish(id, mandatory("other"));
    session.transmit();
    session.feed(give_back(&first()));
    assert!(matches!(session.only_event(), Event::Returned(_, late) if late.number == Some(1)));
    session.feed(wire().ack(1, 200, true));
    assert_eq!(session.outcomes(), [(200, "acked")]);
    assert_eq!(session.try_publish(id, first()), Ok(201));
}

#[test]
fn a_changed_return_is_never_guessed() {
    for changed in different() {
        // An earlier message that looks like the return must not claim it either.
        for earlier in [plain("earlier"), changed.clone()] {
            let (mut session, id) = session_on(RABBITMQ, unnumbered());
            session.publish(id, earlier);
            session.transmit();
            session.feed(wire().ack(1, 1, false));
            assert_eq!(session.outcomes(), [(1, "acked")]);

            session.publish(id, first());
            session.publish(id, plain("not mandatory"));
            session.transmit();
            session.feed(give_back(&changed).ack(1, 3, true));
            let expected = [(2, "unknown"), (3, "acked")];
            assert_eq!(outcomes(&mut session), expected, "{changed:?}");
        }
    }
}

#[test]
fn an_unknown_broker_may_change_the_only_message_in_flight() {
    let (mut session, id) = session_on(BrokerKind::Other, unnumbered());
    session.publish(id, first());
    session.transmit();
    session.feed(give_back(&mandatory("changed")).ack(1, 1, false));
    assert_eq!(session.outcomes(), [(1, "returned")]);
}
