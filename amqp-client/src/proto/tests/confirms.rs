use super::*;
use crate::counts::Counts;
use crate::outcome::FollowedBy;

fn seqs(range: std::ops::RangeInclusive<u64>, name: &'static str) -> Vec<(u64, &'static str)> {
    range.map(|publish_number| (publish_number, name)).collect()
}

#[test]
fn each_option_is_kept() {
    let options = ConfirmOptions::default()
        .max_in_flight(5)
        .max_bytes(6)
        .timeout(seconds(7))
        .wait(seconds(8))
        .without_return_numbers()
        .wait_for_returns(seconds(9));
    let expected = ConfirmOptions {
        max_in_flight: 5,
        max_bytes: 6,
        timeout: Some(seconds(7)),
        has_own_timeout: true,
        wait: seconds(8),
        adds_return_number: false,
        compares_contents: true,
        return_wait: Some(seconds(9)),
    };
    assert_eq!(options, expected);
    // A limit of 0 is raised to 1. Otherwise the channel could never publish.
    assert_eq!(ConfirmOptions::default().max_in_flight(0).max_in_flight, 1);
}

/// Opens a channel in confirm mode, and publishes `count` messages without confirming them.
fn with_publishes(count: u64) -> (Session, ChannelId) {
    let mut session = Session::open();
    let id = session.confirm_channel(ConfirmOptions::default());
    for _ in 0..count {
        session.publish(id, plain("x"));
    }
    assert_eq!(session.sent().len() as u64, 3 * count);
    (session, id)
}

#[test]
fn single_confirms_may_arrive_in_any_order() {
    let (mut session, id) = with_publishes(4);
    session.feed(wire().ack(1, 3, false).nack(1, 1, false).ack(1, 4, false));
    assert_eq!(
        session.outcomes(),
        [(3, "acked"), (1, "nacked"), (4, "acked")]
    );
    session.feed(wire().ack(1, 2, false));
    assert_eq!(session.outcomes(), [(2, "acked")]);
    let status = session.status(id);
    assert_eq!(
        (status.in_flight, status.bytes_in_flight, status.last),
        (0, 0, 4)
    );
    assert_eq!(
        status.counts,
        Counts {
            acked: 3,
            nacked: 1,
            ..Counts::default()
        }
    );
}

#[test]
fn the_first_ack_or_nack_for_a_tag_is_final() {
    let (mut session, _) = with_publishes(5);
    session.feed(wire().nack(1, 2, false).nack(1, 4, false).ack(1, 5, true));
    assert_eq!(
        session.outcomes(),
        [
            (2, "nacked"),
            (4, "nacked"),
            (1, "acked"),
            (3, "acked"),
            (5, "acked")
        ]
    );

    let (mut session, _) = with_publishes(5);
    session.feed(wire().ack(1, 2, false).nack(1, 5, true).ack(1, 5, true));
    assert_eq!(
        session.outcomes(),
        [
            (2, "acked"),
            (1, "nacked"),
            (3, "nacked"),
            (4, "nacked"),
            (5, "nacked")
        ]
    );
}

#[test]
fn a_single_ack_may_precede_a_multiple_ack_for_earlier_tags() {
    let (mut session, id) = with_publishes(7);
    session.feed(wire().ack(1, 6, false));
    assert_eq!(session.outcomes(), [(6, "acked")]);
    session.feed(wire().ack(1, 5, true));
    assert_eq!(session.outcomes(), seqs(1..=5, "acked"));
    session.feed(wire().ack(1, 6, true));
    assert!(session.events().is_empty());
    assert_eq!(session.status(id).in_flight, 1);
}

#[test]
fn only_bit_0_means_multiple() {
    for (bits, nacked) in [(0x02, 2..=2), (0x03, 1..=2)] {
        let (mut session, _) = with_publishes(3);
        let mut nack = wire().nack(1, 2, false);
        let octet = nack.0.len() - 2;
        assert_eq!(nack.0[octet], 0);
        nack.0[octet] = bits;
        session.feed(nack);
        assert_eq!(session.outcomes(), seqs(nacked, "nacked"));
    }
}

#[test]
fn tag_0_with_multiple_confirms_all_publishes() {
    let (mut session, id) = with_publishes(3);
    session.feed(wire().ack(1, 0, true));
    assert_eq!(session.outcomes(), seqs(1..=3, "acked"));
    session.feed(wire().ack(1, 0, true));
    assert!(session.events().is_empty(), "nothing is left to confirm");
    session.publish(id, plain("x"));
    session.feed(wire().nack(1, 0, true));
    assert_eq!(session.outcomes(), [(4, "nacked")]);
}

