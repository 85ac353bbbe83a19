//! Runs `amqp-decode` on captures: those of tcpdump, which `captures/record.py` makes, and faulty ones that are built here.
#![allow(clippy::unwrap_used)]

mod load_balancer;
#[path = "../proxy_headers/mod.rs"]
mod proxy_headers;
mod summary;

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use amqp_codec::basic::{self, Properties};
use amqp_codec::{MethodId, ReplyCode, channel, content, frame, short};
use etherparse::{IpNumber, PacketBuilder};
use serde_json::Value;

fn start(arguments: &[&str]) -> Child {
    let mut program = Command::new(env!("CARGO_BIN_EXE_amqp-decode"));
    let program = program.args(arguments).stdin(Stdio::piped());
    let program = program.stdout(Stdio::piped()).stderr(Stdio::piped());
    program.spawn().unwrap()
}

/// The output, and the error if the program fails.
fn decode(capture: &[u8], arguments: &[&str]) -> (String, Option<String>) {
    let mut child = start(arguments);
    let mut input = child.stdin.take().unwrap();
    let output = std::thread::scope(|scope| {
        scope.spawn(move || input.write_all(capture));
        child.wait_with_output().unwrap()
    });
    let error = (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap());
    (String::from_utf8(output.stdout).unwrap(), error)
}

/// The lines of a readable capture, without their times and channels.
fn lines(packets: &[Vec<u8>]) -> Vec<String> {
    let (output, error) = decode(&pcap(101, packets), &[]);
    assert_eq!(error, None);
    let shorten = |line: &str| {
        let (start, frame) = line[13..].split_once("  ").unwrap();
        format!("{} {frame}", start.split_once(" channel").unwrap().0)
    };
    output.lines().map(shorten).collect()
}

fn recorded(name: &str) -> Vec<u8> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/captures");
    std::fs::read(folder.join(name)).unwrap()
}

/// A big-endian pcap file, with a packet each microsecond.
fn pcap(link: u32, packets: &[Vec<u8>]) -> Vec<u8> {
    pcap_with(link, 0, 1 << 18, packets)
}

fn pcap_with(link: u32, first_micro: u32, snapshot: u32, packets: &[Vec<u8>]) -> Vec<u8> {
    let header = [0xa1b2_c3d4, 0x0002_0004, 0, 0, snapshot, link];
    let mut file = header.map(u32::to_be_bytes).concat();
    for (micros, packet) in (first_micro..).zip(packets) {
        let length = packet.len() as u32;
        let kept = length.min(snapshot);
        file.extend([0, micros, kept, length].map(u32::to_be_bytes).concat());
        file.extend(&packet[..kept as usize]);
    }
    file
}

/// The client has the lower port, so that the ports mislead about the roles.
const CLIENT: [u16; 2] = [2000, 40_000];
const BROKER: [u16; 2] = [40_000, 2000];
const ADDRESSES: &str = r#"1 client addresses client="127.0.0.1:2000" broker="127.0.0.1:40000""#;
/// Sequence numbers wrap around within each stream.
const FIRST: u32 = u32::MAX - 30;

fn packet([from, to]: [u16; 2], offset: isize, ack: Option<usize>, bytes: &[u8]) -> Vec<u8> {
    let sequence = FIRST.wrapping_add(offset as u32);
    let builder = PacketBuilder::ipv4([127, 0, 0, 1], [127, 0, 0, 1], 64);
    let builder = builder.tcp(from, to, sequence, 1000);
    let builder = match ack {
        _ if offset < 0 => builder.syn(),
        Some(ack) => builder.ack(FIRST.wrapping_add(ack as u32)),
        None => builder,
    };
    let mut packet = Vec::new();
    builder.write(&mut packet, bytes).unwrap();
    packet
}

fn syn() -> Vec<u8> {
    packet(CLIENT, -1, None, &[])
}

/// A SYN, and the client's stream in segments of one size.
fn segments(stream: &[u8], size: usize) -> Vec<Vec<u8>> {
    let chunks = (0..).step_by(size).zip(stream.chunks(size));
    let packets = chunks.map(|(offset, bytes)| packet(CLIENT, offset, None, bytes));
    [syn()].into_iter().chain(packets).collect()
}

