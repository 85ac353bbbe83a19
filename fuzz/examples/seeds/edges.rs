//! Seeds at the sizes and depths at which the codec changes its method. A fuzzer would hardly get
//! there by itself, because each length around a change has to change with it.

use amqp_codec::basic::{self, Properties};
use amqp_codec::{
    Array, ContentHeader, Decimal, Frame, ProtocolHeader, RawFrame, ShortStr, Table, Value,
    content, frame, queue, short, table,
};

use super::{Done, seed};

/// How `frames` and `framed` read a stream.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    /// Each read has one byte more than its number. 255 reads all.
    reads: [u8; 4],
    body_max: u16,
    /// Whether a server reads the stream, even if it has no protocol header.
    is_from_client: bool,
}

impl Default for Reading {
    fn default() -> Self {
        Reading {
            reads: [0, 7, 30, 254],
            body_max: u16::MAX,
            is_from_client: false,
        }
    }
}

const AT_ONCE: Reading = Reading {
    reads: [255; 4],
    body_max: u16::MAX,
    is_from_client: false,
};

pub(super) fn stream(name: &str, bytes: &[u8], reading: Reading) -> Done {
    let is_from_client: u8 =
        (reading.is_from_client || ProtocolHeader::parse(bytes).is_some()).into();
    let (max_frames, depth, entries): (u8, u8, u8) = (1, 64, 255);
    let sizes: [u16; 4] = [12_000, 16_000, 0, reading.body_max];
    let parts: [&[u8]; 4] = [
        &reading.reads,
        &[is_from_client, max_frames, depth, entries],
        &sizes.map(u16::to_be_bytes).concat(),
        bytes,
    ];
    seed("frames", name, &parts)?;
    seed("framed", name, &parts)
}

pub(super) fn all() -> Done {
    messages()?;
    faults()?;
    bursts()?;
    // The checker keeps six levels inline, `Debug` shows 16, and the default limit and serde allow 64.
    for levels in [6, 7, 8, 9, 12, 16, 17, 63, 64, 65] {
        table(&format!("depth-{levels}"), &deep(levels))?;
    }
    table("numbers", &numbers())?;
    let repeated = table! { "a" => 1, "b" => table! { "c" => 1, "c" => 2 }, "a" => "x", "a" => 3 };
    table("repeated-keys", &repeated)?;
    let longest: Vec<u8> = vec![b'k'; ShortStr::MAX_LEN];
    table("longest-key", &Table::try_from_iter([(longest, true)])?)
}

/// A body of up to 8 KiB comes with its method, and a larger one shares the read buffer.
fn messages() -> Done {
    let (deliver, publish) = (basic::Deliver::default(), basic::Publish::default());
    for len in [1, 8192, 8193] {
        let body: Vec<u8> = (0..len).map(|at| at as u8).collect();
        let mut wire: Vec<u8> = Vec::new();
        content::encode(1, &deliver, &Properties::EMPTY, &body, 12_000, &mut wire)?;
        frame::encode_method(1, &basic::Ack::default(), &mut wire)?;
        wire.extend(b"\x09not a frame");
        stream(&format!("deliver-{len}"), &wire, AT_ONCE)?;
    }
    let mut wire: Vec<u8> = ProtocolHeader::AMQP_0_9_1.to_bytes().into();
    for body in [&b"limit"[..], b"", b"beyond"] {
        content::encode(1, &publish, &Properties::EMPTY, body, 4096, &mut wire)?;
    }
    stream(
        "body-max",
        &wire,
        Reading {
            body_max: 5,
            ..AT_ONCE
        },
    )?;

    // The frames of two messages in each order that could pass for one message.
    let header: ContentHeader<'_> = ContentHeader {
        body_size: 1,
        ..Default::default()
    };
    let mut wire: Vec<u8> = Vec::new();
    for [first, second, third] in [[1, 2, 1], [1, 1, 2], [2, 1, 1], [0, 0, 0]] {
        frame::encode_method(first, &deliver, &mut wire)?;
        frame::encode_header(second, &header, &mut wire)?;
        frame::encode_body(third, b"x", &mut wire)?;
    }
    stream("interleaved", &wire, AT_ONCE)
}

