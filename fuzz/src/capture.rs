//! The reader of captures, as `amqp-decode` uses it.

use amqp_capture::{Error, Event, Kind, ProxyHeader, Reader};
use amqp_codec::{Limits, ProtocolHeader};

/// The flags of a TCP segment.
const SYN: u8 = 2;
const PUSH: u8 = 8;

/// The input is a pcap or pcapng file. Its events and its error are the same however it is cut into reads, each
/// connection begins with its addresses, and no more bytes are in frames than in the file.
///
/// An input that begins with `<stream>` has a segment size and the bytes of a client instead.
pub fn capture(input: &[u8]) {
    if let Some([size, stream @ ..]) = input.strip_prefix(b"<stream>") {
        return client_stream(stream, 1 + usize::from(*size));
    }
    let small = 1 + input.len() % 97;
    assert_eq!(read(input, usize::MAX), read(input, small));
}

/// A PROXY header changes no event. Before a protocol header, it also takes the place of the SYN.
fn client_stream(stream: &[u8], size: usize) {
    let events = |segments: &[Segment<'_>]| read(&pcap(segments), usize::MAX);
    let whole = segments(stream, size, 0);
    let with_syn = events(&whole);
    let without_syn = events(&whole[1..]);

    let ProxyHeader::Complete(length) = ProxyHeader::parse(stream) else {
        return;
    };
    assert_eq!(
        ProxyHeader::parse(&stream[..length - 1]),
        ProxyHeader::Incomplete
    );
    let rest = &stream[length..];
    if ProxyHeader::parse(rest) == ProxyHeader::Absent {
        assert_eq!(with_syn, events(&segments(stream, size, length)));
    }
    if ProtocolHeader::parse(rest).is_some() {
        assert_eq!(without_syn, with_syn);
    }
}

struct Segment<'a> {
    flags: u8,
    sequence: usize,
    bytes: &'a [u8],
}

/// A SYN, and the stream from `start` on. The segments end at multiples of `size`.
fn segments(stream: &[u8], size: usize, start: usize) -> Vec<Segment<'_>> {
    let mut segments = vec![Segment {
        flags: SYN,
        sequence: start,
        bytes: &[],
    }];
    let mut offset = start;
    while offset < stream.len() {
        let end = (offset + 1).next_multiple_of(size).min(stream.len());
        segments.push(Segment {
            flags: PUSH,
            sequence: offset + 1,
            bytes: &stream[offset..end],
        });
        offset = end;
    }
    segments
}

/// A capture of raw IPv4, whose packets all have the time 0.
fn pcap(segments: &[Segment<'_>]) -> Vec<u8> {
    let header = [0xa1b2_c3d4, 0x0002_0004, 0, 0, 1 << 18, 101];
    let mut file = header.map(u32::to_be_bytes).concat();
    for segment in segments {
        let length = 40 + segment.bytes.len() as u32;
        let record = [0, 0, length, length];
        let ip = [
            0x4500_0000 | length,
            0,
            0x4006_0000,
            0x7f00_0001,
            0x7f00_0001,
        ];
        // The client has the lower port, so that the ports mislead about the roles.
        let ports = 2000 << 16 | 40_000;
        let flags = u32::from_be_bytes([0x50, segment.flags, 0xff, 0xff]);
        let tcp = [ports, segment.sequence as u32, 0, flags, 0];
        let words = record.into_iter().chain(ip).chain(tcp);
        file.extend(words.flat_map(u32::to_be_bytes));
        file.extend(segment.bytes);
    }
    file
}

fn read(input: &[u8], size: usize) -> (Vec<String>, Result<(), Error>) {
    let (mut events, mut connections, mut framed) = (Vec::new(), 0, 0);
    let mut sink = |event: Event<'_>| {
        match event.kind {
            Kind::Addresses { .. } if event.connection == connections + 1 => connections += 1,
            Kind::Frame(frame) => framed += frame.encoded_len(),
            Kind::Cut(start) => framed += start.payload.len(),
            Kind::Skipped { bytes, missing } => assert!(bytes > 0 && missing <= bytes),
            _ => {}
        }
        assert!((1..=connections).contains(&event.connection));
        events.push(format!("{event:?}"));
    };
    let mut reader = Reader::new(Limits::default());
    let mut reads = input.chunks(size);
    let read = reads.try_for_each(|bytes| reader.read(bytes, &mut sink));
    let finished = reader.end_file();
    reader.finish(&mut sink);
    assert!(framed <= input.len());
    (events, read.and(finished))
}
