//! Tests with malformed and malicious input.

use amqp_codec::basic::Properties;
use amqp_codec::content::Announced;
use amqp_codec::{
    ContentHeader, DecodeErrorKind, Frame, Limits, Method, RawFrame, RawTable, Table, frame,
};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::reached::Reached;
use crate::strategies::{self, encoded_frame, nearly};

/// Returns the bytes of `levels` nested tables (tag `F`) or arrays (tag `A`). Each level contains only the next level,
/// and the innermost level is empty.
fn nested(levels: usize, tag: u8) -> Vec<u8> {
    let entry = |inner: usize| {
        let key: &[u8] = if tag == b'F' { b"\0" } else { b"" };
        [key, &[tag], &(inner as u32).to_be_bytes()].concat()
    };
    let entry_len = entry(0).len();
    let mut content = Vec::new();
    for level in (0..levels).rev() {
        content.extend(entry(level * entry_len));
    }
    // The result is always a table, so the outermost array needs a key.
    match tag {
        b'F' => content,
        _ => [b"\0", &content[..]].concat(),
    }
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    for tag in *b"FA" {
        let deep = nested(100_000, tag);
        let error = Table::decode(&deep, &Limits::default()).unwrap_err();
        assert_eq!(error.kind, DecodeErrorKind::TableTooDeep(64));
        // Checking, comparing and printing do not recurse, even with the highest limit.
        let limits = Limits::default()
            .table_depth(u16::MAX)
            .table_entries(u32::MAX);
        let error = Table::decode(&deep, &limits).unwrap_err();
        assert_eq!(error.kind, DecodeErrorKind::TableTooDeep(u16::MAX));
        let deep = nested(65_000, tag);
        let table = Table::decode(&deep, &limits).unwrap();
        assert!(format!("{table:?}").len() < 200);
        assert!(!table.has_non_finite());
        let mut other = table.clone();
        other.extend([(amqp_codec::short!(""), 1)]);
        assert!(table.eq_as_map(&other), "a duplicate key is ignored");
        assert!(table.contains_as_map(&other, &[]));
        let mut deeper = Table::EMPTY;
        deeper.insert("", table.get("").unwrap()).unwrap();
        assert_eq!(deeper, table);
    }
}

#[test]
fn depth_limit_is_exact() {
    for tag in *b"FA" {
        // The innermost table or array does not count towards the depth, because it is empty.
        let limits = Limits::default();
        assert!(Table::decode(&nested(64, tag), &limits).is_ok());
        let error = Table::decode(&nested(65, tag), &limits).unwrap_err();
        assert_eq!(error.kind, DecodeErrorKind::TableTooDeep(64));
    }
}

#[test]
fn poison_headers_pass_through() {
    let limits = Limits::default().frame_max(131_072);
    for poison in [
        nested(10_000, b'A'),
        b"\x01kU\0".to_vec(),
        b"\xff".to_vec(),
        vec![0; 5000],
    ] {
        let headers = Some(RawTable::from_bytes(&poison));
        let properties = Properties {
            headers,
            priority: Some(1),
            ..Properties::EMPTY
        };
        let header = ContentHeader {
            class_id: 60,
            body_size: 1,
            properties,
        };
        let mut bytes = Vec::new();
        Frame::Header { channel: 1, header }
            .encode(&mut bytes)
            .unwrap();

        let (raw, _) = RawFrame::parse(&bytes, &limits).unwrap().unwrap();
        let frame = raw.decode(&limits).unwrap();
        let mut reencoded = Vec::new();
        frame.encode(&mut reencoded).unwrap();
        assert_eq!(reencoded, bytes);
        let Frame::Header { header, .. } = frame else {
            panic!("a header was sent")
        };
        assert_eq!(header.properties.priority, Some(1));
        assert!(header.properties.headers(&limits).is_err());
    }
}

#[test]
fn lengths_of_four_gigabytes() {
    // A long string, a table and a nested table announce 4 GiB each. `tests/allocations` shows that decoding such
    // input allocates nothing.
    for payload in [
        &b"\x00\x0a\x00\x14\xff\xff\xff\xff"[..],
        b"\x00\x0a\x00\x0b\xff\xff\xff\xff",
        b"\x00\x0a\x00\x0b\x00\x00\x00\x07\x00F\xff\xff\xff\xff\x00",
    ] {
        let error = Method::decode(payload, &Limits::default()).unwrap_err();
        assert_eq!(error.kind, DecodeErrorKind::Truncated);
    }
    let properties = b"\x20\x00\xff\xff\xff\xff\x01kV";
    assert_eq!(
        Properties::decode(properties).unwrap_err().kind,
        DecodeErrorKind::Truncated
    );
}

/// Decodes frames as a connection would, and checks that each valid frame encodes back to the same bytes.
fn check_frames(mut input: &[u8], limits: &Limits, reached: &Reached) {
    while let Ok(Some((raw, len))) = RawFrame::parse(input, limits) {
        let bytes = &input[..len];
        let mut reencoded = Vec::new();
        raw.encode(&mut reencoded).unwrap();
        assert_eq!(reencoded, bytes);
        match raw.decode(limits) {
            Ok(frame) => {
                reached.count_if("method", matches!(frame, Frame::Method { .. }));
                reached.count_if("header", matches!(frame, Frame::Header { .. }));
                reencoded.clear();
                frame.encode(&mut reencoded).unwrap();
                assert_eq!(reencoded, bytes);
                assert_eq!(frame.encoded_len(), len);
                if let Frame::Header { header, .. } = &frame {
                    let _ = header.properties.headers(limits);
                }
                let _ = format!("{frame:?}");
            }
            Err(error) => {
                reached.count(case_of(error.kind));
                assert!(error.offset <= len as u64, "{error}");
                let _ = error.reply_code();
            }
        }
        input = &input[len..];
    }
}