/// Three frames of 17, 22 and `8 + body.len()` bytes.
fn publish(body: &[u8]) -> Vec<u8> {
    let (method, mut wire) = (basic::Publish::default(), Vec::new());
    content::encode(1, &method, &Properties::EMPTY, body, 8 << 20, &mut wire).unwrap();
    wire
}

const PUBLISH: [&str; 3] = [
    r#"1 client basic.publish exchange="" routing_key="""#,
    "1 client header class_id=60 body_size=2",
    r#"1 client body bytes=2 payload="hi""#,
];

#[test]
fn lists_the_same_methods_as_tshark() {
    for name in ["lo-ipv4.pcap", "any-ipv6.pcap", "any-ipv4.pcapng"] {
        let (output, error) = decode(&recorded(name), &["--json", "--reencode"]);
        assert_eq!(error, None);
        let frames = output.lines().map(|line| line.parse::<Value>().unwrap());
        let ours: Vec<_> = frames
            .filter(|line| line["frame"].as_str().unwrap().contains('.'))
            .collect();
        let list = recorded(&format!("{}.methods", name.split_once('.').unwrap().0));
        let list = String::from_utf8(list).unwrap();
        assert_eq!(ours.len(), list.lines().count(), "{name}");
        assert!(ours.len() > 20);
        for (ours, theirs) in ours.iter().zip(list.lines()) {
            let theirs: Vec<_> = theirs.split(' ').collect();
            let [class, method] = [3, 4].map(|column| theirs[column].parse().unwrap());
            let time = theirs[0].parse::<f64>().unwrap();
            assert!((ours["time"].as_f64().unwrap() - time).abs() < 2e-6);
            assert_eq!(ours["from"], theirs[1]);
            assert_eq!(ours["channel"].to_string(), theirs[2]);
            assert_eq!(ours["frame"], MethodId { class, method }.to_string());
        }
        assert!(!output.contains("guest") && !output.contains("skipped"));
    }
}

#[test]
fn a_dash_is_standard_input() {
    let capture = recorded("lo-ipv4.pcap");
    assert_eq!(decode(&capture, &["-"]), decode(&capture, &[]));
    let [same, other] = [
        "tests/captures/lo-ipv4.pcap",
        "tests/captures/any-ipv6.pcap",
    ];
    let (expected, _) = decode(&[], &[other, same]);
    assert_eq!(decode(&capture, &[other, "-"]), (expected, None));
    assert!(
        decode(&capture, &["-", "-"])
            .1
            .unwrap()
            .contains("only once")
    );
}

#[test]
fn names_a_file_that_cannot_be_read() {
    for path in ["missing.pcap", "tests"] {
        let error = decode(&[], &[path]).1.unwrap();
        assert!(error.starts_with(&format!("error: {path:?}: ")), "{error}");
    }
}

#[test]
fn reads_each_link_type() {
    let ip = segments(&publish(b"hi"), 100);
    let vlan = [&[0; 12][..], &[0x81, 0, 0, 7, 8, 0]].concat();
    for (link, header) in [(0, vec![2, 0, 0, 0]), (108, vec![0, 0, 0, 2]), (1, vlan)] {
        // Ethernet pads short packets.
        let wrap = |packet: &Vec<u8>| [&header[..], packet, &[0; 6]].concat();
        let packets: Vec<_> = ip.iter().map(wrap).collect();
        assert_eq!(
            decode(&pcap(link, &packets), &[]),
            decode(&pcap(101, &ip), &[])
        );
    }
    let (_, error) = decode(&pcap(105, &ip), &[]);
    assert!(error.unwrap().contains("link type 105"));
}

