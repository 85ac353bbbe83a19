//! Servers that stall, lie about sizes or send garbage before the connection is open, and one case for each other way in
//! which an attempt fails. Which frame is allowed in which step is tested in amqp-client/src/proto/tests/handshake.rs.

use std::time::Duration;

use amqp_client::codec::{
    DecodeErrorKind, LongStr, MethodId, ProtocolHeader, ReplyCode, Table, connection, frame, short,
    table,
};
use amqp_client::error::Step;
use amqp_test_support::handshake::STEPS;
use amqp_tests::peer::Greeting;

use super::unexpected;
use crate::case::Act::{Drip, HalfClose, HangUp, Repeat, Wait};
use crate::case::{Case, Failure, Lost, Reason, Scene, case};
use crate::wire::{head, heartbeat, long, lying, method, method_bytes, nested_arrays, raw, send};

const START: Scene = Scene::Handshake(Step::Start);
const CREDENTIALS: Scene = Scene::Handshake(Step::Credentials);
const OPEN: Scene = Scene::Handshake(Step::Open);

pub(crate) fn cases() -> Vec<Case> {
    [start(), credentials(), open()]
        .into_iter()
        .chain(STEPS.map(at_any_step))
        .flatten()
        .collect()
}

fn start_of(mechanisms: &'static [u8]) -> connection::Start<'static> {
    connection::Start {
        server_properties: table! { "product" => "Hostile" },
        mechanisms: LongStr::from(mechanisms),
        ..Greeting::default().start()
    }
}

fn sound_start() -> Vec<u8> {
    method(0, start_of(b"PLAIN AMQPLAIN"))
}

/// connection.start with these bytes as its table of server properties.
fn start_with_properties(properties: &[u8]) -> Vec<u8> {
    let arguments = [&[0, 9][..], properties, &long(b"PLAIN"), &long(b"en_US")].concat();
    method_bytes(0, 10, 10, &arguments)
}

fn tune(channel_max: u16, frame_max: u32, heartbeat: u16) -> Vec<u8> {
    let tune = connection::Tune {
        channel_max,
        frame_max,
        heartbeat,
    };
    method(0, tune)
}

fn sound_tune() -> Vec<u8> {
    method(0, Greeting::default().tune)
}

fn open_ok() -> Vec<u8> {
    method(0, connection::OpenOk::default())
}

fn close(code: ReplyCode, text: &'static [u8]) -> Vec<u8> {
    let close = connection::Close {
        reply_code: code,
        reply_text: text.try_into().unwrap(),
        ..Default::default()
    };
    method(0, close)
}

fn broken(step: Step, code: ReplyCode, reason: impl Into<Reason>) -> Failure {
    Failure::Violation(step, code, reason.into())
}

/// What a server can do in every step to take the client's time or memory, or to end the attempt.
fn at_any_step(step: Step) -> Vec<Case> {
    let (group, max) = match step {
        Step::Start => ("start", 64 << 10),
        Step::Credentials => ("credentials", 64 << 10),
        _ => ("open", 1 << 20),
    };
    let row = |name, act, failure| {
        let name = format!("{group}/{name}").leak();
        case(name, Scene::Handshake(step), [act]).not_opened(failure)
    };
    let too_slow =
        |name, act| row(name, act, Failure::Lost(step, Lost::HandshakeTimeout)).within(11);
    let heartbeats = Drip(heartbeat().repeat(20).into(), Duration::from_millis(200));
    let size = u64::from(u32::MAX) + 8;
    let too_large = DecodeErrorKind::FrameTooLarge { size, max };
    vec![
        too_slow("silence", Wait(Duration::from_secs(60))),
        too_slow(
            "half_a_frame_and_silence",
            send(sound_start()[..40].to_vec()),
        ),
        too_slow("heartbeat_now_and_then", heartbeats),
        row(
            "frame_of_4_gib",
            send(head(frame::METHOD, 0, u32::MAX)),
            broken(step, ReplyCode::FRAME_ERROR, too_large),
        ),
        row(
            "closed_by_the_server",
            send(close(ReplyCode::CONNECTION_FORCED, b"shutdown")),
            Failure::ByServer(step, ReplyCode::CONNECTION_FORCED),
        ),
    ]
}

fn start() -> Vec<Case> {
    let of_start = |code, reason: DecodeErrorKind| broken(Step::Start, code, reason);
    let amqp_1_0 = ProtocolHeader {
        id: 3,
        major: 1,
        minor: 0,
        revision: 0,
    };
    vec![
        case(
            "start/protocol_header_of_1_0",
            START,
            [send(&b"AMQP\x03\x01\0\0"[..])],
        )
        .not_opened(Failure::Protocol(amqp_1_0)),
        case(
            "start/http",
            START,
            [send(&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..]), HangUp],
        )
        .not_opened(Failure::NotAmqp),
        case(
            "start/tls_alert",
            START,
            [send(&b"\x15\x03\x03\0\x02\x02\x46"[..])],
        )
        .not_opened(Failure::Tls),
        case("start/zeros", START, [send(vec![0; 4096])]).not_opened(Failure::NotAmqp),
        case("start/end_of_the_stream", START, [HangUp])
            .not_opened(Failure::Lost(Step::Start, Lost::EndOfStream)),
        case("start/half_closed", START, [HalfClose])
            .not_opened(Failure::Lost(Step::Start, Lost::EndOfStream)),
        case(
            "start/half_a_frame_and_the_end",
            START,
            [send(sound_start()[..40].to_vec()), HangUp],
        )
        .not_opened(Failure::Lost(Step::Start, Lost::EndOfStream)),
        case(
            "start/drip",
            START,
            [Drip(sound_start().into(), Duration::from_secs(1))],
        )
        .not_opened(Failure::Lost(Step::Start, Lost::HandshakeTimeout))
        .within(11),
        case(
            "start/version_0_8",
            START,
            [send(method(
                0,
                connection::Start {
                    version_major: 8,
                    version_minor: 0,
                    ..start_of(b"PLAIN")
                },
            ))],
        )
        .not_opened(Failure::Version(8, 0)),
        case(
            "start/fields_cut_off",
            START,
            [send(method_bytes(0, 10, 10, &[0, 9, 0]))],
        )
        .not_opened(of_start(
            ReplyCode::SYNTAX_ERROR,
            DecodeErrorKind::Truncated,
        )),
        case(
            "start/bytes_behind_the_fields",
            START,
            [send(raw(
                frame::METHOD,
                0,
                [&sound_start()[7..sound_start().len() - 1], b"more"].concat(),
            ))],
        )
        .not_opened(of_start(
            ReplyCode::SYNTAX_ERROR,
            DecodeErrorKind::TrailingBytes,
        )),
        case(
            "start/table_longer_than_its_frame",
            START,
            [send(start_with_properties(&[0xff; 4]))],
        )
        .not_opened(of_start(
            ReplyCode::SYNTAX_ERROR,
            DecodeErrorKind::Truncated,
        )),
        case(
            "start/value_longer_than_its_table",
            START,
            [send(start_with_properties(&long(
                b"\x01nS\xff\xff\xff\xff",
            )))],
        )
        .not_opened(of_start(
            ReplyCode::SYNTAX_ERROR,
            DecodeErrorKind::Truncated,
        )),
        case(
            "start/key_longer_than_its_table",
            START,
            [send(start_with_properties(&long(b"\xffn")))],
        )
        .not_opened(of_start(
            ReplyCode::SYNTAX_ERROR,
            DecodeErrorKind::Truncated,
        )),
        case(
            "start/unknown_field_type",
            START,
            [send(start_with_properties(&long(b"\x01nZ")))],
        )
        .not_opened(of_start(
            ReplyCode::SYNTAX_ERROR,
            DecodeErrorKind::UnknownFieldType(b'Z'),
        )),
        case(
            "start/arrays_nested_500_deep",
            START,
            [send(start_with_properties(&long(&nested_arrays(500))))],
        )
        .not_opened(of_start(
            ReplyCode::RESOURCE_ERROR,
            DecodeErrorKind::TableTooDeep(64),
        )),
        case(
            "start/no_mechanism",
            START,
            [send(method(0, start_of(b"")))],
        )
        .not_opened(Failure::Authentication),
        case(
            "start/mechanism_in_part",
            START,
            [send(method(0, start_of(b"PLAINER XPLAIN plain")))],
        )
        .not_opened(Failure::Authentication),
        case(
            "start/texts_not_utf_8",
            START,
            [
                send(method(
                    0,
                    connection::Start {
                        server_properties: Table::from_iter([(
                            short!("product"),
                            LongStr::from(b"\xff\xfe"),
                        )]),
                        locales: LongStr::from(b"\x80"),
                        ..start_of(b"\xff PLAIN \xc3")
                    },
                )),
                send(sound_tune()),
                send(open_ok()),
            ],
        ),
        case(
            "start/all_answers_at_once",
            START,
            [send([sound_start(), sound_tune(), open_ok()].concat())],
        ),
    ]
}

