//! Checks that the `Arbitrary` implementations generate values of every type. All generated values are valid, except
//! that raw tables and raw frames may be invalid.
#![allow(clippy::unwrap_used)]

use std::collections::HashSet;
use std::mem::discriminant;

use amqp_codec::{Array, Frame, Limits, LongStr, RawFrame, RawTable, Table, Value};
use arbitrary::{Arbitrary as _, Unstructured};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

/// Calls `make` with 1,000 pseudo-random inputs of 0 to 2 KiB. The inputs are the same in each run.
fn for_each_input(mut make: impl FnMut(&mut Unstructured<'_>)) {
    let mut random = StdRng::seed_from_u64(17);
    let mut bytes = [0; 2048];
    for round in 0..1000 {
        random.fill_bytes(&mut bytes);
        make(&mut Unstructured::new(&bytes[..round * 2]));
    }
}

#[test]
fn frames_are_valid_and_cover_every_method() {
    let limits = Limits::default();
    let mut methods = HashSet::new();
    for_each_input(|u| {
        let Ok(frame) = Frame::arbitrary(u) else {
            return;
        };
        let mut wire = Vec::new();
        frame.encode(&mut wire).unwrap();
        let (raw, len) = RawFrame::parse(&wire, &limits).unwrap().unwrap();
        assert_eq!((raw.decode(&limits), len), (Ok(frame.clone()), wire.len()));
        if let Frame::Method { method, .. } = frame {
            methods.insert(method.id());
        }
    });
    let missing = amqp_codec::MethodId::ALL
        .iter()
        .find(|id| !methods.contains(*id));
    assert_eq!(missing, None);
}

#[test]
fn tables_are_valid_and_hold_every_type() {
    let mut types = HashSet::new();
    let mut longest = 0;
    for_each_input(|u| {
        let Ok(table) = Table::arbitrary(u) else {
            return;
        };
        let read = Table::decode(table.as_bytes(), &Limits::default());
        assert_eq!(read, Ok(table.clone()));
        longest = longest.max(table.len());
        types.extend(
            table
                .iter()
                .map(|(_, value)| discriminant(&value.into_owned())),
        );
    });
    assert_eq!(types.len(), 17);
    assert_eq!(longest, 16);
}

#[test]
fn values_and_arrays_are_valid() {
    let mut generated = 0;
    for_each_input(|u| {
        let (Ok(value), Ok(array)) = (Value::arbitrary(u), Array::arbitrary(u)) else {
            return;
        };
        let table: Table<'_> = [("a", value.clone()), ("b", Value::Array(array.clone()))]
            .into_iter()
            .map(|(key, value)| (amqp_codec::ShortStr::from_static(key), value))
            .collect();
        let read = Table::decode(table.as_bytes(), &Limits::default()).unwrap();
        // Compares the bytes, because NaN is not equal to itself.
        assert_eq!(read.as_bytes(), table.as_bytes());
        assert_eq!(read.get_array("b"), Some(array));
        generated += 1;
    });
    assert!(generated > 500, "{generated}");
}

/// `RawTable::arbitrary` often generates valid tables, and often invalid tables.
#[test]
fn both_valid_and_invalid_raw_tables_are_generated() {
    let (mut valid, mut invalid) = (0, 0);
    for_each_input(|u| {
        let Ok(raw) = RawTable::arbitrary(u) else {
            return;
        };
        match raw.decode(&Limits::default()) {
            Ok(_) => valid += 1,
            Err(_) => invalid += 1,
        }
    });
    assert!(valid > 100 && invalid > 100, "{valid} {invalid}");
}

#[test]
fn arbitrary_take_rest_uses_all_bytes_for_a_long_string() {
    let rest = LongStr::arbitrary_take_rest(Unstructured::new(b"\xffrest"));
    assert_eq!(rest.unwrap(), LongStr::from(b"\xffrest"));
}

mod conversations {
    use amqp_codec::conversation::{Peer, Violation, seed};

    fn converse(mut client: Peer, mut server: Peer) -> (Peer, Peer) {
        loop {
            let requests = client.take_output();
            requests.chunks(1000).for_each(|it| server.handle_input(it));
            let answers = server.take_output();
            client.handle_input(&answers);
            if requests.is_empty() && answers.is_empty() {
                return (client, server);
            }
        }
    }

    #[test]
    fn the_same_choices_give_the_same_conversation() {
        let run = |number| {
            let (client, server) = converse(Peer::client(&seed(number)), Peer::server(&[]));
            assert_eq!(
                (client.verdict().unwrap(), server.verdict().unwrap()),
                (None, None)
            );
            client.transcript()
        };
        assert_eq!(run(1), run(1));
        assert_ne!(run(1), run(2));
    }

    /// The sum is that of release aaaa0196.
    #[test]
    fn saved_choices_keep_their_meaning() {
        let mut sum = 0_u32;
        for number in 0..4 {
            let (mut client, mut server) = (Peer::client(&seed(number)), Peer::server(&[]));
            while !client.is_over() {
                let requests = client.take_output();
                for byte in &requests {
                    sum = sum.wrapping_mul(31).wrapping_add(u32::from(*byte));
                }
                server.handle_input(&requests);
                client.handle_input(&server.take_output());
            }
        }
        assert_eq!(sum, 77_305_016);
    }

    #[test]
    fn a_header_that_is_cut_short_in_the_transcript_keeps_its_id() {
        let (client, _) = converse(Peer::client(&seed(1)), Peer::server(&[]));
        let transcript = client.transcript();
        let is_cut = |line: &&str| line.starts_with("client") && line.ends_with("xxx");
        let cut: Vec<_> = transcript.lines().filter(is_cut).collect();
        assert!(!cut.is_empty() && cut.iter().all(|line| line.contains("message_id=\"m")));
    }

    #[test]
    fn the_end_of_the_stream_names_the_request_that_waits() {
        let (mut client, mut server) = (Peer::client(&[]), Peer::server(&[]));
        while !client.transcript().contains("channel.open") {
            client.handle_input(&server.take_output());
            server.handle_input(&client.take_output());
        }
        client.handle_end_of_stream();
        let failure = client.verdict().unwrap_err();
        assert!(failure.reason().ends_with("channel.open has no answer"));
    }

    /// The generated server agrees to everything.
    #[test]
    fn an_ignored_violation_is_a_failure_with_a_transcript() {
        let client = Peer::client(&[])
            .login("me", "hidden")
            .violation(Violation::MissingExchange);
        let text = converse(client, Peer::server(&[]))
            .0
            .verdict()
            .unwrap_err()
            .to_string();
        assert!(
            text.starts_with("the other side carried on, but MissingExchange"),
            "{text}"
        );
        assert!(
            text.contains("client: channel 1: basic.publish") && !text.contains("hidden"),
            "{text}"
        );
    }

    #[test]
    fn a_broker_may_look_up_an_exchange_late() {
        use amqp_codec::{ReplyCode, channel, frame};
        let mut client = Peer::client(&[]).violation(Violation::MissingExchange);
        let mut server = Peer::server(&[]);
        let mut requests = client.take_output();
        while !client.transcript().contains("basic.publish") {
            server.handle_input(&requests);
            client.handle_input(&server.take_output());
            requests = client.take_output();
        }
        // No request follows whose reply could overtake the close.
        assert!(client.transcript().ends_with("body bytes=1\n"));
        let mut close = Vec::new();
        frame::encode_method(
            1,
            &channel::Close::new(ReplyCode::NOT_FOUND, ""),
            &mut close,
        )
        .unwrap();
        client.handle_input(&close);
        let verdict = converse(client, server).0.verdict();
        assert_eq!(verdict.unwrap(), Some(Violation::MissingExchange));
    }

    #[test]
    fn a_server_checks_the_login_and_the_virtual_host() {
        let is_accepted = |password, host| {
            let client = Peer::client(&[]).login("me", password).virtual_host(host);
            let server = Peer::server(&[]).login("me", "right").virtual_host("right");
            converse(client, server).1.verdict().is_ok()
        };
        assert!(is_accepted("right", "right"));
        assert!(!is_accepted("wrong", "right") && !is_accepted("right", "wrong"));
    }

    #[test]
    fn bad_settings_and_bad_input_end_the_conversation_with_a_failure() {
        let fed = |bytes: &[u8]| {
            let mut client = Peer::client(&[]);
            client.handle_input(bytes);
            client
        };
        for (peer, reason) in [
            (
                Peer::server(&[]).violation(Violation::MissingQueue),
                "cannot commit",
            ),
            (
                Peer::client(&[]).virtual_host(&"x".repeat(256)),
                "255 bytes",
            ),
            (fed(b"HTTP/1.1 400"), "invalid frame"),
            (fed(&vec![0; 65 << 20]), "64 MiB"),
        ] {
            assert!(peer.is_over());
            assert!(peer.verdict().unwrap_err().to_string().contains(reason));
        }
        assert!(Peer::client(&[]).verdict().is_err());
    }
}

/// The failure that a server finds with a client that opens channel 1, sends `method`, and closes.
fn failure_of(channel: u16, method: amqp_codec::Method<'_>) -> String {
    use amqp_codec::{ProtocolHeader, channel, connection, conversation::Peer};
    let mut wire = ProtocolHeader::AMQP_0_9_1.to_bytes().to_vec();
    let methods = [
        (1, channel::Open::default().into()),
        (channel, method),
        (0, connection::Close::default().into()),
    ];
    for (channel, method) in methods {
        method.encode_frame(channel, &mut wire).unwrap();
    }
    let mut server = Peer::server(&[]);
    server.handle_input(&wire);
    server.verdict().unwrap_err().to_string()
}

#[test]
fn a_server_reports_unknown_tags_and_channels() {
    let ack = amqp_codec::basic::Ack {
        delivery_tag: 1,
        ..Default::default()
    };
    assert!(failure_of(1, ack.into()).starts_with("the client settled"));
    assert!(
        failure_of(2, amqp_codec::tx::Select {}.into()).starts_with("the client used a channel")
    );
}

#[test]
fn a_server_does_not_let_a_client_work_on_after_a_violation() {
    use amqp_codec::conversation::{Peer, Violation};
    use amqp_codec::{ProtocolHeader, channel, frame, tx};
    let mut wire = ProtocolHeader::AMQP_0_9_1.to_bytes().to_vec();
    frame::encode_method(1, &channel::Open::default(), &mut wire).unwrap();
    frame::encode_method(1, &tx::Select {}, &mut wire).unwrap();
    for violation in [None, Some(Violation::HeartbeatOnChannel)] {
        let mut server = Peer::server(&[]).violation(violation);
        server.handle_input(&wire);
        let is_answered = server.transcript().contains("tx.select-ok");
        assert_eq!(is_answered, violation.is_none());
    }
}
