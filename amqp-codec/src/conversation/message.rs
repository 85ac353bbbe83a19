//! Generates messages, and splits them into frames.

use alloc::vec;
use alloc::vec::Vec;

use super::choices::{Choices, mix};
use super::wire::{Wire, name};
use crate::basic::Properties;
use crate::frame::FRAME_END;
use crate::{ContentHeader, Decimal, Frame, Method, ShortStr, Table, Value, short};

/// The delivery mode of a message that survives a restart.
pub(super) const PERSISTENT: u8 = 2;

/// A method with its content.
pub(super) struct Message {
    pub(super) method: Method<'static>,
    pub(super) properties: Properties<'static>,
    pub(super) body: Vec<u8>,
}

impl Message {
    pub(super) fn new(method: Method<'static>, wire: &Wire, choices: &mut Choices) -> Self {
        let len = match choices.below(16) {
            13 => 0,
            14 => wire.body_max() - 1 + choices.below(3),
            15 => choices.below(256) * 80,
            _ => 1 + choices.below(100),
        };
        Self {
            method,
            body: vec![choices.of([b'm', 0, FRAME_END]); len],
            properties: match choices.one_in(2) {
                true => properties(choices),
                false => Properties::EMPTY,
            },
        }
    }

    /// Makes the message one in which any change shows. `serial` sets it apart from the others.
    pub(super) fn vary(&mut self, serial: u64, choices: &mut Choices) {
        let len: usize = match choices.byte() {
            255 if choices.one_in(16) => (1 << 20) + choices.below(3),
            254 => choices.up_to(300_000) + 1,
            248.. => (128 << choices.below(10)) - 1 + choices.below(3),
            _ => self.body.len(),
        };
        // The period is prime, so that no two frames or blocks of a body are equal.
        let pattern: Vec<u8> = (0..)
            .flat_map(|index| mix(mix(serial) ^ index).to_le_bytes())
            .take(len.min(1021))
            .collect();
        if !choices.one_in(8) {
            self.body = pattern.repeat(len.div_ceil(1021));
            self.body.truncate(len);
        }
        if choices.one_in(4) {
            let properties: &mut Properties<'static> = &mut self.properties;
            properties.correlation_id = Some(name(format_args!(" Request {serial} ")));
            properties.content_type = Some(short!("Text/Plain; charset=UTF-8"));
            properties.timestamp = Some(choices.number() >> 22);
            properties.priority = choices.one_in(2).then(|| choices.byte() % 10);
            properties.headers = Some(varied_headers(choices).into());
        }
    }

    /// The body may be split into more frames than necessary.
    pub(super) fn frames(
        &self,
        channel: u16,
        wire: &Wire,
        choices: &mut Choices,
    ) -> Vec<Frame<'_>> {
        let method = self.method.clone();
        let header = ContentHeader {
            body_size: self.body.len() as u64,
            properties: self.properties.clone(),
            ..Default::default()
        };
        let size = self.body.len().div_ceil(choices.of([1, 1, 2, 5]));
        let bodies = self.body.chunks(size.clamp(1, wire.body_max()));
        [
            Frame::Method { channel, method },
            Frame::Header { channel, header },
        ]
        .into_iter()
        .chain(bodies.map(|payload| Frame::Body { channel, payload }))
        .collect()
    }

    pub(super) fn send(&self, channel: u16, wire: &mut Wire, choices: &mut Choices) {
        for frame in self.frames(channel, wire, choices) {
            wire.frame(&frame);
        }
    }
}

/// The properties fit into the smallest frame. Those that a broker may refuse, such as `user_id`, are left out.
fn properties(choices: &mut Choices) -> Properties<'static> {
    let mut text = || choices.one_in(3).then(|| text(choices));
    Properties {
        content_type: text(),
        content_encoding: text(),
        correlation_id: text(),
        reply_to: text(),
        message_id: text(),
        kind: text(),
        app_id: text(),
        headers: choices.one_in(2).then(|| table(choices, 2).into()),
        delivery_mode: choices.of([None, Some(1), Some(2)]),
        priority: choices.of([None, Some(0), Some(9)]),
        expiration: choices.of([None, None, Some(short!("600000"))]),
        timestamp: choices.of([None, Some(0), Some(1_700_000_000)]),
        ..Properties::EMPTY
    }
}

fn text(choices: &mut Choices) -> ShortStr<'static> {
    choices.of([
        short!("a"),
        short!(""),
        short!("größe"),
        name("x".repeat(255)),
    ])
}

/// Many headers, long ones, and numbers that need all their bits. They take less than 2,000 bytes.
fn varied_headers(choices: &mut Choices) -> Table<'static> {
    let mut headers: Vec<(ShortStr<'static>, Value<'static>)> = Vec::new();
    for index in 0..choices.of([1, 2, 4, 8, 36]) {
        let prefix: &str = choices.of(["h", "Key_", "x-fuzz-"]);
        let value: Value<'static> = match choices.below(12) {
            0 => Value::I64(choices.number().cast_signed()),
            1 => Value::I32(i32::MIN),
            2 => Value::U32(u32::MAX),
            3 => Value::F64(f64::from(choices.byte()) / 7.0),
            4 => Value::Timestamp(choices.number() >> 22),
            5 => Value::LongStr(choices.of(["", " Größe\0 "]).into()),
            6 => Value::LongStr(b"\xff\xfe".into()),
            _ => value(choices, 0),
        };
        headers.push((name(format_args!("{prefix}{index}")), value));
    }
    if choices.one_in(8) {
        headers.push((
            name("k".repeat(128)),
            Value::LongStr("v".repeat(1100).into()),
        ));
    }
    headers.into_iter().collect()
}

fn table(choices: &mut Choices, depth: u8) -> Table<'static> {
    (0..choices.below(4))
        .map(|index| (name(format_args!("h{index}")), value(choices, depth)))
        .collect()
}

fn value(choices: &mut Choices, depth: u8) -> Value<'static> {
    let byte = choices.byte();
    let signed = byte.cast_signed();
    match choices.below(17) {
        0 => Value::Bool(byte > 127),
        1 => Value::I8(signed),
        2 => Value::U8(byte),
        3 => Value::I16(signed.into()),
        4 => Value::U16(byte.into()),
        5 => Value::I32(signed.into()),
        6 => Value::U32(byte.into()),
        7 => Value::I64(signed.into()),
        8 => Value::F32(signed.into()),
        9 => Value::F64(signed.into()),
        10 => Value::Decimal(Decimal {
            scale: 2,
            value: byte.into(),
        }),
        11 => Value::LongStr("text".into()),
        12 => Value::Bytes(vec![byte; 3].into()),
        13 => Value::Timestamp(byte.into()),
        14 if depth > 0 => Value::Table(table(choices, depth - 1)),
        15 if depth > 0 => Value::Array((0..byte % 4).map(|_| value(choices, depth - 1)).collect()),
        _ => Value::Void,
    }
}