#[test]
fn an_unknown_tag_closes_only_the_channel() {
    for (bogus, multiple) in [(4, false), (4, true), (u64::MAX, true), (0, false)] {
        let (mut session, id) = with_publishes(3);
        let other = session.confirm_channel(ConfirmOptions::default());
        session.feed(
            wire()
                .ack(1, 1, false)
                .ack(1, bogus, multiple)
                .ack(1, 2, false),
        );
        assert_eq!(session.sent(), ["1 channel.close 406"]);
        let mut events = session.events();
        assert!(
            matches!(events.pop(), Some(Event::ChannelClosed(closed, reason, counts))
            if closed == id && reason.code == ReplyCode::PRECONDITION_FAILED && counts.unknown == 2)
        );
        assert_eq!(events.len(), 3);
        assert!(matches!(
            events[1],
            Event::Settled(
                _,
                2,
                Outcome::Unknown {
                    reason: UnknownReason::ChannelClosed(_),
                    ..
                }
            )
        ));
        session.feed(wire().method(1, channel::CloseOk {}));
        session.publish(other, plain("y"));
        session.feed(wire().ack(2, 1, false));
        assert_eq!(session.outcomes(), [(4, "acked")]);
        assert_eq!(session.conn.footprint().channels, 1);
    }
}

#[test]
fn a_confirm_outside_confirm_mode_closes_only_the_channel() {
    let mut session = Session::open();
    session.channel();
    session.publish(
        ChannelId {
            connection: 7,
            incarnation: 1,
            number: 1,
        },
        plain("x"),
    );
    session.sent();
    session.feed(wire().ack(1, 1, false));
    assert_eq!(session.sent(), ["1 channel.close 406"]);
    assert!(session.conn.is_open());
}

#[test]
fn publishes_before_confirm_select_get_no_sequence_number() {
    let mut session = Session::open();
    let id = session.channel();
    session.publish(id, plain("not confirmed"));
    let request = session.conn.next_request();
    session
        .view(id)
        .select_confirms(request, ConfirmOptions::default())
        .expect("plain");
    // Before select-ok a publish is refused, because the broker may or may not give it a sequence number.
    assert_eq!(session.try_publish(id, plain("x")), Err(NotSent::Full));
    let again = session.conn.next_request();
    let again = session
        .view(id)
        .select_confirms(again, ConfirmOptions::default());
    assert_eq!(again, Err(UsageError::WrongMode));
    session.feed(wire().method(1, confirm::SelectOk {}));
    session.events();
    let publish_number = session.publish(id, plain("x"));
    session.feed(wire().ack(1, 1, false));
    assert_eq!(session.outcomes(), [(publish_number, "acked")]);
}

#[test]
fn one_unconfirmed_publish_does_not_keep_later_publishes_in_memory() {
    let (mut session, id) = with_publishes(1);
    for tag in 2..=100_001 {
        session.publish(id, plain("x"));
        session.transmit();
        session.feed(wire().ack(1, tag, false));
        assert_eq!(session.outcomes(), [(tag, "acked")]);
        session.client_bytes.clear();
    }
    let kept = session.view(id).tracker_footprint();
    assert!(kept <= 1000, "{kept} entries for one open publish");
    assert_eq!(session.status(id).in_flight, 1);
    session.advance(seconds(30));
    assert_eq!(session.outcomes(), [(1, "unknown")]);
}