#[test]
fn reads_each_tunnel() {
    let ethernet = &[&[0; 12][..], &[8, 0]].concat()[..];
    let udp = |port: u16| [9, port, 0, 0].map(u16::to_be_bytes).concat();
    let tunnels: [(&str, u8, &[&[u8]]); 9] = [
        (
            "VXLAN",
            17,
            &[&udp(8472), b"\x08\0\0\0\0\0\x01\0", ethernet],
        ),
        ("VXLAN-GPE", 17, &[&udp(4790), b"\x0c\0\0\x01\0\0\x01\0"]),
        (
            "Geneve",
            17,
            &[&udp(6081), b"\x02\0\x65\x58", &[0; 12], ethernet],
        ),
        ("IP in IP", 4, &[]),
        ("GRE", 47, &[b"\xa0\0\x08\0", &[0; 8]]),
        ("ERSPAN 1", 47, &[b"\0\0\x88\xbe", ethernet]),
        ("ERSPAN 2", 47, &[b"\x10\0\x88\xbe", &[0x10; 12], ethernet]),
        ("ERSPAN 3", 47, &[b"\0\0\x22\xeb", &[0x20; 12], ethernet]),
        ("ERSPAN 3+", 47, &[b"\0\0\x22\xeb", &[0x21; 20], ethernet]),
    ];
    for (name, protocol, headers) in tunnels {
        let wrap = |inner: Vec<u8>| {
            let (payload, mut outer) = ([headers.concat(), inner].concat(), Vec::new());
            let builder = PacketBuilder::ipv4([192, 0, 2, 1], [192, 0, 2, 2], 64);
            builder
                .write(&mut outer, IpNumber(protocol), &payload)
                .unwrap();
            outer
        };
        let packets = segments(&publish(b"hi"), 20).into_iter();
        let packets: Vec<_> = packets.map(wrap).map(wrap).collect();
        assert_eq!(
            lines(&packets),
            [&[ADDRESSES][..], &PUBLISH].concat(),
            "{name}"
        );
    }
}

#[test]
fn reads_rotated_files_as_one_capture() {
    let packets = segments(&publish(b"hi"), 10);
    let whole = decode(&pcap(101, &packets), &[]);
    let files = [0, 2, 4].map(|first| pcap_with(101, first, 999, &packets[first as usize..][..2]));
    assert_eq!(decode(&files.concat(), &[]), whole);

    let paths = [0, 1, 2, 3].map(|number| format!("{}/ring{number}", env!("CARGO_TARGET_TMPDIR")));
    let paths = paths.each_ref().map(String::as_str);
    for (path, file) in paths.iter().zip([&files[2], &vec![], &files[0], &files[1]]) {
        std::fs::write(path, file).unwrap();
    }
    assert_eq!(decode(b"", &paths), whole);
    // No shell expands these, as on Windows.
    let pattern = |name: &str| format!("{}/{name}", env!("CARGO_TARGET_TMPDIR"));
    assert_eq!(decode(b"", &[&pattern("ring?")]), whole);
    assert_eq!(decode(b"", &[&pattern("rin*0"), paths[2], paths[3]]), whole);
    let (_, error) = decode(b"", &[&pattern("no-ring*")]);
    assert!(error.unwrap().contains("no-ring*"));

    std::fs::write(paths[2], [&files[0][..], b"rest"].concat()).unwrap();
    let (output, error) = decode(b"", &paths);
    assert_eq!(output, whole.0);
    assert!(error.unwrap().contains("ring2\": the capture is cut off"));
}

#[test]
fn shows_the_method_and_the_cause_of_a_cut_close() {
    let close = channel::Close {
        reply_code: ReplyCode::NOT_FOUND,
        reply_text: short!("no \x1b exchange"),
        ..Default::default()
    };
    let mut wire = Vec::new();
    frame::encode_method(3, &close, &mut wire).unwrap();
    // Each of them follows bytes that are missing.
    let packets = [0, 500].map(|offset| packet(BROKER, offset, None, &wire));
    let capture = pcap_with(101, 0, 40 + 14 + 7, &packets);
    let (output, _) = decode(&capture, &[]);
    let line = r#"channel 3  cut method="channel.close" reply_code=404 reply_text="no \u{1b} ex…""#;
    assert_eq!(output.matches(line).count(), 2, "{output}");
    let (output, _) = decode(&capture, &["--summary"]);
    assert!(output.contains("channel-closed reply_code=404"), "{output}");
}

#[test]
fn bears_repeated_and_reordered_segments() {
    let stream = publish(b"hi");
    let mut packets = segments(&stream, 5);
    packets[1..].reverse();
    packets.insert(4, packet(CLIENT, 12, None, &stream[12..33]));
    packets.extend(segments(&stream, 7));
    assert_eq!(lines(&packets), [&[ADDRESSES][..], &PUBLISH].concat());
}

#[test]
fn a_reply_comes_after_its_request() {
    let (stream, mut ack) = (publish(b"hi"), Vec::new());
    frame::encode_method(1, &basic::Ack::default(), &mut ack).unwrap();
    let reply = packet(BROKER, 0, Some(stream.len()), &ack);
    let printed = lines(&[syn(), reply, packet(CLIENT, 0, Some(0), &stream)]);
    assert_eq!(printed[1..4], PUBLISH);
    assert_eq!(printed[4..], ["1 broker basic.ack delivery_tag=0"]);
}

