//! Field values as RabbitMQ compares them and shows them in its error texts.

use amqp_codec::{Table, Value};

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

/// The table without decimals at any depth. The depth is limited when a table is received.
pub(super) fn without_decimals(table: &Table<'_>) -> Table<'static> {
    let entries = table.iter();
    entries
        .filter_map(|(key, value)| Some((key, unless_decimal(value)?)))
        .collect()
}

fn unless_decimal(value: Value<'_>) -> Option<Value<'_>> {
    match value {
        Value::Decimal(_) => None,
        Value::Array(items) => Some(Value::Array(
            items.iter().filter_map(unless_decimal).collect(),
        )),
        Value::Table(entries) => Some(Value::Table(without_decimals(&entries))),
        value => Some(value),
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

/// A value in an error text. Erlang reads bytes that are not UTF-8 as Latin-1.
pub(super) fn shown(value: &Value<'_>) -> String {
    match value.as_bytes().map(|bytes| (str::from_utf8(bytes), bytes)) {
        Some((Ok(text), _)) => text.to_owned(),
        Some((Err(_), bytes)) => bytes.iter().copied().map(char::from).collect(),
        None => erlang(value),
    }
}

/// A value in Erlang's notation.
pub(super) fn erlang(value: &Value<'_>) -> String {
    erlang_to_depth(value, usize::MAX)
}

/// Like [`erlang`], but cuts each text as Erlang does at this depth. Each step into a list or a
/// tuple, or along one, takes a level.
pub(super) fn erlang_to_depth(value: &Value<'_>, depth: usize) -> String {
    let typed = |value: &Value<'_>, levels: usize| {
        let shown = erlang_to_depth(value, depth.saturating_sub(levels));
        format!("{},{shown}", type_name(value))
    };
    match value {
        Value::LongStr(bytes) | Value::Bytes(bytes) => binary_to_depth(bytes.as_bytes(), depth),
        Value::F32(number) => format!("{:?}", f64::from(*number)),
        Value::F64(number) => format!("{number:?}"),
        Value::Timestamp(seconds) => seconds.to_string(),
        Value::Decimal(decimal) => format!("{{{},{}}}", decimal.scale, decimal.value),
        Value::Array(items) => {
            let items = items.iter().zip(3..);
            tuples(items.map(|(item, levels)| typed(&item, levels)))
        }
        Value::Table(entries) => tuples(entries.iter().zip(4..).map(|((key, value), levels)| {
            format!("{},{}", binary(key.as_bytes()), typed(&value, levels))
        })),
        _ => plain(value),
    }
}

/// Each level but the last is worth four characters.
fn binary_to_depth(bytes: &[u8], depth: usize) -> String {
    let characters = depth.saturating_sub(1).saturating_mul(4);
    let text = str::from_utf8(bytes).ok();
    let start = text.and_then(|text| text.get(..text.char_indices().nth(characters)?.0));
    match start.map(|start| binary(start.as_bytes())) {
        Some(shown) => format!("{}...>>", shown.strip_suffix(">>").unwrap_or(&shown)),
        None => binary(bytes),
    }
}

/// Like [`erlang`], where RabbitMQ takes each byte of a text for a character.
pub(super) fn erlang_latin1(value: &Value<'_>) -> String {
    let text = erlang(value).replace("\"/utf8>>", "\">>");
    text.bytes().map(char::from).collect()
}

fn tuples(contents: impl Iterator<Item = String>) -> String {
    let tuples = Vec::from_iter(contents.map(|content| format!("{{{content}}}")));
    format!("[{}]", tuples.join(","))
}

fn binary(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok("") => "<<>>".to_owned(),
        Ok(text) if text.is_ascii() => format!("<<\"{text}\">>"),
        Ok(text) => format!("<<\"{text}\"/utf8>>"),
        Err(_) => format!(
            "<<{}>>",
            Vec::from_iter(bytes.iter().map(u8::to_string)).join(",")
        ),
    }
}
