//! Generates messages, and splits them into frames.

use alloc::vec;
use alloc::vec::Vec;

use super::choices::Choices;
use super::wire::{Wire, name};
use crate::basic::Properties;
use crate::frame::FRAME_END;
use crate::{ContentHeader, Decimal, Frame, Method, ShortStr, Table, Value, short};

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
