//! Puts the codec's answers into the model's terms, so that the two can be compared.

use std::fmt::Debug;

use amqp_codec::basic::Properties;
use amqp_codec::{DecodeError, ShortStr, Table, Value};

use crate::model::{self, Entries, Field, Plain};

/// Both accept the input, or both refuse it for the same reason at the same offset.
#[track_caller]
pub(crate) fn agree<T: Debug, U>(
    found: Result<T, DecodeError>,
    expected: Result<U, DecodeError>,
) -> Option<(T, U)> {
    assert_eq!(found.as_ref().err(), expected.as_ref().err(), "{found:?}");
    if let Err(error) = &found {
        assert_eq!(error.reply_code().0, model::reply_code(error.kind));
    }
    found.ok().zip(expected.ok())
}

pub(crate) fn entries_of(table: &Table<'_>) -> Entries {
    let entry = |(key, value): (ShortStr<'_>, Value<'_>)| (key.as_bytes().to_vec(), plain(&value));
    table.iter().map(entry).collect()
}

pub(crate) fn plain(value: &Value<'_>) -> Plain {
    match *value {
        Value::Bool(value) => Plain::Bool(value),
        Value::I8(number) => Plain::Integer(b'b', number.into()),
        Value::U8(number) => Plain::Integer(b'B', number.into()),
        Value::I16(number) => Plain::Integer(b's', number.into()),
        Value::U16(number) => Plain::Integer(b'u', number.into()),
        Value::I32(number) => Plain::Integer(b'I', number.into()),
        Value::U32(number) => Plain::Integer(b'i', number.into()),
        Value::I64(number) => Plain::Integer(b'l', number),
        Value::F32(float) => Plain::F32(float.to_bits()),
        Value::F64(float) => Plain::F64(float.to_bits()),
        Value::Decimal(decimal) => Plain::Decimal(decimal.scale, decimal.value),
        Value::Timestamp(seconds) => Plain::Timestamp(seconds),
        Value::LongStr(ref text) => Plain::Text(text.as_bytes().to_vec()),
        Value::Bytes(ref bytes) => Plain::Bytes(bytes.as_bytes().to_vec()),
        Value::Void => Plain::Void,
        Value::Array(ref array) => Plain::Array(array.iter().map(|value| plain(&value)).collect()),
        Value::Table(ref table) => Plain::Table(entries_of(table)),
    }
}

/// The properties, found by their names and listed in the order of the specification.
pub(crate) fn fields_of<'a>(properties: &'a Properties<'_>) -> Vec<Option<Field<'a>>> {
    let text = |text: &'a Option<ShortStr<'_>>| Some(Field::Text(text.as_ref()?.as_bytes()));
    let octet = |octet: Option<u8>| Some(Field::Number(octet?.into()));
    let by_name = |name: &str| match name {
        "content_type" => text(&properties.content_type),
        "content_encoding" => text(&properties.content_encoding),
        "headers" => Some(Field::Table(properties.headers.as_ref()?.as_bytes())),
        "delivery_mode" => octet(properties.delivery_mode),
        "priority" => octet(properties.priority),
        "correlation_id" => text(&properties.correlation_id),
        "reply_to" => text(&properties.reply_to),
        "expiration" => text(&properties.expiration),
        "message_id" => text(&properties.message_id),
        "timestamp" => properties.timestamp.map(Field::Number),
        "kind" => text(&properties.kind),
        "user_id" => text(&properties.user_id),
        "app_id" => text(&properties.app_id),
        "cluster_id" => text(&properties.cluster_id),
        _ => panic!("the property {name} is new"),
    };
    model::PROPERTIES
        .iter()
        .map(|spec| by_name(spec.name))
        .collect()
}