/// The body of the first message is two whole messages, and ends like a heartbeat.
#[test]
fn finds_the_next_frame_and_invents_none() {
    let body = [
        &publish(b"no")[..],
        &publish(b"no"),
        &[0, 8, 0, 0, 0, 0, 0, 0],
    ]
    .concat();
    let first = publish(&body);
    let (stream, end) = ([&first[..], &publish(b"hi")].concat(), first.len());
    // At the heartbeat itself, nothing is left that could tell it from a true one.
    for start in (40..end).filter(|&start| start != end - 8) {
        let skipped = format!("1 client skipped bytes={} missing=0", end - start);
        let printed = lines(&[packet(CLIENT, 0, None, &stream[start..])]);
        assert_eq!(printed, [&[ADDRESSES, &skipped][..], &PUBLISH].concat());
    }
    // The body frame begins at 39. The gap takes a part of its header, or of its payload.
    for lost in 4..end / 10 {
        let mut packets = segments(&stream, 10);
        packets.remove(1 + lost);
        let skipped = format!("1 client skipped bytes={} missing=10", end - 39);
        assert_eq!(lines(&packets)[3..], [&[&*skipped][..], &PUBLISH].concat());
    }
}

#[test]
fn a_short_snapshot_length_is_a_gap() {
    let first = publish(&[0; 100]);
    let mut cut = packet(CLIENT, 0, None, &first);
    cut.truncate(cut.len() - 60);
    let next = packet(CLIENT, first.len() as isize, None, &publish(b"hi"));
    for (packets, frames) in [(vec![cut.clone()], 2), (vec![cut, next], 5)] {
        let mut file = pcap(101, &packets);
        // The last byte of the first record's length on the wire.
        file[39] += 60;
        let (output, _) = decode(&file, &[]);
        assert!(output.contains("skipped bytes=108 missing=60"), "{output}");
        assert_eq!(output.lines().count(), 2 + frames);
    }
}

#[test]
fn goes_on_after_a_violation() {
    let stream = [&publish(b"hi")[..], b"\x09garbage\xce", &publish(b"hi")].concat();
    let printed = lines(&segments(&stream, 20));
    assert!(printed[4].contains("error text=\"unknown frame type 9"));
    assert_eq!(printed[5], "1 client skipped bytes=9 missing=0");
    assert_eq!(printed[6..], PUBLISH);
}

#[test]
fn keeps_the_frames_after_a_wrong_end_or_a_large_frame() {
    let mut wrong_end = publish(b"hi");
    *wrong_end.last_mut().unwrap() = 0;
    for (invalid, skipped) in [(wrong_end, 10), (publish(&[0; 5000]), 5008)] {
        let stream = [&invalid[..], &invalid, &publish(b"hi")].concat();
        let capture = pcap(101, &segments(&stream, 20));
        let (printed, _) = decode(&capture, &["--frame-max", "4096"]);
        let count = |text: &str| printed.matches(text).count();
        assert_eq!(
            (count("basic.publish"), count(" error ")),
            (3, 2),
            "{printed}"
        );
        assert_eq!(count(&format!("skipped bytes={skipped} ")), 2, "{printed}");
    }
}

#[test]
fn names_tls_and_ignores_other_traffic() {
    let hello = b"\x16\x03\x01\x00\x04\x01\x00\x00\x00";
    let tls = r#"1 client tls text="the connection is encrypted with TLS""#;
    assert_eq!(lines(&segments(hello, 100)), [ADDRESSES, tls]);
    assert!(decode(hello, &[]).1.unwrap().contains("TLS"));
    assert_eq!(lines(&segments(b"GET / HTTP/1.1\r\n\r\n", 100)), [""; 0]);
}