#[test]
fn an_unconfirmed_publish_times_out_and_stays_in_flight() {
    let mut session = Session::open();
    let options = ConfirmOptions::default()
        .timeout(seconds(5))
        .max_in_flight(2)
        .max_bytes(10);
    let id = session.confirm_channel(options);
    let body = Bytes::from_static(b"12345678");
    session.publish(id, plain(body.clone()));
    session.advance(seconds(3));
    assert_eq!(
        session.try_publish(id, plain(body.clone())),
        Err(NotSent::Full),
        "`max_bytes` would be exceeded"
    );
    session.advance(Duration::from_millis(1999));
    assert!(session.events().is_empty());
    session.advance(Duration::from_millis(1));
    match session.settled().remove(0) {
        (
            1,
            Outcome::Unknown {
                publication,
                reason: UnknownReason::TimedOut,
            },
        ) => {
            assert_eq!(publication.message.body(), &body);
        }
        other => panic!("{other:?}"),
    }
    let status = session.status(id);
    assert_eq!((status.in_flight, status.bytes_in_flight), (1, 0));
    assert_eq!(
        session.view(id).room_for(RoomNeeded {
            body_len: 11,
            mandatory: false
        }),
        Ok(()),
        "no bytes are in flight"
    );
    session.publish(id, plain(body.clone()));
    assert_eq!(
        session.try_publish(id, plain("")),
        Err(NotSent::Full),
        "`max_in_flight` is reached"
    );
    session.transmit();
    session.advance(seconds(5));
    assert_eq!(session.outcomes(), [(2, "unknown")]);
    assert_eq!(session.conn.poll_timeout(), None);

    // Late confirms cause no events, but they are counted.
    session.feed(wire().ack(1, 2, true));
    assert!(session.events().is_empty());
    let status = session.status(id);
    assert_eq!(
        (status.in_flight, status.counts.late, status.counts.unknown),
        (0, 2, 2)
    );
    session.publish(id, plain(body));
}

#[test]
fn each_publish_has_its_own_deadline() {
    let mut session = Session::open();
    let id = session.confirm_channel(ConfirmOptions::default().timeout(seconds(10)));
    for _ in 0..3 {
        session.publish(id, plain("x"));
        session.publish(id, plain("x"));
        session.advance(seconds(4));
    }
    // 12 seconds have passed since the first two publishes.
    assert_eq!(session.outcomes(), [(1, "unknown"), (2, "unknown")]);
    session.feed(wire().ack(1, 4, false));
    session.advance(seconds(2));
    assert_eq!(session.outcomes(), [(4, "acked"), (3, "unknown")]);
    session.advance(seconds(4));
    assert_eq!(session.outcomes(), [(5, "unknown"), (6, "unknown")]);
}

#[test]
fn without_a_timeout_a_publish_waits() {
    let mut session = Session::open();
    let id = session.confirm_channel(ConfirmOptions::default().timeout(None));
    session.publish(id, plain("x"));
    session.advance(seconds(1_000_000));
    assert!(session.events().is_empty());
    session.feed(wire().ack(1, 1, false));
    assert_eq!(session.outcomes(), [(1, "acked")]);
}

#[test]
fn publishes_in_flight_are_bounded() {
    let mut session = Session::open();
    let id = session.confirm_channel(ConfirmOptions::default().max_in_flight(3).max_bytes(100));
    for _ in 0..3 {
        session.publish(id, plain(""));
    }
    assert_eq!(session.try_publish(id, plain("")), Err(NotSent::Full));
    session.feed(wire().ack(1, 2, false));
    session.publish(id, plain(vec![0; 100]));
    session.feed(wire().ack(1, 3, true));
    assert_eq!(
        session.try_publish(id, plain("x")),
        Err(NotSent::Full),
        "100 bytes are in flight"
    );
    session.publish(id, plain(""));
    session.feed(wire().ack(1, 5, true));
    assert_eq!(session.status(id).in_flight, 0);

    // A message larger than `max_bytes` is accepted only when no other bytes are in flight.
    session.publish(id, plain("x"));
    assert_eq!(
        session.try_publish(id, plain(vec![0; 101])),
        Err(NotSent::Full)
    );
    session.feed(wire().ack(1, 6, false));
    session.publish(id, plain(vec![0; 101]));
    assert_eq!(session.try_publish(id, plain("x")), Err(NotSent::Full));
    assert_eq!(session.status(id).bytes_in_flight, 101);
    session.feed(wire().nack(1, 7, false));
    assert_eq!(session.status(id).bytes_in_flight, 0);
    session.publish(id, plain("x"));
}