/// Streams that begin wrongly, and invalid frames after which the stream can go on.
fn faults() -> Done {
    stream(
        "tls-alert",
        b"\x15\x03\x03\0\x02\x02\x32",
        Reading::default(),
    )?;
    let mut wire: Vec<u8> = Vec::new();
    for payload in [&[0; 8193][..], b"\0\x3c\0\x50"] {
        RawFrame {
            kind: frame::METHOD,
            channel: 1,
            payload,
        }
        .encode(&mut wire)?;
    }
    RawFrame {
        kind: frame::HEARTBEAT,
        channel: 1,
        payload: &[],
    }
    .encode(&mut wire)?;
    Frame::Heartbeat.encode(&mut wire)?;
    ProtocolHeader::AMQP_0_9_1.encode(&mut wire);
    stream(
        "late-header",
        &wire,
        Reading {
            is_from_client: true,
            ..AT_ONCE
        },
    )?;
    stream("invalid-frames", &wire, AT_ONCE)
}

/// A broker acks and nacks six publishes in each possible way, before it sends any of these answers.
fn bursts() -> Done {
    // The theme of confirms, and a server without low limits.
    let setup: [u8; 10] = [0, 3, 7, 0, 0, 0, 0, 0, 0, 0];
    for part in 0..8 {
        // The step `Burst`, the publishes that it answers, and those that it acks.
        let steps: Vec<[u8; 3]> = (0..8).map(|acks| [8, 0b11_1111, part * 8 + acks]).collect();
        seed(
            "server",
            &format!("model-bursts-{part}"),
            &[b"<model>", &setup, &steps.concat()],
        )?;
    }
    Ok(())
}

/// Tables and arrays inside each other in an irregular order. Each has items around the inner one.
fn deep(levels: u8) -> Table<'static> {
    let mut value: Value<'static> = Value::Void;
    for level in 1..levels {
        value = match level % 3 {
            0 => Array::from([Array::EMPTY.into(), value, level.into()]).into(),
            _ => table! { "before" => table! {}, "in" => value, "after" => level }.into(),
        };
    }
    table! { "in" => value, "after" => true }
}

/// Numbers that do not fit other types, or are not finite.
fn numbers() -> Table<'static> {
    let values: [Value<'static>; 12] = [
        Value::U8(u8::MAX),
        Value::U16(256),
        Value::U32(u32::MAX),
        Value::I32((1 << 24) + 1),
        Value::I64((1 << 53) + 1),
        Value::I64(i64::MAX),
        Value::Timestamp(i64::MAX as u64),
        Value::F64(0.1),
        Value::F32(f32::MAX),
        Value::F64(f64::MAX),
        Decimal {
            scale: 255,
            value: -1,
        }
        .into(),
        Array::from([table! { "f" => f32::MAX, "d" => f64::MAX }]).into(),
    ];
    let keys = ('a'..).map(|letter| ShortStr::cut(&letter.to_string()).into_owned());
    keys.zip(values).collect()
}

/// The table alone, as the arguments of a method, and as the headers of a message.
fn table(name: &str, table: &Table<'_>) -> Done {
    seed("tables", name, &[&[255, 255], table.as_bytes()])?;
    let declare: queue::Declare<'_> = queue::Declare {
        queue: short!("q"),
        arguments: table.clone(),
        ..Default::default()
    };
    let mut method: Vec<u8> = Vec::new();
    amqp_codec::Method::from(declare).encode(&mut method)?;
    seed("methods", name, &[&method])?;
    seed("differential", name, &[&[0], &method])?;

    let mut header: ContentHeader<'_> = ContentHeader::default();
    header.properties.headers = Some(table.clone().into());
    let mut payload: Vec<u8> = Vec::new();
    header.encode(&mut payload)?;
    seed("properties", name, &[&payload])
}