fn credentials() -> Vec<Case> {
    let step = Step::Credentials;
    vec![
        case("credentials/end_of_the_stream", CREDENTIALS, [HangUp])
            .not_opened(Failure::CredentialsProbablyRefused),
        case("credentials/half_closed", CREDENTIALS, [HalfClose])
            .not_opened(Failure::CredentialsProbablyRefused),
        case(
            "credentials/refused_in_text_not_utf_8",
            CREDENTIALS,
            [send(close(ReplyCode::ACCESS_REFUSED, b"\xff\xfe\n\0"))],
        )
        .not_opened(Failure::CredentialsRefused),
        case(
            "credentials/refused",
            CREDENTIALS,
            [send(close(
                ReplyCode::ACCESS_REFUSED,
                b"ACCESS_REFUSED - Login refused",
            ))],
        )
        .not_opened(Failure::CredentialsRefused),
        case(
            "credentials/closed_without_a_code",
            CREDENTIALS,
            [send(close(ReplyCode(0), b""))],
        )
        .not_opened(Failure::ByServer(step, ReplyCode(0))),
        case(
            "credentials/challenge_that_plain_cannot_answer",
            CREDENTIALS,
            [send(method(
                0,
                connection::Secure {
                    challenge: LongStr::from("more?"),
                },
            ))],
        )
        .not_opened(Failure::Authentication),
        case(
            "credentials/challenge_longer_than_its_frame",
            CREDENTIALS,
            [send(method_bytes(0, 10, 20, &[0xff, 0xff, 0xff, 0xff, 1]))],
        )
        .not_opened(broken(
            step,
            ReplyCode::SYNTAX_ERROR,
            DecodeErrorKind::Truncated,
        )),
        case(
            "credentials/frame_longer_than_it_says",
            CREDENTIALS,
            [send(lying(
                frame::METHOD,
                0,
                10,
                &[0, 10, 0, 30, 7, 0xff, 0, 2, 0, 0, 0, 0],
            ))],
        )
        .not_opened(broken(
            step,
            ReplyCode::FRAME_ERROR,
            DecodeErrorKind::BadFrameEnd(0),
        )),
        case(
            "tune/frames_of_1_byte",
            CREDENTIALS,
            [send(tune(2047, 1, 60))],
        )
        .not_opened(Failure::Tune(1)),
        case(
            "tune/all_zero",
            CREDENTIALS,
            [send(tune(0, 0, 0)), send(open_ok())],
        ),
        case(
            "tune/all_ones",
            CREDENTIALS,
            [send(tune(u16::MAX, u32::MAX, u16::MAX)), send(open_ok())],
        ),
        case(
            "tune/twice",
            CREDENTIALS,
            [send(sound_tune()), send(sound_tune())],
        )
        .told(0, MethodId::CONNECTION_TUNE_OK, 1)
        .told(0, MethodId::CONNECTION_OPEN, 1)
        .not_opened(broken(
            Step::Open,
            ReplyCode::COMMAND_INVALID,
            unexpected(MethodId::CONNECTION_TUNE, 0),
        )),
        case(
            "tune/cut_off",
            CREDENTIALS,
            [send(method_bytes(0, 10, 30, &[7, 0xff, 0]))],
        )
        .not_opened(broken(
            step,
            ReplyCode::SYNTAX_ERROR,
            DecodeErrorKind::Truncated,
        )),
    ]
}

