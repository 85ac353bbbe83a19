//! Checks how much decoding and encoding allocate. Allocations are counted for the whole process, so this test must run
//! without a test harness or other threads.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

#[cfg(feature = "observer")]
mod observer;

use std::alloc::System;

use amqp_codec::basic::{self, Properties};
use amqp_codec::{
    Assembler, Content, ContentHeader, Frame, Limits, Method, RawFrame, ShortStr, Table, Value,
    connection, content, queue, short, table,
};
use bytes::Bytes;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Runs `work` and returns `((allocations, bytes allocated), result)`. Reallocations count as allocations, and freed
/// bytes are not subtracted.
fn allocations<T>(work: impl FnOnce() -> T) -> ((usize, usize), T) {
    let region = Region::new(ALLOCATOR);
    let result = work();
    let stats = region.change();
    (
        (
            stats.allocations + stats.reallocations,
            stats.bytes_allocated,
        ),
        result,
    )
}

fn main() {
    // cargo-nextest asks each program for its tests, and then for those that are ignored.
    let has = |option: &str| std::env::args().any(|argument| argument == option);
    if has("--ignored") {
        return;
    }
    if has("--list") {
        return println!("allocations: test");
    }
    decoding_allocates_nothing();
    encoding_into_a_buffer_with_room_allocates_nothing();
    assembling_a_small_content_allocates_once();
    content_from_small_allocates_once();
    a_large_body_is_copied_only_if_it_comes_in_pieces();
    scratch_space_is_kept_up_to_16_kib();
    announced_sizes_reserve_nothing();
    a_skipped_body_allocates_nothing();
    #[cfg(feature = "observer")]
    observer::entries_bound_the_memory();
}

fn decoding_allocates_nothing() {
    let limits = Limits::default();
    let capabilities = table! { "publisher_confirms" => true, "basic.nack" => true };
    let start = connection::Start {
        server_properties: table! { "product" => "RabbitMQ", "capabilities" => capabilities },
        ..Default::default()
    };
    let declare = queue::Declare {
        arguments: table! { "x-max-length" => 10 },
        ..Default::default()
    };
    let deliver = basic::Deliver {
        consumer_tag: short!("tag"),
        routing_key: short!("key"),
        ..Default::default()
    };
    let properties = Properties {
        message_id: Some(short!("id")),
        headers: Some(table! { "a" => 1, "b" => "text" }.into()),
        ..Properties::EMPTY
    };
    let header = ContentHeader {
        class_id: 60,
        body_size: 5,
        properties,
    };
    let mut wire = Vec::new();
    for method in [Method::from(start), declare.into(), deliver.into()] {
        Frame::Method { channel: 1, method }
            .encode(&mut wire)
            .unwrap();
    }
    Frame::Header { channel: 1, header }
        .encode(&mut wire)
        .unwrap();
    Frame::Body {
        channel: 1,
        payload: b"hello",
    }
    .encode(&mut wire)
    .unwrap();

    let (counts, frames) = allocations(|| {
        let (mut rest, mut frames) = (&wire[..], 0);
        while let Some((raw, len)) = RawFrame::parse(rest, &limits).unwrap() {
            rest = &rest[len..];
            frames += 1;
            match raw.decode(&limits).unwrap() {
                Frame::Header { header, .. } => {
                    let headers = header.properties.headers(&limits).unwrap().unwrap();
                    assert_eq!(headers.get_str("b"), Some("text"));
                }
                Frame::Method {
                    method: Method::ConnectionStart(start),
                    ..
                } => {
                    let capabilities = start.server_properties.get_table("capabilities").unwrap();
                    assert_eq!(capabilities.get_bool("basic.nack"), Some(true));
                }
                _ => {}
            }
        }
        frames
    });
    assert_eq!((counts, frames), ((0, 0), 5));
}

