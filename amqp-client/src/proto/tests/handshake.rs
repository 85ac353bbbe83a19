//! Negotiation, and the state machine of the handshake.

use amqp_codec::{DecodeErrorKind, Method};

use super::*;
use crate::auth::{AuthError, Credentials, Login, Mechanism, Sasl, Secret};
use crate::error::{HandshakeError, Initiator, Step, TuneError, Violation};

/// Returns a client whose handshake has reached `step`.
fn at_step(step: Step) -> Session {
    let mut session = Session::new(options());
    match step {
        Step::Start => {}
        Step::Credentials => session.feed(wire().method(0, start())),
        Step::Open => {
            session.feed(wire().method(0, start()));
            session.feed(wire().method(0, tune()));
        }
    }
    session.sent();
    session
}

const STEPS: [Step; 3] = [Step::Start, Step::Credentials, Step::Open];

fn failure(session: &mut Session) -> HandshakeError {
    let mut events = session.events();
    let failure = match events.pop() {
        Some(Event::HandshakeFailed(error)) => error,
        other => panic!("{other:?}"),
    };
    assert!(events.is_empty());
    assert!(session.conn.closed().is_some());
    session.transmit();
    assert_eq!(session.conn.poll_timeout(), None);
    failure
}

#[test]
fn a_successful_handshake() {
    let mut session = Session::new(options().connection_name("orders"));
    assert_eq!(session.sent(), ["AMQP 0 0 9 1"]);
    session.feed(wire().method(0, start()));
    assert_eq!(session.sent(), ["0 connection.start-ok"]);
    assert_eq!(
        session.conn.server().properties.get_str("product"),
        Some("Double")
    );
    assert!(session.conn.server().has_capability("basic.nack"));
    assert!(!session.conn.server().has_capability("publisher_confirms"));
    assert!(!session.conn.server().has_capability("direct_reply_to"));
    session.feed(wire().method(0, tune()));
    assert_eq!(
        session.sent(),
        ["0 connection.tune-ok", "0 connection.open"]
    );
    let refused = session.conn.open_channel(RequestId(1));
    assert_eq!(refused, Err(UsageError::NotConnected));
    session.feed(wire().method(0, connection::OpenOk::default()));
    assert!(matches!(session.events()[..], [Event::Opened]));
    assert!(session.conn.is_open());
    session.advance(seconds(3600));
    assert!(
        session.events().is_empty(),
        "no deadline is left from the handshake"
    );
}

