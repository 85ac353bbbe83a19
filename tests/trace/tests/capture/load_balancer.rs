//! Connections that begin with a header of the PROXY protocol.

use amqp_capture::{Event, Kind, Reader};
use amqp_codec::Limits;

use super::proxy_headers::{self, LINE, TLS_HELLO};
use super::*;

const AMQP: &[u8] = b"AMQP\0\0\x09\x01";
const AMQP_LINE: &str = r#"1 client protocol-header version="0 0 9 1""#;

/// The client's stream: a header, and then AMQP with one message.
fn behind(header: &[u8]) -> Vec<u8> {
    [header, AMQP, &publish(b"hi")].concat()
}

/// The lines for that stream, with `notes` before the protocol header.
fn expected<'a>(notes: &[&'a str]) -> Vec<&'a str> {
    [&[ADDRESSES], notes, &[AMQP_LINE], &PUBLISH].concat()
}

fn skipped(bytes: usize, missing: usize) -> String {
    format!("1 client skipped bytes={bytes} missing={missing}")
}

#[test]
fn skips_the_header_with_and_without_the_syn() {
    for header in proxy_headers::all() {
        for size in [1, header.len().min(60_000), 60_000] {
            let packets = segments(&behind(&header), size);
            assert_eq!(lines(&packets), expected(&[]), "{size}");
            assert_eq!(lines(&packets[1..]), expected(&[]), "{size}");
        }
    }
}

/// Nothing waits for the end of the capture, however late the second part comes.
#[test]
fn waits_for_the_rest_of_a_header_that_is_split_at_any_byte() {
    for header in proxy_headers::short() {
        // After a second, the search for frames would find those in a TLV.
        let has_frames = header.ends_with(&[frame::FRAME_END]);
        let delay_micros = if has_frames { 1000 } else { 60_000_000 };
        let stream = [&header, AMQP].concat();
        for split in 1..stream.len() {
            let first = [syn(), packet(CLIENT, 0, None, &stream[..split])];
            let second = [packet(CLIENT, split as isize, None, &stream[split..])];
            let late = pcap_with(101, delay_micros, 1 << 18, &second);
            for first in [&first[..], &first[1..]] {
                let capture = [&pcap(101, first), &late[..]].concat();
                let mut events = Vec::new();
                let mut sink = |event: Event<'_>| match event.kind {
                    Kind::Addresses { .. } => events.push("addresses"),
                    Kind::ProtocolHeader(_) => events.push("protocol header"),
                    _ => events.push("other"),
                };
                Reader::new(Limits::default())
                    .read(&capture, &mut sink)
                    .unwrap();
                assert_eq!(events, ["addresses", "protocol header"], "{split}");
            }
        }
    }
}

/// The clocks of a merged capture can differ by more than the time that a segment waits.
#[test]
fn skips_a_header_that_comes_after_its_answer() {
    let stream = behind(LINE);
    let answer = packet(BROKER, 0, Some(stream.len()), &publish(b"hi"));
    let late = segments(&stream, 1000).split_off(1);
    let capture = [
        pcap(101, &[syn(), answer]),
        pcap_with(101, 60_000_000, 1 << 18, &late),
    ];
    let (output, _) = decode(&capture.concat(), &[]);
    assert!(output.contains("protocol-header"), "{output}");
    assert!(
        !output.contains("skipped") && !output.contains("error"),
        "{output}"
    );
}

#[test]
fn the_header_shows_the_client_of_tls() {
    let tls = r#"1 client tls text="the connection is encrypted with TLS""#;
    for header in proxy_headers::short() {
        for size in [header.len(), 1000] {
            let packets = segments(&[&header, TLS_HELLO].concat(), size);
            assert_eq!(lines(&packets), [ADDRESSES, tls]);
            assert_eq!(lines(&packets[1..]), [ADDRESSES, tls]);
        }
    }
}

#[test]
fn a_health_check_is_other_traffic() {
    for header in proxy_headers::short() {
        assert_eq!(lines(&segments(&header, 1000)), [""; 0]);
    }
}

#[test]
fn a_second_header_is_reported() {
    for header in proxy_headers::short() {
        let packets = segments(&behind(&[&header, LINE].concat()), header.len());
        assert_eq!(lines(&packets), expected(&[&skipped(LINE.len(), 0)]));
    }
}

#[test]
fn a_malformed_header_is_reported() {
    for start in [proxy_headers::malformed(), vec![b"P".to_vec()]].concat() {
        let packets = segments(&behind(&start), 10);
        let skipped = skipped(start.len(), 0);
        assert_eq!(lines(&packets), expected(&[&skipped]));
        assert_eq!(lines(&packets[1..]), expected(&[&skipped]));
    }
}

#[test]
fn a_header_with_a_gap_is_reported() {
    let header = proxy_headers::padded(&[0; 100]);
    let mut packets = segments(&behind(&header), 20);
    packets.remove(3);
    assert_eq!(lines(&packets), expected(&[&skipped(header.len(), 20)]));
}

#[test]
fn a_header_from_the_broker_is_reported() {
    let printed = lines(&[syn(), packet(BROKER, 0, None, &behind(LINE))]);
    assert_eq!(
        printed[..2],
        [ADDRESSES, "1 broker skipped bytes=43 missing=0"]
    );
}

#[test]
fn a_capture_may_begin_at_a_body_that_looks_like_a_header() {
    let stream = [LINE, &[frame::FRAME_END], &publish(b"hi")].concat();
    let printed = lines(&[packet(CLIENT, 0, None, &stream)]);
    assert_eq!(
        printed,
        [&[ADDRESSES, &skipped(LINE.len() + 1, 0)][..], &PUBLISH].concat()
    );
}

#[test]
fn the_summary_is_the_same_with_a_header() {
    let summary = |header: &[u8]| {
        let capture = pcap(101, &segments(&behind(header), 1000));
        decode(&capture, &["--summary", "--json"])
    };
    for header in proxy_headers::short() {
        assert_eq!(summary(&header), summary(b""));
    }
}