#[test]
fn every_outcome_except_acked_contains_the_message() {
    let mut session = Session::open();
    let id = session.confirm_channel(ConfirmOptions::default());
    let sent: Vec<_> = (0..4).map(|n| mandatory(format!("message {n}"))).collect();
    for publication in &sent {
        session.publish(id, publication.clone());
    }
    session.transmit();
    session.feed(
        wire()
            .returned(1, &sent[0], 1)
            .ack(1, 1, false)
            .nack(1, 2, false),
    );
    session.feed(wire().returned(1, &sent[2], 3));
    session.cut();
    let events = session.events();
    let mut came_back = Vec::new();
    for event in events {
        if let Event::Settled(_, publish_number, outcome) = event {
            if let Outcome::Returned(returned) = &outcome {
                let followed = if publish_number == 1 {
                    FollowedBy::Ack
                } else {
                    FollowedBy::Nothing
                };
                assert_eq!(returned.followed_by, followed);
            }
            came_back.push((
                publish_number,
                outcome.into_publication().expect("not acked"),
            ));
        }
    }
    assert_eq!(came_back, (1..).zip(sent).collect::<Vec<_>>());
    session.assert_ended();
}

/// Two connections number their channels alike.
#[test]
fn an_id_of_another_connection_names_no_publish() {
    for has_ended in [false, true] {
        let (mut session, id) = with_publishes(1);
        session.feed(wire().nack(1, 1, false));
        if has_ended {
            session.feed(wire().channel_close(1, ReplyCode::NOT_FOUND, "no"));
        }
        let channel = ChannelId {
            connection: 8,
            ..id
        };
        let seq = PublishSeq(1);
        session.conn.forget(PublishId { channel, seq });
        let foreign = session.conn.publish_state(&channel, seq);
        assert!(matches!(foreign, PublishState::Missing));
        let own = session.conn.publish_state(&id, seq);
        assert!(matches!(own, PublishState::Settled(Outcome::Nacked(_))));
    }
}

#[test]
fn settled_through_covers_all_earlier_publishes() {
    let (mut session, id) = with_publishes(3);
    session.feed(wire().ack(1, 3, false).ack(1, 1, false));
    assert!(session.conn.settled_through(id, PublishSeq(1)));
    assert!(!session.conn.settled_through(id, PublishSeq(3)));
    session.publish(id, plain("later"));
    session.feed(wire().nack(1, 2, false));
    assert!(session.conn.settled_through(id, PublishSeq(3)));
    assert!(!session.conn.settled_through(id, PublishSeq(4)));
}

/// A broker closes a channel because of one request. The other publishes on the channel were valid, and can be retried.
#[test]
fn only_the_publish_that_the_broker_names_is_refused() {
    let misspelt = "NOT_FOUND - no exchange 'odrers' in vhost '/'";
    let slow_consumer = "PRECONDITION_FAILED - delivery acknowledgement on channel 1 timed out";
    // RabbitMQ's permissions for topics are for routing keys.
    let forbidden_topic =
        "ACCESS_REFUSED - access to topic 'secret' in exchange 'orders' in vhost '/' refused";
    let (publish, no_method) = ((60, 40), (0, 0));
    for (code, reply_text, (class_id, method_id), expected) in [
        (404, misspelt, publish, vec![2]),
        (406, slow_consumer, no_method, vec![]),
        (403, forbidden_topic, publish, vec![3]),
    ] {
        let mut session = Session::open();
        let id = session.confirm_channel(ConfirmOptions::default());
        for (exchange, routing_key) in [
            ("orders", "key"),
            ("odrers", "key"),
            ("orders", "secret"),
            ("orders", "key"),
        ] {
            let publication = Publication {
                exchange: text(exchange),
                routing_key: text(routing_key),
                message: Message::new("x"),
            };
            session.publish(id, publication);
        }
        session.transmit();
        let close = channel::Close {
            reply_code: ReplyCode(code),
            reply_text: text(reply_text),
            class_id,
            method_id,
        };
        session.feed(wire().method(1, close));
        let refused = |event| match event {
            Event::Settled(_, number, Outcome::Unknown { reason, .. }) => {
                reason.is_refusal().then_some(number)
            }
            Event::ChannelClosed(..) => None,
            other => panic!("{other:?}"),
        };
        let events = session.events();
        assert_eq!(events.len(), 4 + 1);
        let refused: Vec<_> = events.into_iter().filter_map(refused).collect();
        assert_eq!(refused, expected, "{reply_text}");
    }
}