fn open() -> Vec<Case> {
    let step = Step::Open;
    vec![
        case("open/end_of_the_stream", OPEN, [HangUp])
            .not_opened(Failure::Lost(step, Lost::EndOfStream)),
        case(
            "open/virtual_host_refused",
            OPEN,
            [send(close(
                ReplyCode::NOT_ALLOWED,
                b"NOT_ALLOWED - vhost / not found",
            ))],
        )
        .not_opened(Failure::VirtualHostRefused),
        case(
            "open/closed_and_open_ok_behind_it",
            OPEN,
            [send(
                [close(ReplyCode::INTERNAL_ERROR, b""), open_ok()].concat(),
            )],
        )
        .not_opened(Failure::ByServer(step, ReplyCode::INTERNAL_ERROR)),
        case(
            "open/open_ok_longer_than_its_frame",
            OPEN,
            [send(method_bytes(0, 10, 41, &[0xff]))],
        )
        .not_opened(broken(
            step,
            ReplyCode::SYNTAX_ERROR,
            DecodeErrorKind::Truncated,
        )),
        case(
            "open/text_not_utf_8",
            OPEN,
            [send(method_bytes(0, 10, 41, b"\x02\xff\xfe"))],
        ),
        case(
            "open/some_heartbeats",
            OPEN,
            [Repeat(heartbeat().into(), 100), send(open_ok())],
        ),
    ]
}