fn encoding_into_a_buffer_with_room_allocates_nothing() {
    let publish = basic::Publish {
        routing_key: short!("key"),
        ..Default::default()
    };
    let owned = ShortStr::try_from(String::from("id")).unwrap();
    let (counts, ()) = allocations(|| {
        let copy = owned.clone();
        assert_eq!(copy, owned);
    });
    assert_eq!(counts, (0, 0));
    let properties = Properties {
        message_id: Some(owned),
        ..Properties::EMPTY
    };
    let mut wire = Vec::with_capacity(1000);
    let (counts, ()) = allocations(|| {
        content::encode(1, &publish, &properties, b"hello", 4096, &mut wire).unwrap();
    });
    assert_eq!(counts, (0, 0));
}

/// Assembles a message from body frames of up to `piece` bytes. Returns the allocation counts and the message.
fn assemble(
    assembler: &mut Assembler<u64>,
    body: &Bytes,
    piece: usize,
) -> ((usize, usize), Content<u64>) {
    let properties = Properties {
        message_id: Some(short!("0123456789")),
        ..Properties::EMPTY
    };
    let header = ContentHeader {
        class_id: 60,
        body_size: body.len() as u64,
        properties,
    };
    let mut payload = Vec::new();
    header.encode(&mut payload).unwrap();
    allocations(|| {
        assembler.start(7, &[b"tag", b"exchange", b"key"]).unwrap();
        let mut done = assembler
            .header(&header, &payload, &Limits::default())
            .unwrap();
        for piece in body.chunks(piece) {
            assert!(done.is_none());
            done = assembler.body(piece, Some(body)).unwrap();
        }
        done.unwrap()
    })
}

/// The size of the head, which is what `assemble` stores besides the body: three strings (3 + 8 + 3 bytes), the
/// property flags (2) and the message id (1 + 10).
const HEAD_LEN: usize = 14 + 13;

fn assembling_a_small_content_allocates_once() {
    let mut assembler = Assembler::new();
    for len in [1000, 0, 1, 16, 1000] {
        let body = Bytes::from(vec![b'x'; len]);
        for piece in [4096, 300] {
            // The first call grows the assembler's scratch buffer, so that the measured call can reuse it.
            assemble(&mut assembler, &body, piece);
            let (counts, content) = assemble(&mut assembler, &body, piece);
            assert_eq!(counts, (1, HEAD_LEN + len), "{len} in pieces of {piece}");
            assert_eq!(content.body(), body);
            let (counts, body) = allocations(|| content.into_body());
            assert_eq!((counts, body.len()), ((0, 0), len));
        }
    }
}

fn content_from_small_allocates_once() {
    // The header has class 60, weight 0, a body size of 16 and no properties.
    let header = [&[0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 16, 0, 0][..]].concat();
    let (counts, content) = allocations(|| {
        let whole = content::SmallContent::new(&header, &[b'x'; 16], &Limits::default()).unwrap();
        Content::from_small(7, &[b"tag", b"exchange", b"key"], &whole)
    });
    assert_eq!(counts, (1, 14 + 2 + 16));
    assert_eq!(content.body(), [b'x'; 16]);
}

fn a_large_body_is_copied_only_if_it_comes_in_pieces() {
    let mut assembler = Assembler::new();
    let body = Bytes::from(vec![b'x'; 100_000]);
    assemble(&mut assembler, &body, usize::MAX);
    let (counts, content) = assemble(&mut assembler, &body, usize::MAX);
    // One allocation holds the head, and the other holds the `Bytes` that refers to the body.
    let size = HEAD_LEN + size_of::<Bytes>();
    assert_eq!(counts, (2, size), "a slice of the buffer, not a copy");
    assert_eq!(content.body(), body);
    // A body that arrives in several frames is copied. Its buffer is allocated three times: with 20,000, 60,000 and
    // 100,000 bytes. The other two allocations hold the head and the `Bytes` that refers to the body.
    let (counts, content) = assemble(&mut assembler, &body, 10_000);
    assert_eq!(content.into_body().len(), 100_000);
    assert_eq!(counts.0, 3 + 1 + 1);
    assert!(counts.1 < HEAD_LEN + 300_000, "{counts:?}");
}

