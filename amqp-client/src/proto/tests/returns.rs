//! Tests of how the client matches returned messages to publishes. A message's "number" is its publish sequence number,
//! which the client sends in the `x-return-number` header.

use amqp_codec::RawTable;

use super::*;
use crate::outcome::FollowedBy;

fn confirm_session() -> (Session, ChannelId) {
    session_with(ConfirmOptions::default())
}

fn session_with(options: ConfirmOptions) -> (Session, ChannelId) {
    let mut session = Session::open();
    let id = session.confirm_channel(options);
    (session, id)
}

fn publish_all(session: &mut Session, id: ChannelId, publications: &[Publication]) {
    for publication in publications {
        session.publish(id, publication.clone());
    }
    session.transmit();
}

/// Lists the sequence number of each returned publish, and the confirm that followed the return.
fn returns(session: &mut Session) -> Vec<(u64, FollowedBy)> {
    let as_return = |(seq, outcome)| match outcome {
        Outcome::Returned(returned) => Some((seq, returned.followed_by)),
        Outcome::Acked | Outcome::Nacked(_) | Outcome::Unknown { .. } => None,
    };
    session
        .settled()
        .into_iter()
        .filter_map(as_return)
        .collect()
}

/// Collects the outcomes of the publishes, and the number of each return that was reported as a separate event.
fn outcomes_and_late_returns(
    session: &mut Session,
) -> (Vec<(u64, &'static str)>, Vec<Option<u64>>) {
    let (mut outcomes, mut late) = (Vec::new(), Vec::new());
    for event in session.events() {
        match event {
            Event::Settled(_, seq, outcome) => outcomes.push((seq, name(&outcome))),
            Event::Returned(_, returned) => late.push(returned.number),
            other => panic!("{other:?}"),
        }
    }
    (outcomes, late)
}

#[test]
fn other_confirms_may_arrive_between_a_return_and_its_ack() {
    let (mut session, id) = confirm_session();
    let same = mandatory("same");
    publish_all(&mut session, id, &vec![same.clone(); 6]);
    session.feed(
        wire()
            .returned(1, &same, 4)
            .ack(1, 1, false)
            .ack(1, 6, false)
            .nack(1, 2, false),
    );
    assert_eq!(
        session.outcomes(),
        [(1, "acked"), (6, "acked"), (2, "nacked")]
    );
    session.feed(wire().ack(1, 4, false).ack(1, 5, true));
    assert_eq!(
        session.outcomes(),
        [(4, "returned"), (3, "acked"), (5, "acked")]
    );
}

#[test]
fn one_multiple_ack_settles_several_returned_publishes() {
    let (mut session, id) = confirm_session();
    let same = mandatory("same");
    publish_all(&mut session, id, &vec![same.clone(); 6]);
    let server = wire()
        .returned(1, &same, 2)
        .returned(1, &same, 5)
        .returned(1, &same, 3);
    session.feed(server.ack(1, 6, true));
    let names: Vec<_> = session.outcomes().iter().map(|(_, name)| *name).collect();
    assert_eq!(
        names,
        [
            "acked", "returned", "returned", "acked", "returned", "acked"
        ]
    );
}

#[test]
fn a_return_and_a_nack_are_a_nack() {
    let (mut session, id) = confirm_session();
    let same = mandatory("same");
    publish_all(&mut session, id, &vec![same.clone(); 2]);
    session.conn.forget(PublishId {
        channel: id,
        seq: PublishSeq(2),
    });
    session.feed(wire().returned(1, &same, 1).nack(1, 1, false));
    session.feed(wire().returned(1, &same, 2).nack(1, 2, true));
    // Nobody takes the second outcome, so its message is reported.
    assert_eq!(
        outcomes_and_late_returns(&mut session),
        (vec![(1, "nacked")], vec![Some(2)])
    );
    let counts = session.status(id).counts;
    assert_eq!((counts.returned, counts.nacked), (0, 2));
}

#[test]
fn a_publish_counts_as_returned_even_without_a_confirm() {
    let (mut session, id) = confirm_session();
    let same = mandatory("same");
    publish_all(&mut session, id, std::slice::from_ref(&same));
    session.feed(wire().returned(1, &same, 1));
    session.advance(seconds(30));
    assert_eq!(returns(&mut session), [(1, FollowedBy::Nothing)]);
    assert_eq!(session.status(id).counts.returned, 1);
    publish_all(&mut session, id, std::slice::from_ref(&same));
    session.feed(
        wire()
            .returned(1, &same, 2)
            .channel_close(1, ReplyCode::NOT_FOUND, "gone"),
    );
    let events = session.events();
    assert!(
        matches!(&events[0], Event::Settled(_, 2, Outcome::Returned(returned)) if returned.followed_by == FollowedBy::Nothing)
    );
}

/// A broker may change a message before returning it. RabbitMQ replaces the direct reply-to address and removes `BCC`.
/// Its interceptors may also add headers.
#[test]
fn the_outcome_holds_the_original_message() {
    let (mut session, id) = confirm_session();
    let sent = publication(
        Message::new("")
            .reply_to("amq.rabbitmq.reply-to")
            .header("BCC", "hidden")
            .mandatory(),
    );
    publish_all(&mut session, id, &[mandatory("other"), sent.clone()]);
    // The headers are sorted, so that the number is no longer the first. Each has its name, type and value.
    let headers = [
        &b"\x0dx-received-byS\0\0\0\x04node"[..],
        b"\x0fx-return-numberL\0\0\0\0\0\0\0\x02",
        b"\x01zL\0\0\0\0\0\0\0\x01",
    ]
    .concat();
    let changed = Properties {
        reply_to: Some(text("amq.rabbitmq.reply-to.g1h2")),
        headers: Some(RawTable::from_bytes(&headers)),
        ..Properties::EMPTY
    };
    session.feed(wire().returned_with(1, &sent, &changed).ack(1, 2, true));
    let mut settled = session.settled();
    assert_eq!(name(&settled[0].1), "acked");
    let came_back = returned(settled.remove(1).1);
    assert_eq!((came_back.publication, came_back.number), (sent, Some(2)));
    assert_eq!(
        (came_back.code, came_back.text.as_bytes()),
        (ReplyCode::NO_ROUTE, &b"NO_ROUTE"[..])
    );
}

/// Encodes the frames of a publish, with `number` in the `x-return-number` header.
fn numbered(publication: &Publication, number: u64) -> Vec<u8> {
    let publish = basic::Publish {
        exchange: publication.exchange.clone(),
        routing_key: publication.routing_key.clone(),
        mandatory: publication.message.is_mandatory(),
        ..Default::default()
    };
    let message = &publication.message;
    let headers = numbered_headers(message, number);
    let properties = Properties {
        headers: Some(RawTable::from_bytes(&headers)),
        ..message.properties()
    };
    wire().content(1, publish, &properties, message.body()).0
}

#[test]
fn only_mandatory_messages_are_numbered() {
    let message = || Message::new("x").header("a", 1).message_id("17");
    for publication in [mandatory("x"), publication(message().mandatory())] {
        let (mut session, id) = confirm_session();
        session.publish(id, publication.clone());
        session.transmit();
        assert_eq!(session.client_bytes, numbered(&publication, 1));
    }
    let options = ConfirmOptions::default().without_return_numbers();
    for (options, publication) in [
        (ConfirmOptions::default(), publication(message())),
        (options, publication(message().mandatory())),
    ] {
        let (mut session, id) = session_with(options);
        session.publish(id, publication.clone());
        session.transmit();
        let publish = basic::Publish {
            exchange: publication.exchange.clone(),
            routing_key: publication.routing_key.clone(),
            mandatory: publication.message.is_mandatory(),
            ..Default::default()
        };
        let expected = wire().content(1, publish, &publication.message.properties(), b"x");
        assert_eq!(session.client_bytes, expected.0);
    }
}

/// A forwarded message still has the `x-return-number` header that its first publisher set.
#[test]
fn a_return_number_from_another_publisher_is_replaced() {
    let (mut session, id) = confirm_session();
    let headers = numbered_headers(&Message::new("x").header("a", 1), 99);
    let properties = Properties {
        headers: Some(RawTable::from_bytes(&headers)),
        ..Properties::EMPTY
    };
    for message in [
        Message::with_properties("x", &properties),
        Message::new("x")
            .header(crate::RETURN_NUMBER, 99)
            .header("a", 1),
    ] {
        let expected = numbered(
            &publication(Message::new("x").header("a", 1).mandatory()),
            session.published + 1,
        );
        session.publish(id, publication(message.mandatory()));
        session.transmit();
        assert_eq!(std::mem::take(&mut session.client_bytes), expected);
    }
}

/// If a return cannot be matched, every publish that it could belong to gets the outcome `Unknown`.
#[test]
fn a_return_without_a_known_number_leaves_mandatory_publishes_unknown() {
    let same = mandatory("same");
    let deep = {
        let mut deep = Vec::new();
        for _ in 0..200 {
            let mut outer = vec![1, b'a', b'F'];
            outer.extend_from_slice(&(deep.len() as u32).to_be_bytes());
            outer.extend_from_slice(&deep);
            deep = outer;
        }
        Properties {
            headers: Some(RawTable::from_bytes(&deep).into_owned()),
            ..Properties::EMPTY
        }
    };
    let none = wire().returned_with(1, &same, &Properties::EMPTY);
    let unreadable = wire().returned_with(1, &same, &deep);
    let bad_numbers = [0, 5, u64::MAX].map(|number| wire().returned(1, &same, number));
    for server in [none, unreadable].into_iter().chain(bad_numbers) {
        let (mut session, id) = confirm_session();
        let sent = [same.clone(), plain("same"), same.clone(), same.clone()];
        publish_all(&mut session, id, &sent);
        session.feed(wire().returned(1, &same, 1).ack(1, 4, false));
        assert_eq!(session.outcomes(), [(4, "acked")]);
        session.feed(server);
        match &session.events()[..] {
            [
                Event::Settled(_, 3, Outcome::Unknown { reason, .. }),
                Event::Returned(_, late),
            ] => {
                assert_eq!((reason, late.number), (&UnknownReason::UnknownReturn, None));
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(
            session.status(id).in_flight,
            3,
            "the confirm of publish 3 may still come"
        );
        session.feed(wire().ack(1, 3, true));
        assert_eq!(session.outcomes(), [(1, "returned"), (2, "acked")]);
        let status = session.status(id);
        assert_eq!((status.in_flight, status.counts.late), (0, 1));
    }
}

/// A return that arrives in pieces can belong only to a publish that was made before the first piece arrived.
#[test]
fn a_return_never_matches_a_publish_made_after_its_first_frame() {
    let (mut session, id) = confirm_session();
    let same = mandatory("same");
    let bytes = wire().returned(1, &same, 1).0;
    let (begun, rest) = bytes.split_at(bytes.len() - 1);
    session.feed_bytes(begun);
    session.publish(id, same.clone());
    session.feed_bytes(rest);
    session.feed(wire().ack(1, 1, false));
    assert_eq!(
        outcomes_and_late_returns(&mut session),
        (vec![(1, "acked")], vec![None])
    );
}

#[test]
fn a_return_after_the_outcome_names_the_publish() {
    let (mut session, id) = confirm_session();
    let same = mandatory("same");
    publish_all(&mut session, id, &vec![same.clone(); 3]);
    session.feed(wire().ack(1, 1, false).returned(1, &same, 1));
    assert_eq!(
        outcomes_and_late_returns(&mut session),
        (vec![(1, "acked")], vec![Some(1)])
    );
    session.feed(
        wire()
            .returned(1, &same, 2)
            .returned(1, &same, 2)
            .ack(1, 2, false),
    );
    assert_eq!(
        outcomes_and_late_returns(&mut session),
        (vec![(2, "returned")], vec![Some(2)])
    );
    session.advance(seconds(30));
    session.feed(wire().returned(1, &same, 3));
    assert_eq!(
        outcomes_and_late_returns(&mut session),
        (vec![(3, "unknown")], vec![Some(3)])
    );
    assert_eq!(session.status(id).counts.late_returns, 3);
}

#[test]
fn many_acked_publishes_wait_for_returns_at_once() {
    let (mut session, id) = session_with(ConfirmOptions::default().wait_for_returns(seconds(1)));
    publish_all(&mut session, id, &vec![mandatory("same"); 1000]);
    session.feed(wire().ack(1, 1000, true));
    assert_eq!(session.outcomes(), []);
    session.advance(seconds(1));
    let all: Vec<_> = (1..=1000).map(|seq| (seq, "acked")).collect();
    assert_eq!(session.outcomes(), all);
}

#[test]
fn the_confirm_timeout_spares_a_publish_that_only_waits_for_returns() {
    let options = ConfirmOptions::default().timeout(seconds(1));
    let (mut session, id) = session_with(options.wait_for_returns(seconds(2)));
    publish_all(&mut session, id, &[mandatory("a"), mandatory("b")]);
    session.feed(wire().ack(1, 1, false));
    session.advance(seconds(1));
    assert_eq!(session.outcomes(), [(2, "unknown")]);
    session.advance(seconds(1));
    assert_eq!(session.outcomes(), [(1, "acked")]);
}

/// The RobustMQ broker sends the ack before the return.
#[test]
fn an_acked_publish_may_wait_for_its_return() {
    let wait = seconds(1);
    let (mut session, id) = session_with(ConfirmOptions::default().wait_for_returns(wait));
    let same = mandatory("same");
    let sent = [
        same.clone(),
        plain("same"),
        same.clone(),
        same.clone(),
        same.clone(),
    ];
    publish_all(&mut session, id, &sent);
    session.feed(wire().ack(1, 3, true).nack(1, 4, false));
    assert_eq!(session.outcomes(), [(2, "acked"), (4, "nacked")]);
    assert!(!session.conn.settled_through(id, PublishSeq(1)));
    assert_eq!(session.status(id).in_flight, 3);

    // Publish 3 was acked, so the later nack is ignored. The return then settles the publish.
    session.feed(wire().nack(1, 3, true).returned(1, &same, 3));
    assert_eq!(returns(&mut session), [(3, FollowedBy::Ack)]);
    session.advance(wait / 2);
    session.feed(wire().ack(1, 5, false));
    assert!(session.events().is_empty());
    session.advance(wait / 2);
    assert_eq!(session.outcomes(), [(1, "acked")]);
    session.advance(wait / 2);
    assert_eq!(session.outcomes(), [(5, "acked")]);
    assert!(session.conn.settled_through(id, PublishSeq(5)));
    assert_eq!(session.status(id).in_flight, 0);

    session.publish(id, same);
    session.transmit();
    session.feed(wire().ack(1, 6, false));
    session.feed(wire().channel_close(1, ReplyCode::INTERNAL_ERROR, "gone"));
    let events = session.events();
    assert!(
        matches!(&events[0], Event::Settled(_, 6, Outcome::Unknown { .. })),
        "its return may have been under way"
    );
}

/// The return settles the publish, so the channel closes before `wait_for_returns` has passed.
#[test]
fn a_channel_closes_when_the_last_return_has_come() {
    let options = ConfirmOptions::default().wait_for_returns(seconds(9));
    let (mut session, id) = session_with(options);
    let sent = mandatory("x");
    publish_all(&mut session, id, std::slice::from_ref(&sent));
    session.view(id).close_when_settled(None);
    session.feed(wire().ack(1, 1, false));
    session.client_bytes.clear();
    assert!(session.sent().is_empty());
    session.feed(wire().returned(1, &sent, 1));
    assert_eq!(session.sent(), ["1 channel.close 200"]);
}

/// The broker acks one publish to an exchange, and then closes the channel because that exchange no longer exists. Only
/// the unacked publish counts as refused.
#[test]
fn an_acked_publish_is_never_refused() {
    let options = ConfirmOptions::default().wait_for_returns(seconds(9));
    let (mut session, id) = session_with(options);
    publish_all(&mut session, id, &[mandatory("1"), mandatory("2")]);
    session.feed(wire().ack(1, 1, false).channel_close(
        1,
        ReplyCode::NOT_FOUND,
        "no exchange 'ex'",
    ));
    let is_refusal = |event| match event {
        Event::Settled(_, seq, Outcome::Unknown { reason, .. }) => Some((seq, reason.is_refusal())),
        _ => None,
    };
    let settled: Vec<_> = session
        .events()
        .into_iter()
        .filter_map(is_refusal)
        .collect();
    assert_eq!(settled, [(1, false), (2, true)]);
}

#[test]
fn without_numbers_equal_mandatory_publishes_are_in_flight_one_at_a_time() {
    let (mut session, id) = session_with(ConfirmOptions::default().without_return_numbers());
    let same = mandatory("same");
    session.publish(id, same.clone());
    assert_eq!(session.try_publish(id, same.clone()), Err(NotSent::Full));
    session.publish(id, plain("same"));
    session.transmit();
    session.feed(
        wire()
            .returned_with(1, &same, &Properties::EMPTY)
            .ack(1, 2, true),
    );
    assert_eq!(session.outcomes(), [(1, "returned"), (2, "acked")]);

    // A publish that timed out can still be returned. That return must not be assigned to the next publish.
    session.publish(id, same.clone());
    session.advance(seconds(30));
    assert_eq!(session.outcomes(), [(3, "unknown")]);
    let timed_out = 1;
    assert_eq!(
        session.try_publish(id, same.clone()),
        Err(NotSent::Unconfirmed { timed_out })
    );
    session.feed(wire().returned_with(1, &same, &Properties::EMPTY));
    assert_eq!(
        outcomes_and_late_returns(&mut session),
        (vec![], vec![Some(3)])
    );
    session.feed(wire().ack(1, 3, false));
    session.publish(id, same);
}

#[test]
fn outside_confirm_mode_returns_are_events() {
    let mut session = Session::open();
    let id = session.channel();
    let sent = publication(Message::new("body").header("n", 1).mandatory());
    session.publish(id, sent.clone());
    session.feed(wire().returned_with(1, &sent, &sent.message.properties()));
    match &session.events()[..] {
        [Event::Returned(channel, returned)] => {
            assert_eq!((*channel, &returned.publication), (id, &sent));
            assert_eq!(
                (returned.number, returned.followed_by),
                (None, FollowedBy::Nothing)
            );
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_outcome_of_a_forgotten_publish_is_not_kept() {
    let (mut session, id) = confirm_session();
    let same = mandatory("same");
    publish_all(&mut session, id, &vec![same.clone(); 4]);
    let publish = |seq| PublishId {
        channel: id,
        seq: PublishSeq(seq),
    };
    assert_eq!(
        session.conn.forget(publish(1)),
        1,
        "`forget` returns the publish data"
    );
    session.conn.forget(publish(2));
    session.feed(
        wire()
            .returned(1, &same, 2)
            .ack(1, 3, true)
            .nack(1, 4, false),
    );
    // Publish 2 was forgotten, but its returned message is still reported.
    assert_eq!(
        outcomes_and_late_returns(&mut session),
        (vec![(3, "acked"), (4, "nacked")], vec![Some(2)])
    );
    assert!(matches!(
        session.conn.publish_state(&id, PublishSeq(1)),
        PublishState::Missing
    ));
}

/// Applies the naive, incorrect rule that a return belongs to the publish that is confirmed next.
fn attach_to_the_next_confirm(frames: &[Frame<'_>]) -> Vec<u64> {
    let mut waiting = 0;
    let mut returned = Vec::new();
    for frame in frames {
        match frame {
            Frame::Method {
                method: amqp_codec::Method::BasicReturn(_),
                ..
            } => waiting += 1,
            Frame::Method {
                method: amqp_codec::Method::BasicAck(ack),
                ..
            } if waiting > 0 => {
                waiting -= 1;
                returned.push(ack.delivery_tag);
            }
            _ => {}
        }
    }
    returned
}

#[test]
fn returns_are_matched_by_number_not_by_the_next_confirm() {
    // The broker returns every 7th of 200 publishes. It acks in bursts, so acks for other publishes sometimes arrive
    // between a return and the ack for the returned publish.
    let sent: Vec<_> = (1..=200u64).map(|n| mandatory(format!("{n}"))).collect();
    let unroutable: Vec<u64> = (1..=200).filter(|n| n % 7 == 0).collect();
    let mut server = wire();
    for burst in (1..=200u64).collect::<Vec<_>>().chunks(10) {
        let returned_tags = burst.iter().filter(|tag| *tag % 7 == 0);
        for tag in returned_tags {
            server = server.returned(1, &sent[*tag as usize - 1], *tag);
            if tag % 2 == 0 {
                server = server.ack(1, *tag, false);
            }
        }
        for tag in burst.iter().filter(|tag| *tag % 14 != 0) {
            server = server.ack(1, *tag, false);
        }
    }

    let (mut session, id) = confirm_session();
    publish_all(&mut session, id, &sent);
    let transcript = server.0.clone();
    session.feed(server);
    let ours: Vec<u64> = {
        let mut seqs: Vec<_> = returns(&mut session).iter().map(|(seq, _)| *seq).collect();
        seqs.sort_unstable();
        seqs
    };
    assert_eq!(ours, unroutable);

    let limits = Limits::default();
    let (mut rest, mut frames) = (&transcript[..], Vec::new());
    while let Some((raw, len)) = RawFrame::parse(rest, &limits).expect("valid") {
        frames.push(raw.decode(&limits).expect("valid"));
        rest = &rest[len..];
    }
    let mut naive = attach_to_the_next_confirm(&frames);
    naive.sort_unstable();
    assert_ne!(naive, unroutable);
    let wrong = naive.iter().filter(|tag| !unroutable.contains(tag)).count();
    assert!(
        wrong >= 10,
        "the two rules must differ on this transcript: {wrong}"
    );
}

/// Messages that go without a number.
mod by_id {
    use super::*;
    use crate::message::IdOrigin;

    fn with_id(id: &str) -> Publication {
        publication(Message::new("same").message_id(id).mandatory())
    }

    fn own(number: u32) -> Publication {
        with_id(&format!("prefix-of-ours{number:08}"))
    }

    /// Returns whether the message went with a number.
    fn publish_new(session: &mut Session, id: ChannelId, number: u32) -> bool {
        publish_as(session, id, own(number), IdOrigin::New)
    }

    fn publish_given(session: &mut Session, id: ChannelId, given: &str) -> bool {
        publish_as(session, id, with_id(given), IdOrigin::Given)
    }

    fn publish_as(
        session: &mut Session,
        id: ChannelId,
        sent: Publication,
        origin: IdOrigin,
    ) -> bool {
        let mut unsent = Unsent::new(sent);
        unsent.id_origin = origin;
        session.client_bytes.clear();
        session.send(id, unsent).unwrap();
        session.transmit();
        let name = crate::RETURN_NUMBER.as_bytes();
        (session.client_bytes.windows(name.len())).any(|bytes| bytes == name)
    }

    fn returned_as_it_is(publication: &Publication) -> Wire {
        wire().returned_with(1, publication, &publication.message.properties())
    }

    #[test]
    fn a_channel_that_cannot_search_for_ids_uses_numbers() {
        let default = ConfirmOptions::default;
        for (options, is_numbered) in [
            (default(), false),
            (default().max_in_flight(4096), false),
            (default().max_in_flight(4097), true),
            (default().wait_for_returns(seconds(1)), true),
        ] {
            let (mut session, id) = session_with(options);
            assert_eq!(publish_new(&mut session, id, 1), is_numbered);
        }
    }

    /// Publishes 1 to 3 have new ids, 4 has an id of the program's, and 5 forwards message 3.
    #[test]
    fn a_return_without_a_number_is_never_guessed() {
        let [a, r, u] = ["acked", "returned", "unknown"];
        for (back, expected) in [
            (own(2), [a, r, a, a, a]),
            (own(3), [a, a, u, a, u]),
            // An earlier publish of this client.
            (own(9), [a; 5]),
            (with_id("theirs"), [u; 5]),
            (with_id("PREFIX-OF-OURS00000002"), [u; 5]),
            (with_id("prefix-of-ours0000"), [u; 5]),
            (mandatory("same"), [u; 5]),
        ] {
            let (mut session, id) = confirm_session();
            assert!((1..=3).all(|number| !publish_new(&mut session, id, number)));
            publish_all(&mut session, id, &[with_id("theirs"), own(3)]);
            session.feed(returned_as_it_is(&back).ack(1, 5, true));
            let (mut outcomes, _) = outcomes_and_late_returns(&mut session);
            outcomes.sort_unstable();
            assert_eq!(outcomes, Vec::from_iter((1..).zip(expected)), "{back:?}");
            assert!(publish_new(&mut session, id, 6));
        }
    }

    #[test]
    fn a_given_id_needs_a_number_if_it_may_be_in_flight() {
        let (mut session, id) = confirm_session();
        publish_new(&mut session, id, 1);
        let ids = ["a", "b", "a", "b", "", "prefix-of-ours00000001"];
        let numbered = ids.map(|given| publish_given(&mut session, id, given));
        assert_eq!(numbered, [false, false, true, true, true, true]);
        let server = returned_as_it_is(&with_id("a")).returned(1, &with_id("b"), 5);
        session.feed(server.ack(1, 7, true));
        let [a, r] = ["acked", "returned"];
        assert_eq!(
            session.outcomes(),
            Vec::from_iter((1..).zip([a, r, a, a, r, a, a]))
        );
    }

    #[test]
    fn a_given_id_needs_a_number_on_an_unknown_broker() {
        let mut session = Session::open_with(options().broker(BrokerKind::Other), tune());
        let id = session.confirm_channel(ConfirmOptions::default());
        assert!(publish_given(&mut session, id, "a"));
    }

    #[test]
    fn a_given_id_is_remembered_until_its_confirm_and_within_a_bound() {
        let (mut session, id) = confirm_session();
        assert!(!publish_given(&mut session, id, "late"));
        session.advance(seconds(30));
        for seq in 2..5000 {
            let given = if seq == 10 { "late" } else { &seq.to_string() };
            assert_eq!(
                publish_given(&mut session, id, given),
                seq == 10 || seq > 4098,
                "{seq}"
            );
            session.feed(wire().ack(1, seq, false));
        }
        session.feed(wire().ack(1, 1, false));
        assert!(!publish_given(&mut session, id, "late"));
    }

    #[test]
    fn a_number_counts_before_an_id() {
        let (mut session, id) = confirm_session();
        publish_new(&mut session, id, 1);
        publish_all(&mut session, id, &[own(1)]);
        session.feed(wire().returned(1, &own(1), 2).ack(1, 2, true));
        assert_eq!(session.outcomes(), [(1, "acked"), (2, "returned")]);
    }

    #[test]
    fn the_late_return_of_a_first_attempt_is_not_taken_for_that_of_the_second() {
        let (mut session, id) = confirm_session();
        publish_new(&mut session, id, 1);
        session.advance(seconds(30));
        assert_eq!(session.outcomes(), [(1, "unknown")]);
        publish_new(&mut session, id, 2);
        publish_all(&mut session, id, &[own(1)]);
        session.feed(returned_as_it_is(&own(1)).ack(1, 3, true));
        let (outcomes, late) = outcomes_and_late_returns(&mut session);
        assert_eq!(outcomes, [(3, "unknown"), (2, "acked")]);
        assert_eq!(late, [None]);
    }
}
