//! Runs `amqp-decode` on recordings made here.
#![allow(clippy::unwrap_used)]

mod proxy_headers;

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use amqp_codec::basic::{self, Properties};
use amqp_codec::{
    Frame, ProtocolHeader, RawFrame, Table, Value, connection, content, frame, queue, short, table,
};

/// What the program prints of a recording, and why it ended early if it did.
fn decode(recording: &[u8], arguments: &[&str]) -> (String, Result<(), String>) {
    let mut program = Command::new(env!("CARGO_BIN_EXE_amqp-decode"));
    let program = program
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = program.spawn().unwrap();
    child.stdin.take().unwrap().write_all(recording).unwrap();
    let output = child.wait_with_output().unwrap();
    let ended = match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    };
    (String::from_utf8(output.stdout).unwrap(), ended)
}

/// Output and error of a run that fails.
fn failure(recording: &[u8], arguments: &[&str]) -> (String, String) {
    let (output, ended) = decode(recording, arguments);
    let error = ended.unwrap_err();
    (
        output,
        error.strip_prefix("error: ").unwrap().trim_end().to_owned(),
    )
}

/// What a client sends that publishes one message.
fn recording() -> Vec<u8> {
    let mut wire = Vec::new();
    ProtocolHeader::AMQP_0_9_1.encode(&mut wire);
    let tune_ok = connection::TuneOk {
        channel_max: 2047,
        frame_max: 131_072,
        heartbeat: 60,
    };
    frame::encode_method(0, &tune_ok, &mut wire).unwrap();
    let declare = queue::Declare {
        queue: short!("q, {with} \"all\""),
        durable: true,
        arguments: table! { "x-max-length" => 10, "x-overflow" => "reject-publish" },
        ..Default::default()
    };
    frame::encode_method(1, &declare, &mut wire).unwrap();
    let publish = basic::Publish {
        exchange: short!("orders"),
        routing_key: short!("a"),
        mandatory: true,
        ..Default::default()
    };
    let headers = Table::from([
        (short!("n"), Value::I32(1)),
        (short!("t"), Value::Table(table! { "on" => true })),
    ]);
    let properties = Properties {
        content_type: Some(short!("text/plain")),
        headers: Some(headers.into()),
        delivery_mode: Some(2),
        ..Properties::EMPTY
    };
    let body = [b"line\n\xff".as_slice(), &[b'x'; 40]].concat();
    content::encode(1, &publish, &properties, &body, 4096, &mut wire).unwrap();
    frame::encode_heartbeat(&mut wire).unwrap();
    wire
}

#[test]
fn prints_a_line_a_frame() {
    let (output, ended) = decode(&recording(), &["--reencode"]);
    ended.unwrap();
    let expected = r#"offset 0  protocol header AMQP 0-9-1
offset 8  channel 0  connection.tune-ok channel_max=2047 frame_max=131072 heartbeat=60
offset 28  channel 1  queue.declare queue="q, {with} \"all\"" durable=true arguments={"x-max-length": I32(10), "x-overflow": "reject-publish"}
offset 111  channel 1  basic.publish exchange="orders" routing_key="a" mandatory=true
offset 135  channel 1  header class_id=60 body_size=46 content_type="text/plain" headers={"n": I32(1), "t": {"on": true}} delivery_mode=2
offset 192  channel 1  body bytes=46 payload="line\n\xffxxxxxxxxxxxxxxxxxxxxxxxxxx…"
offset 246  channel 0  heartbeat
re-encoded 6 frames: the same 254 bytes
"#;
    assert_eq!(output, expected);
}

#[test]
fn stops_at_the_first_violation() {
    let mut damaged = recording();
    damaged[134] = 0;
    let (lines, error) = failure(&damaged, &[]);
    assert_eq!(lines.lines().count(), 3);
    assert_eq!(
        error,
        "frame ends with 0x00 instead of 0xce at offset 134 (501 FRAME_ERROR)"
    );

    // An unknown method on top of a frame that is fine.
    let mut unknown = Vec::new();
    frame::encode_heartbeat(&mut unknown).unwrap();
    let raw = RawFrame {
        kind: frame::METHOD,
        channel: 1,
        payload: b"\0\x3c\0\x63",
    };
    raw.encode(&mut unknown).unwrap();
    let (lines, error) = failure(&unknown, &[]);
    assert_eq!(lines, "offset 0  channel 0  heartbeat\n");
    assert_eq!(
        error,
        "unknown method 60.99 at offset 15 (503 COMMAND_INVALID)"
    );

    let (_, error) = failure(&recording(), &["--frame-max", "50"]);
    assert_eq!(
        error,
        "frame of 54 bytes is above the limit of 50 at offset 195 (501 FRAME_ERROR)"
    );
}