fn scratch_space_is_kept_up_to_16_kib() {
    // The size of the content without `text`: `b"key"` (3 bytes), flags (2), table length (4), table key (2), value
    // type (1) and value length (4).
    const OVERHEAD: usize = 3 + 2 + (4 + 2 + 1 + 4);
    for (len, kept) in [(100, true), (16_384, true), (16_385, false)] {
        let mut assembler = Assembler::new();
        let text = "x".repeat(len - OVERHEAD);
        let properties = Properties {
            headers: Some(Table::from([(short!("k"), Value::from(text.as_str()))]).into()),
            ..Properties::EMPTY
        };
        let header = ContentHeader {
            class_id: 60,
            body_size: 0,
            properties,
        };
        let mut payload = Vec::new();
        header.encode(&mut payload).unwrap();
        let mut cost = || {
            let (counts, content) = allocations(|| {
                assembler.start((), &[b"key"]).unwrap();
                assembler.header(&header, &payload, &Limits::default())
            });
            assert_eq!(content.unwrap().unwrap().size(), len);
            counts.0
        };
        cost();
        assert_eq!(cost() == 1, kept, "{len}");
    }
}

fn announced_sizes_reserve_nothing() {
    let limits = Limits::default()
        .frame_max(u32::MAX)
        .method_frame_max(u32::MAX)
        .body_max(u64::MAX);
    let (counts, ()) = allocations(|| {
        // Each input announces a length of 4 GiB: a frame, a long string, a table, a nested table and a headers table.
        let huge = b"\x01\x00\x01\xff\xff\xff\xf7\x00\x0a";
        assert_eq!(RawFrame::parse(huge, &limits), Ok(None));
        assert!(Method::decode(b"\x00\x0a\x00\x14\xff\xff\xff\xff", &limits).is_err());
        assert!(Method::decode(b"\x00\x0a\x00\x0b\xff\xff\xff\xff", &limits).is_err());
        assert!(Table::decode(b"\x01kF\xff\xff\xff\xff", &limits).is_err());
        assert!(Properties::decode(b"\x20\x00\xff\xff\xff\xff").is_err());
    });
    assert_eq!(counts, (0, 0));

    // The header announces 8 EiB. Memory is only allocated for received bytes.
    let header = ContentHeader {
        class_id: 60,
        body_size: 1 << 63,
        ..Default::default()
    };
    let mut payload = Vec::new();
    header.encode(&mut payload).unwrap();
    let mut assembler = Assembler::new();
    let (counts, ()) = allocations(|| {
        assembler.start((), &[]).unwrap();
        assert!(
            assembler
                .header(&header, &payload, &limits)
                .unwrap()
                .is_none()
        );
        assert!(assembler.body(&[b'x'; 1000], None).unwrap().is_none());
    });
    assert!(counts.1 <= 4000, "{counts:?}");

    // Validating a deeply nested table allocates less than 16 times the table's size.
    let mut deep = Value::Void;
    for _ in 0..200 {
        deep = Value::Array([deep].into_iter().collect());
    }
    let deep = Table::from([(short!("k"), deep)]);
    let limits = limits.table_depth(1000);
    let (counts, result) = allocations(|| Table::decode(deep.as_bytes(), &limits).is_ok());
    assert!(
        result && counts.1 < 16 * deep.as_bytes().len(),
        "{counts:?}"
    );
}

fn a_skipped_body_allocates_nothing() {
    let header = ContentHeader {
        body_size: 1 << 30,
        ..Default::default()
    };
    let mut assembler = Assembler::new();
    assembler.start((), &[]).unwrap();
    assert_eq!(assembler.skip(&header, &[]).unwrap().body(), b"");
    let frame = vec![0; 1 << 20];
    let (allocated, ()) = allocations(|| {
        for _ in 0..1 << 10 {
            assert!(assembler.is_skipping());
            assert!(assembler.body(&frame, None).unwrap().is_none());
        }
    });
    assert_eq!((allocated, assembler.is_idle()), ((0, 0), true));
}
