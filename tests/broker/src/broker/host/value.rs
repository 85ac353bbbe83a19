//! Field values as RabbitMQ compares them and shows them in its error texts.

use amqp_codec::Value;

/// Whether RabbitMQ treats two values as equal: integers by number, strings by their bytes.
pub(super) fn same_value(one: &Value<'_>, other: &Value<'_>) -> bool {
    match (
        one.as_i64(),
        other.as_i64(),
        one.as_bytes(),
        other.as_bytes(),
    ) {
        (Some(one), Some(other), _, _) => one == other,
        (_, _, Some(one), Some(other)) => one == other,
        _ => one == other,
    }
}

/// What RabbitMQ calls the type of a value.
pub(super) fn type_name(value: &Value<'_>) -> &'static str {
    match value {
        Value::Bool(_) => "bool",
        Value::I8(_) => "byte",
        Value::U8(_) => "unsignedbyte",
        Value::I16(_) => "short",
        Value::U16(_) => "unsignedshort",
        Value::I32(_) => "signedint",
        Value::U32(_) => "unsignedint",
        Value::I64(_) => "long",
        Value::F32(_) => "float",
        Value::F64(_) => "double",
        Value::Decimal(_) => "decimal",
        Value::LongStr(_) => "longstr",
        Value::Array(_) => "array",
        Value::Timestamp(_) => "timestamp",
        Value::Table(_) => "table",
        Value::Void => "void",
        Value::Bytes(_) => "binary",
    }
}

/// A value without its type.
pub(super) fn plain(value: &Value<'_>) -> String {
    match (value, value.as_i64()) {
        (_, Some(number)) => number.to_string(),
        (Value::LongStr(text), _) => text.to_string(),
        (Value::Bool(value), _) => value.to_string(),
        (Value::F32(number), _) => number.to_string(),
        (Value::F64(number), _) => number.to_string(),
        (Value::Void, _) => "undefined".to_owned(),
        _ => format!("{value:?}"),
    }
}

/// A value in Erlang's notation.
pub(super) fn erlang(value: &Value<'_>) -> String {
    match value {
        Value::LongStr(text) if text.is_empty() => "<<>>".to_owned(),
        Value::LongStr(text) => format!("<<\"{text}\">>"),
        _ => plain(value),
    }
}