#[test]
fn follows_contents() {
    let mut wire = Vec::new();
    Frame::Body {
        channel: 3,
        payload: b"x",
    }
    .encode(&mut wire)
    .unwrap();
    let (_, error) = failure(&wire, &[]);
    assert_eq!(
        error,
        "content body without a header before it at offset 0 on channel 3 \
         (505 UNEXPECTED_FRAME)"
    );
    let whole = recording();
    let (_, error) = failure(&whole[..192], &[]);
    assert_eq!(
        error,
        "the stream ends at offset 192 within a content on channel 1"
    );
    let (_, error) = failure(&whole[..196], &[]);
    assert_eq!(
        error,
        "the stream ends at offset 196 within the frame that begins at offset 192"
    );
}

#[test]
fn reads_files() {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("recording.bin");
    std::fs::write(&path, recording()).unwrap();
    let (output, ended) = decode(b"", &[path.to_str().unwrap()]);
    ended.unwrap();
    assert_eq!(output.lines().count(), 7);
}

#[test]
fn prints_json() {
    let (output, ended) = decode(&recording(), &["--json"]);
    ended.unwrap();
    let last: serde_json::Value = output.lines().last().unwrap().parse().unwrap();
    let expected =
        serde_json::json!({"offset": 246, "channel": 0, "frame": "heartbeat", "fields": {}});
    assert_eq!(last, expected);
}

#[test]
fn skips_a_proxy_header_and_counts_it_in_offsets() {
    for header in proxy_headers::all() {
        let start = header.len();
        let stream = [header, recording()].concat();
        let (output, ended) = decode(&stream, &["--reencode"]);
        ended.unwrap();
        let lines: Vec<_> = output.lines().collect();
        assert_eq!(lines.len(), 8);
        assert_eq!(
            lines[0],
            format!("offset {start}  protocol header AMQP 0-9-1")
        );
        assert_eq!(
            lines[6],
            format!("offset {}  channel 0  heartbeat", start + 246)
        );

        let (output, _) = decode(&stream, &["--json"]);
        let objects = output
            .lines()
            .map(|line| line.parse::<serde_json::Value>().unwrap());
        let offsets: Vec<_> = objects.map(|object| object["offset"].clone()).collect();
        assert_eq!(
            offsets,
            [0, 8, 28, 111, 135, 192, 246].map(|offset| start + offset)
        );
    }
}

#[test]
fn names_what_follows_a_proxy_header() {
    for header in proxy_headers::short() {
        assert_eq!(decode(&header, &[]), (String::new(), Ok(())));

        let start = header.len();
        let end = start + 7;
        let second = format!("unknown frame type 80 at offset {start} (501 FRAME_ERROR)");
        let cut = format!(
            "the stream ends at offset {end} within the frame that begins at offset {start}"
        );
        for (rest, expected) in [
            (proxy_headers::TLS_HELLO, "the stream is encrypted with TLS"),
            (
                b"AMQP\0\x01\0\0\0",
                "the stream is AMQP 1.0, and only AMQP 0-9-1 can be decoded",
            ),
            (proxy_headers::LINE, &second),
            (b"AMQP\0\0\x09", &cut),
        ] {
            assert_eq!(failure(&[&header, rest].concat(), &[]).1, expected);
        }
    }
}

#[test]
fn a_malformed_proxy_header_is_an_invalid_frame() {
    for stream in proxy_headers::malformed() {
        let error = format!(
            "unknown frame type {} at offset 0 (501 FRAME_ERROR); \
             if the input is compressed or a hex dump, convert it to plain bytes first",
            stream[0]
        );
        assert_eq!(failure(&stream, &[]), (String::new(), error));
    }
    for stream in [&b"P"[..], b"\r\n", b"PROXY "] {
        let end = stream.len();
        let error =
            format!("the stream ends at offset {end} within the frame that begins at offset 0");
        assert_eq!(failure(stream, &[]), (String::new(), error));
    }
}

#[test]
fn a_misplaced_uri_is_not_shown() {
    for argument in [
        "--frame-max=amqp://app:xyzzy@127.0.0.1",
        "--json=amqp://app:xyzzy@127.0.0.1",
        "app:xyzzy@127.0.0.1",
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_amqp-decode"));
        let said = String::from_utf8(command.arg(argument).output().unwrap().stderr).unwrap();
        assert!(
            said.contains("not a URI") && !said.contains("xyzzy"),
            "{said}"
        );
    }
}