/// The last two publishes of each row have the fault, and the others only look similar.
#[test]
fn a_406_names_the_publishes_that_it_describes() {
    let message = || Message::new("x");
    let expiring = |millis| {
        let properties = Properties {
            expiration: Some(text(millis)),
            ..Properties::EMPTY
        };
        Message::with_properties("x", &properties)
    };
    let with_keys = |header, count| {
        let keys = amqp_codec::Array::from_iter(vec![amqp_codec::Value::from("key"); count]);
        message().header(header, keys)
    };
    #[rustfmt::skip]
    let rows = [
        ("message size 17 is larger than configured max size 16", Message::new([0; 16].to_vec()), Message::new([0; 17].to_vec())),
        ("message size 17 larger than max size 1", message(), Message::new([0; 17].to_vec())),
        ("user_id property set to 'guests' but authenticated user was 'guest'", message().user_id("guest"), message().user_id("guests")),
        ("user_id property set to 'guest' too' but authenticated user was 'guest'", message().user_id("guest"), message().user_id("guest' too")),
        ("Message's user_id property 'bob' doesn't match actual user 'guest'", message(), message().user_id("bob")),
        ("invalid expiration '60': x': {leftover_string}", expiring("60"), expiring("60': x")),
        ("header 'BCC' has 65 entries, the limit is 64", with_keys("BCC", 64), with_keys("BCC", 65)),
    ];
    for (reply_text, good, bad) in rows {
        let mut session = Session::open();
        let id = session.confirm_channel(ConfirmOptions::default());
        for message in [&good, &good, &bad, &bad] {
            session.publish(id, publication(message.clone()));
        }
        session.transmit();
        // The length of a body that is no longer kept still counts.
        for seq in [2, 4] {
            session.conn.release_body(&id, PublishSeq(seq)).unwrap();
        }
        let close = channel::Close {
            reply_code: ReplyCode::PRECONDITION_FAILED,
            reply_text: text(&format!("PRECONDITION_FAILED - {reply_text}")),
            class_id: MethodId::BASIC_PUBLISH.class,
            method_id: MethodId::BASIC_PUBLISH.method,
        };
        session.feed(wire().method(1, close));
        let refused = session
            .events()
            .into_iter()
            .filter_map(|event| match event {
                Event::Settled(_, number, Outcome::Unknown { reason, .. }) => {
                    reason.is_refusal().then_some(number)
                }
                _ => None,
            });
        assert_eq!(Vec::from_iter(refused), [3, 4], "{reply_text}");
    }
}

/// The server closes the connection because of a publish, but does not say which publish. An unconfirmed publish counts
/// as refused only if no other publish can be the cause.
#[test]
fn a_publish_outside_confirm_mode_may_have_caused_the_close() {
    for other in ["none", "plain", "transaction"] {
        let mut session = Session::open();
        let confirming = session.confirm_channel(ConfirmOptions::default());
        let other_channel = session.channel();
        if other == "transaction" {
            let request = session.conn.next_request();
            session
                .view(other_channel)
                .select_tx(request)
                .expect("plain");
            session.feed(wire().method(other_channel.number, amqp_codec::tx::SelectOk {}));
        }
        if other != "none" {
            session.publish(other_channel, plain("without a confirm"));
        }
        session.events();
        session.publish(confirming, plain("with a confirm"));
        session.transmit();
        session.feed(wire().method(
            0,
            connection::Close {
                reply_code: ReplyCode::NOT_IMPLEMENTED,
                class_id: MethodId::BASIC_PUBLISH.class,
                method_id: MethodId::BASIC_PUBLISH.method,
                ..Default::default()
            },
        ));
        let refused = session.events().iter().any(|event| {
            matches!(event, Event::Settled(_, _, Outcome::Unknown { reason, .. }) if reason.is_refusal())
        });
        assert_eq!(refused, other == "none", "{other}");
    }
}

#[test]
fn a_busy_channel_gives_back_a_copy_of_a_small_body() {
    let mut session = Session::open();
    let id = session.confirm_channel(ConfirmOptions::default());
    for byte in 0..200 {
        let mut body = Vec::with_capacity(900);
        body.resize(700, byte);
        let seq = session.publish(id, plain(body));
        session.conn.pack(&id, PublishSeq(seq)).unwrap();
    }
    session.feed(wire().nack(1, 200, true));
    let settled = session.settled();
    assert_eq!(settled.len(), 200);
    for (byte, (_, outcome)) in (0..200).zip(settled) {
        let body = outcome.into_publication().unwrap().message.into_body();
        assert_eq!(body[..], [byte; 700]);
        let expected = if byte < 127 { 900 } else { 700 };
        assert_eq!(
            body.try_into_mut().map(|body| body.capacity()).ok(),
            Some(expected)
        );
    }
}