fn case_of(kind: DecodeErrorKind) -> &'static str {
    match kind {
        DecodeErrorKind::Truncated => "truncated",
        DecodeErrorKind::TrailingBytes => "trailing bytes",
        DecodeErrorKind::PropertyFlags(_) => "undefined flags",
        _ => "other error",
    }
}

fn method_payload() -> impl Strategy<Value = Vec<u8>> {
    strategies::method().prop_map(|method| {
        let mut payload = Vec::new();
        method.encode(&mut payload).unwrap();
        payload
    })
}

/// Some of these payloads have one of the two lowest property flags, which no property has.
fn header_payload() -> impl Strategy<Value = Vec<u8>> {
    let undefined_flags = prop_oneof![4 => Just(0), 1 => 1u8..4];
    (strategies::header(), undefined_flags).prop_map(|(header, undefined_flags)| {
        let mut payload = Vec::new();
        header.encode(&mut payload).unwrap();
        payload[13] |= undefined_flags;
        payload
    })
}

#[test]
fn any_bytes() {
    let reached = Reached::default();
    let bytes = prop_oneof![1 => vec(any::<u8>(), 0..400), 3 => nearly(header_payload())];
    proptest!(ProptestConfig::with_cases(512), |(bytes in bytes)| {
        check_frames(&bytes, &Limits::default(), &Reached::default());
        let _ = Method::decode(&bytes, &Limits::default());
        let header = ContentHeader::decode(&bytes);
        let announced = header.as_ref().map(Announced::from).map_err(|fault| *fault);
        prop_assert_eq!(Announced::decode(&bytes), announced);
        let _ = Table::decode(&bytes, &Limits::default());
        reached.count(announced.map_or_else(|error| case_of(error.kind), |_| "header"));
    });
    reached.assert_often(&["header", "truncated", "trailing bytes", "undefined flags"]);
}

/// Wraps bytes in a complete frame. Such input gets further into the decoder than purely random bytes.
#[test]
fn any_payload() {
    let reached = Reached::default();
    let after_an_id = (
        prop::sample::select(vec![10u16, 20, 40, 50, 60, 85, 90]),
        0u16..130,
        vec(prop_oneof![Just(0u8), Just(1), any::<u8>()], 0..120),
    )
        .prop_map(|(class, method, rest)| {
            [&class.to_be_bytes(), &method.to_be_bytes(), &rest[..]].concat()
        });
    let frames = prop_oneof![
        1 => (0u8..10, after_an_id),
        2 => (Just(frame::METHOD), nearly(method_payload())),
        2 => (Just(frame::HEADER), nearly(header_payload())),
    ];
    proptest!(ProptestConfig::with_cases(512), |((kind, payload) in frames, channel in any::<u16>())| {
        let mut bytes = Vec::new();
        RawFrame { kind, channel, payload: &payload }.encode(&mut bytes).unwrap();
        check_frames(&bytes, &Limits::default(), &reached);
    });
    reached.assert_often(&["method", "header", "truncated", "trailing bytes"]);
}

#[test]
fn damaged_frames() {
    let reached = Reached::default();
    proptest!(ProptestConfig::with_cases(512), |(
        frame in encoded_frame(),
        damage in vec((any::<Index>(), any::<u8>()), 1..5),
        limits in (0u32..400, 0u16..5, 0u32..10),
    )| {
        let mut bytes = frame;
        for (place, byte) in damage {
            let place = place.index(bytes.len());
            bytes[place] = byte;
        }
        check_frames(&bytes, &Limits::default(), &reached);
        let (method_frame_max, table_depth, table_entries) = limits;
        let low_limits = Limits::default()
            .method_frame_max(method_frame_max)
            .table_depth(table_depth)
            .table_entries(table_entries);
        check_frames(&bytes, &low_limits, &reached);
    });
    reached.assert_often(&["method", "header"]);
}

#[test]
fn any_table() {
    let reached = Reached::default();
    let byte = prop_oneof![
        3 => prop::sample::select(b"tbBsuIilLfdDSATFVx".to_vec()),
        3 => 0u8..6,
        1 => any::<u8>(),
    ];
    let content = prop_oneof![1 => vec(byte, 0..200), 3 => nearly(strategies::table_content())];
    proptest!(|(content in content)| {
        let decoded = Table::decode(&content, &Limits::default());
        reached.count_if("refused", decoded.is_err());
        if let Ok(table) = decoded {
            reached.count_if("entries", !table.is_empty());
            prop_assert_eq!(table.as_bytes(), &content);
            // The rebuilt table has the same length, which shows that the iterator reads a validated table to its end.
            let rebuilt: Table<'_> = table.iter().collect();
            prop_assert_eq!(rebuilt.as_bytes().len(), content.len());
        }
    });
    reached.assert_often(&["entries", "refused"]);
}