#[test]
fn the_handshake_times_out_if_the_server_is_silent() {
    for step in STEPS {
        let mut session = at_step(step);
        session.advance(seconds(9));
        assert!(session.events().is_empty());
        session.advance(seconds(1));
        match failure(&mut session) {
            HandshakeError::Closed {
                step: reached,
                closed,
            } => {
                assert_eq!(reached, step);
                assert_eq!(
                    closed.cause,
                    Some(CloseCause::HandshakeTimeout(seconds(10)))
                );
                assert_eq!(closed.initiator, Initiator::Transport);
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn the_error_has_the_step_at_which_the_stream_ended() {
    for step in STEPS {
        let mut session = at_step(step);
        session.cut();
        match (step, failure(&mut session)) {
            (Step::Credentials, HandshakeError::CredentialsProbablyRefused(closed)) => {
                assert_eq!(closed.cause, Some(CloseCause::EndOfStream));
            }
            (
                Step::Start | Step::Open,
                HandshakeError::Closed {
                    step: reached,
                    closed,
                },
            ) => {
                assert_eq!(reached, step);
                assert_eq!(closed.cause, Some(CloseCause::EndOfStream));
            }
            (step, other) => panic!("{step}: {other:?}"),
        }
        session.cut();
        session.assert_ended();
    }
}

#[test]
fn a_close_by_the_server_is_answered_and_reported() {
    for step in STEPS {
        for code in [
            ReplyCode::ACCESS_REFUSED,
            ReplyCode::NOT_ALLOWED,
            ReplyCode::CONNECTION_FORCED,
            ReplyCode::INTERNAL_ERROR,
        ] {
            let mut session = at_step(step);
            session.feed(wire().connection_close(code, "no"));
            assert_eq!(session.sent(), ["0 connection.close-ok"]);
            let closed = match (step, failure(&mut session)) {
                (Step::Credentials, HandshakeError::CredentialsRefused(closed)) => {
                    assert_eq!(code, ReplyCode::ACCESS_REFUSED);
                    closed
                }
                (Step::Open, HandshakeError::VirtualHostRefused(closed)) => {
                    assert_eq!(code, ReplyCode::NOT_ALLOWED);
                    closed
                }
                (
                    _,
                    HandshakeError::Closed {
                        step: reached,
                        closed,
                    },
                ) => {
                    assert_eq!(reached, step);
                    let with_own_variant = [
                        (Step::Credentials, ReplyCode::ACCESS_REFUSED),
                        (Step::Open, ReplyCode::NOT_ALLOWED),
                    ];
                    assert!(!with_own_variant.contains(&(step, code)), "{step} {code}");
                    closed
                }
                (_, other) => panic!("{other:?}"),
            };
            assert_eq!((closed.code, closed.text.as_bytes()), (code, &b"no"[..]));
            assert_eq!(closed.initiator, Initiator::Server);
        }
    }
}

#[test]
fn a_split_header_of_another_protocol_is_reported() {
    for (bytes, name) in [
        ([0, 1, 0, 0], "AMQP 1.0"),
        ([2, 1, 0, 0], "AMQP 1.0 with TLS"),
        ([3, 1, 0, 0], "AMQP 1.0 with SASL"),
        ([1, 1, 0, 10], "AMQP 0-10"),
        ([0, 0, 9, 1], "AMQP 0-9-1"),
        ([1, 1, 0, 9], "AMQP 0-9"),
        ([1, 1, 8, 0], "AMQP 0-8"),
        ([1, 1, 9, 1], "AMQP 0-8"),
        ([0, 2, 0, 0], "an unknown protocol"),
    ] {
        let [id, major, minor, revision] = bytes;
        let text =
            format!("the server speaks {name} (header AMQP {id} {major} {minor} {revision})");
        for cut in 0..8 {
            let mut session = at_step(Step::Start);
            let header = [*b"AMQP", bytes].concat();
            session.feed_bytes(&header[..cut]);
            assert!(session.events().is_empty());
            session.feed_bytes(&header[cut..]);
            session.feed_bytes(b"and more");
            let error = failure(&mut session);
            let protocol = ProtocolHeader::parse(&header).expect("a header");
            assert_eq!(error, HandshakeError::Protocol(protocol));
            assert_eq!(error.to_string(), text);
            assert!(session.sent().is_empty());
        }
    }
}

#[test]
fn a_server_that_expects_tls_is_recognised_by_its_alert() {
    for cut in 0..7 {
        let mut session = at_step(Step::Start);
        let alert = [21, 3, 1, 0, 2, 2, 70];
        session.feed_bytes(&alert[..cut]);
        session.feed_bytes(&alert[cut..]);
        assert_eq!(failure(&mut session), HandshakeError::TlsExpected);
        assert!(session.sent().is_empty());
    }
}

#[test]
fn a_server_of_another_protocol_is_recognised_by_its_first_bytes() {
    for bytes in [
        &b"HTTP/1.1 400 Bad Request\r\n\r\n"[..],
        b"SSH-2.0-OpenSSH_9.2\r\n",
        b"-ERR unknown command\r\n",
    ] {
        let mut session = at_step(Step::Start);
        session.feed_bytes(bytes);
        assert!(session.sent().is_empty());
        assert!(
            matches!(failure(&mut session), HandshakeError::NotAmqp(fault) if fault.offset == 0)
        );
    }
    // These are too few to tell.
    for bytes in [&b"A"[..], b"AMQP", b"AMQP\0\0\x09", b"H", b"HTTP/1"] {
        let mut session = at_step(Step::Start);
        session.feed_bytes(bytes);
        session.cut();
        let HandshakeError::Closed { step, closed } = failure(&mut session) else {
            panic!("{bytes:?}");
        };
        assert_eq!(
            (step, &closed.cause),
            (Step::Start, &Some(CloseCause::EndOfStream))
        );
    }
}

/// Returns the violation that these bytes are at `step`, after checking its code. Before connection.open, a peer that
/// detects an error closes the socket without sending anything (specification, 2.2.4).
fn violation_at(step: Step, bytes: &[u8], code: u16) -> Violation {
    let mut session = at_step(step);
    session.feed_bytes(bytes);
    let close = (step == Step::Open).then(|| format!("0 connection.close {code}"));
    assert_eq!(session.sent(), close.as_slice());
    let HandshakeError::Closed { step: at, closed } = failure(&mut session) else {
        panic!("{step}: {bytes:?}");
    };
    assert_eq!((at, closed.code.0), (step, code));
    assert_eq!(closed.initiator, Initiator::Library);
    match &closed.cause {
        Some(CloseCause::Violation(violation)) => violation.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn garbage_is_a_violation() {
    use DecodeErrorKind::{BadFrameEnd, UnknownFrameType, UnknownMethod};
    let kind_at = |step, bytes: &[u8], code| match violation_at(step, bytes, code) {
        Violation::Decode(error) => error.kind,
        other => panic!("{other:?}"),
    };
    for step in STEPS {
        let huge = kind_at(step, b"\x01\0\0\xff\xff\xff\xff", 501);
        assert!(matches!(huge, DecodeErrorKind::FrameTooLarge { .. }));
        let bad_end = kind_at(step, b"\x01\0\0\0\0\0\x04\0\x0a\0\x0a\xcd", 501);
        assert_eq!(bad_end, BadFrameEnd(0xcd));
        let unknown = kind_at(step, b"\x01\0\0\0\0\0\x04\0\x0a\0\x63\xce", 503);
        assert!(matches!(unknown, UnknownMethod(id) if (id.class, id.method) == (10, 99)));
    }
    // Only the first bytes can tell of another protocol. Later they are an invalid frame.
    for step in [Step::Credentials, Step::Open] {
        for bytes in [
            &b"AMQP\x03\x01\0\0"[..],
            b"HTTP/1.1 400",
            b"\x15\x03\x03\0\x02\x02\x0a",
        ] {
            assert_eq!(kind_at(step, bytes, 501), UnknownFrameType(bytes[0]));
        }
    }
}

#[test]
fn a_method_out_of_turn_is_a_violation() {
    // Each method, with the step that waits for it.
    let methods: [(Method<'_>, _); 10] = [
        (start().into(), Some(Step::Start)),
        (tune().into(), Some(Step::Credentials)),
        (connection::OpenOk::default().into(), Some(Step::Open)),
        (connection::StartOk::default().into(), None),
        (connection::TuneOk::default().into(), None),
        (connection::Open::default().into(), None),
        (connection::CloseOk {}.into(), None),
        (connection::Blocked::default().into(), None),
        (connection::Unblocked {}.into(), None),
        (connection::UpdateSecretOk {}.into(), None),
    ];
    for (method, turn) in methods {
        let mut payload = Vec::new();
        method.encode(&mut payload).expect("a valid method");
        let bytes = wire().raw(frame::METHOD, 0, &payload).0;
        let expected = Violation::UnexpectedMethod {
            method: method.id(),
            channel: 0,
        };
        for step in STEPS.into_iter().filter(|step| Some(*step) != turn) {
            assert_eq!(violation_at(step, &bytes, 503), expected);
        }
    }
}

#[test]
fn no_channel_is_open_during_the_handshake() {
    let header = [0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0];
    for (channel, bytes) in [
        (1, wire().method(1, start()).0),
        (1, wire().method(1, connection::OpenOk::default()).0),
        (1, wire().method(1, channel::OpenOk::default()).0),
        (1, wire().method(1, basic::Deliver::default()).0),
        (30, wire().raw(frame::HEADER, 30, &header).0),
        (0, wire().raw(frame::BODY, 0, b"x").0),
    ] {
        for step in STEPS {
            assert_eq!(
                violation_at(step, &bytes, 504),
                Violation::ChannelNotOpen(channel)
            );
        }
    }
}

#[test]
fn a_handshake_that_is_too_long_fails() {
    let limits = crate::Limits {
        handshake_bytes: FRAME_MIN_SIZE,
        ..crate::Limits::default()
    };
    let mut session = Session::new(options().limits(limits));
    session.feed(wire().method(0, start()));
    session.sent();
    let start_len = wire().method(0, start()).0.len();
    // Uses up the remaining `handshake_bytes`: half with heartbeats, half with an incomplete frame.
    let left = FRAME_MIN_SIZE as usize - start_len;
    let frames = left / 16;
    session.feed_bytes(&[8, 0, 0, 0, 0, 0, 0, frame::FRAME_END].repeat(frames));
    let mut long = vec![0; left - 8 * frames];
    long[..7].copy_from_slice(&[1, 0, 0, 0, 0, 0x0F, 0xF0]);
    session.feed_bytes(&long);
    assert!(session.sent().is_empty() && session.events().is_empty());
    session.feed_bytes(&[0]);
    assert!(session.sent().is_empty());
    match failure(&mut session) {
        HandshakeError::Closed { closed, .. } => {
            let violation = Violation::HandshakeTooLong {
                max: FRAME_MIN_SIZE,
            };
            assert_eq!(closed.cause, Some(CloseCause::Violation(violation)));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_error_names_an_unsupported_version() {
    let mut session = at_step(Step::Start);
    let start = connection::Start {
        version_minor: 8,
        ..start()
    };
    session.feed(wire().method(0, start));
    assert_eq!(
        failure(&mut session),
        HandshakeError::Version { major: 0, minor: 8 }
    );
    assert!(session.sent().is_empty());
}

/// Returns a client that has received connection.start, and whose start-ok is about `size` bytes long.
fn with_login_of(size: usize) -> Session {
    let properties = Table::try_from_iter([("big", "x".repeat(size).as_str())]).expect("short key");
    let mut session = Session::new(options().client_properties(properties));
    session.sent();
    session.feed(wire().method(0, start()));
    session
}

/// OAuth tokens make logins large, and an operator can raise RabbitMQ's limit for them.
#[test]
fn a_login_has_128_kib_at_most() {
    const MAX: usize = 131_072;
    let mut session = with_login_of(MAX);
    assert!(session.sent().is_empty());
    let error = failure(&mut session);
    let HandshakeError::LoginTooLarge { size, max: MAX } = error else {
        panic!("{error:?}");
    };
    assert!(error.to_string().contains(&size.to_string()), "{error}");

    for says_why in [false, true] {
        let mut session = with_login_of(MAX - (size - MAX));
        assert_eq!(session.sent(), ["0 connection.start-ok"]);
        match says_why {
            true => session.feed(wire().connection_close(ReplyCode::FRAME_ERROR, "too large")),
            false => session.cut(),
        }
        let error = failure(&mut session);
        let HandshakeError::LoginProbablyTooLarge { size: MAX, .. } = error else {
            panic!("{error:?}");
        };
        let text = error.to_string();
        assert!(text.contains("131072 bytes") && text.contains("initial_frame_max"));
    }
}

#[test]
fn a_disconnect_after_a_small_frame_max_is_reported_as_a_probable_refusal() {
    for (frame_max, is_small) in [(4096, true), (8191, true), (8192, false)] {
        let mut session = Session::new(options().frame_max(frame_max));
        session.feed(wire().method(0, start()).method(0, tune()));
        session.cut();
        match failure(&mut session) {
            HandshakeError::FrameMaxProbablyRefused {
                frame_max: asked, ..
            } => {
                assert!(is_small && asked == frame_max);
            }
            HandshakeError::Closed {
                step: Step::Open, ..
            } => assert!(!is_small),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn the_error_names_the_mechanisms_of_both_sides() {
    let mut session = Session::new(options().mechanism(Sasl::External));
    session.sent();
    session.feed(wire().method(0, start()));
    assert!(session.sent().is_empty());
    let error = failure(&mut session);
    let expected = AuthError::NoCommonMechanism {
        wanted: vec!["EXTERNAL".to_owned()],
        offered: "AMQPLAIN PLAIN".to_owned(),
    };
    assert_eq!(error, HandshakeError::Authentication(expected));
    let text = error.to_string();
    assert!(
        text.contains("EXTERNAL") && text.contains("AMQPLAIN PLAIN"),
        "{text}"
    );
}

/// A mechanism that answers the given number of challenges. Each answer is the challenge reversed.
#[derive(Debug)]
struct Rounds(u32);

impl Mechanism for Rounds {
    fn name(&self) -> &str {
        "ROUNDS"
    }

    fn login(&self, _: &Credentials) -> Result<Box<dyn Login>, AuthError> {
        Ok(Box::new(Rounds(self.0)))
    }
}

impl Login for Rounds {
    fn initial_response(&mut self) -> Result<Secret, AuthError> {
        Ok(Secret::from("hello"))
    }

    fn respond(&mut self, challenge: &[u8]) -> Result<Secret, AuthError> {
        self.0 = self
            .0
            .checked_sub(1)
            .ok_or(AuthError::UnexpectedChallenge)?;
        Ok(Secret::from(
            challenge.iter().rev().copied().collect::<Vec<_>>(),
        ))
    }
}

#[test]
fn the_mechanism_decides_how_many_challenges_are_answered() {
    let start = || connection::Start {
        mechanisms: LongStr::from("PLAIN ROUNDS"),
        ..start()
    };
    let secure = || connection::Secure {
        challenge: LongStr::from("abc"),
    };
    let mut session = Session::new(options().mechanism(Rounds(2)));
    session.feed(wire().method(0, start()));
    session.sent();
    for _ in 0..2 {
        session.feed(wire().method(0, secure()));
        session.transmit();
        let answer = wire().method(
            0,
            connection::SecureOk {
                response: LongStr::from("cba"),
            },
        );
        assert_eq!(session.client_bytes, answer.0);
        session.client_bytes.clear();
    }
    session.feed(wire().method(0, tune()));
    assert_eq!(
        session.sent(),
        ["0 connection.tune-ok", "0 connection.open"]
    );

    let mut session = Session::new(options().mechanism(Rounds(0)));
    session.feed(wire().method(0, start()));
    session.feed(wire().method(0, secure()));
    let failure = failure(&mut session);
    assert_eq!(
        failure,
        HandshakeError::Authentication(AuthError::UnexpectedChallenge)
    );
}

/// Returns the negotiated limits, after checking that the client sent the same values in tune-ok.
fn negotiated(options: ConnectOptions, tune: connection::Tune) -> connection::TuneOk {
    let mut session = Session::new(options);
    session.feed(wire().method(0, start()));
    session.transmit();
    session.client_bytes.clear();
    session.feed(wire().method(0, tune));
    let negotiated = session.conn.negotiated().expect("agreed");
    session.transmit();
    let tune_ok = wire().method(
        0,
        connection::TuneOk {
            channel_max: negotiated.channel_max,
            frame_max: negotiated.frame_max,
            heartbeat: negotiated.heartbeat,
        },
    );
    assert!(session.client_bytes.starts_with(&tune_ok.0));
    negotiated
}

#[test]
fn the_smaller_limit_is_agreed_and_zero_is_no_limit() {
    const CAP: u32 = 1 << 20;
    let wanted = || options().channel_max(10).frame_max(8192).heartbeat(20);
    // The server's proposal and the agreement, as channel_max, frame_max and heartbeat.
    let rows = [
        (options(), (0, 131_072, 60), (65_535, 131_072, 60)),
        (options(), (2047, 0, 60), (2047, CAP, 60)),
        (options(), (2047, 131_072, 0), (2047, 131_072, 0)),
        (options(), (0, 0, 0), (65_535, CAP, 0)),
        (options(), (1, 4096, 1), (1, 4096, 1)),
        (options(), (65_535, u32::MAX, 65_535), (65_535, CAP, 65_535)),
        (wanted(), (0, 0, 0), (10, 8192, 20)),
        (wanted(), (5, 4096, 7), (5, 4096, 7)),
        (options().heartbeat(0), (5, 4096, 7), (5, 4096, 0)),
    ];
    for (options, (channel_max, frame_max, heartbeat), expected) in rows {
        let tune = connection::Tune {
            channel_max,
            frame_max,
            heartbeat,
        };
        let agreed = negotiated(options, tune);
        assert_eq!(
            (agreed.channel_max, agreed.frame_max, agreed.heartbeat),
            expected
        );
    }
}

#[test]
fn a_frame_max_below_the_minimum_is_an_error() {
    for frame_max in [1, 7, 8, 4095] {
        let mut session = at_step(Step::Credentials);
        let tune = connection::Tune {
            frame_max,
            ..tune()
        };
        session.feed(wire().method(0, tune));
        assert!(session.sent().is_empty());
        let expected = TuneError::ServerFrameMax { frame_max };
        assert_eq!(failure(&mut session), HandshakeError::Tune(expected));
    }
}

#[test]
fn heartbeats_that_only_the_client_turns_off_need_no_timer() {
    let tune = connection::Tune {
        heartbeat: 60,
        ..tune()
    };
    let mut session = Session::open_with(options().heartbeat(0), tune);
    assert_eq!(session.conn.poll_timeout(), None);
    session.advance(seconds(1_000_000));
    assert!(session.conn.is_open() && session.sent().is_empty());
}

#[test]
fn a_close_during_the_handshake_ends_it() {
    for step in STEPS {
        let mut session = at_step(step);
        session
            .conn
            .close(session.now, ReplyCode::REPLY_SUCCESS, text("bye"));
        match failure(&mut session) {
            HandshakeError::Closed { closed, .. } => {
                assert_eq!(closed.initiator, Initiator::Client)
            }
            other => panic!("{other:?}"),
        }
        session.feed(wire().method(0, tune()));
        assert!(session.events().is_empty() && session.sent().is_empty());
    }
}

#[test]
fn nothing_is_sent_before_the_protocol_header() {
    let mut session = Session::new(options());
    session.feed(wire().connection_close(ReplyCode::CONNECTION_FORCED, "no"));
    assert!(matches!(
        failure(&mut session),
        HandshakeError::Closed { .. }
    ));
    assert!(session.sent().is_empty(), "close-ok preceded the header");
    session.assert_ended();
}
