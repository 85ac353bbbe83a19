//! The reader of captures, as `amqp-decode` uses it.

use amqp_capture::{Error, Event, Kind, Reader};
use amqp_codec::Limits;

/// The input is a pcap or pcapng file. Its events and its error are the same however it is cut into reads, each
/// connection begins with its addresses, and no more bytes are in frames than in the file.
pub fn capture(input: &[u8]) {
    let small = 1 + input.len() % 97;
    assert_eq!(read(input, usize::MAX), read(input, small));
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