#[test]
fn names_other_versions_of_amqp() {
    let notes = |stream: &[u8], arguments: &[&str]| {
        let mut child = start(arguments);
        let capture = pcap(101, &segments(stream, 100));
        child.stdin.take().unwrap().write_all(&capture).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success());
        String::from_utf8(output.stderr).unwrap()
    };
    for (header, name) in [
        (b"AMQP\0\x01\0\0", "AMQP 1.0,"),
        (b"AMQP\x03\x01\0\0", "AMQP 1.0,"),
        (b"AMQP\x01\x01\0\x0a", "AMQP 0-10,"),
    ] {
        let stream = [&header[..], b"\0\0\0\x08\x02\0\0\0"].concat();
        assert!(notes(&stream, &[]).contains(name));
        assert!(notes(&stream, &["--summary"]).contains(name));
        assert!(decode(&stream, &[]).1.unwrap().contains(name));
        assert_eq!(decode(header, &[]).1, None);
    }
    for header in [b"AMQP\0\0\x09\x01", b"AMQP\x01\x01\0\x09"] {
        let stream = [&header[..], &publish(b"hi")].concat();
        assert_eq!(notes(&stream, &[]), "");
        assert_eq!(lines(&segments(&stream, 100))[2..], PUBLISH);
        // Without the SYN, or behind bytes that are no frame, the header has to be searched for.
        assert_eq!(lines(&segments(&stream, 100)[1..])[2..], PUBLISH);
        let balanced = [b"HELLO\r\n", &stream[..]].concat();
        assert!(lines(&segments(&balanced, 100)).ends_with(&PUBLISH.map(String::from)));
    }
}

#[test]
fn a_damaged_capture_gets_an_error_after_what_could_be_read() {
    for name in ["any-ipv6.pcap", "any-ipv4.pcapng"] {
        let whole = recorded(name);
        let (all, _) = decode(&whole, &[]);
        for (tail, fault) in [
            (&[1; 3][..], "cut off"),
            (&[0x7f; 40], "damaged"),
            (&[0; 40], "damaged"),
        ] {
            let (output, error) = decode(&[&whole, tail].concat(), &[]);
            let error = error.unwrap();
            assert_eq!(output, all);
            assert!(error.contains(fault), "{error}");
            assert!(error.contains(&format!("at offset {}", whole.len())));
        }
    }
}

#[test]
fn a_block_of_any_kind_that_is_shorter_than_its_frame_is_damage() {
    let whole = recorded("any-ipv4.pcapng");
    for kind in [1, 3, 4, 6, 0x8000_0001_u32] {
        for length in [4_u32, 8, 11] {
            let block = [kind, length, length].map(u32::to_le_bytes).concat();
            let (_, error) = decode(&[&whole[..], &block].concat(), &[]);
            let fault = format!("at offset {} is malformed", whole.len());
            assert!(error.unwrap().contains(&fault), "{kind:#x}, {length}");
        }
    }
}

#[test]
fn names_input_that_was_packed_or_saved_as_text() {
    for (start, cause) in [
        (&b"\x1f\x8b\x08\0\0\0\0\0"[..], "compressed"),
        (b"\xff\xfe\xd4\0", "saved as text"),
        (b"\r\n\r\r\r\n", "line ends"),
        (b"00000000: 414d 5150 0000 0901  AMQP....", "hex dump"),
        (b"AMQ", "ends at offset 3"),
    ] {
        assert!(decode(start, &[]).1.unwrap().contains(cause));
    }
}

#[test]
fn forgets_the_oldest_of_too_many_connections() {
    let mut packets = segments(&publish(b"hi"), 100);
    packets.extend((0..16_384).map(|port| packet([port, 1], -1, None, &[])));
    assert!(lines(&packets)[4].starts_with("1 client forgotten"));
}

/// The input stays open, so only the limit on memory, or the pause, can end the wait.
#[test]
fn prints_a_live_capture_before_its_end() {
    let stream = [publish(b"hi"), publish(b"hi"), publish(&vec![0; 5 << 20])].concat();
    let mut gap = segments(&stream, 60_000);
    gap[1] = packet(CLIENT, 49, None, &stream[49..60_000]);
    // The broker still waits for the first message.
    gap.insert(1, packet(BROKER, 0, Some(0), &[]));
    for packets in [gap, vec![packet(CLIENT, 0, None, &stream[..49])]] {
        let mut child = start(&[]);
        let mut input = child.stdin.take().unwrap();
        input.write_all(&pcap(101, &packets)).unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send(output.any(|line| line.unwrap().contains("hi"))));
        let printed = receiver.recv_timeout(std::time::Duration::from_secs(60));
        drop(input);
        child.wait().unwrap();
        assert_eq!(printed, Ok(true));
    }
}
