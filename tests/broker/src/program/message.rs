//! Messages and field values as JSON. What JSON has no type for is an object with one key, such as `$base64`.

use amqp_codec::basic::Properties;
use amqp_codec::server::Message;
use amqp_codec::{Array, Decimal, ShortStr, Table, Value};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value as Json, json};

use crate::json::{FromJson, Object};

/// Takes `body` or `body_base64`. It takes both if they agree, so that a message that was read can be put again.
pub(super) fn body(request: &mut Object) -> Result<Bytes, String> {
    let text = request.get::<String>("body")?.map(String::into_bytes);
    let encoded = request.get::<String>("body_base64")?;
    let binary = encoded.map(|encoded| STANDARD.decode(encoded)).transpose();
    let binary = binary.map_err(|_| request.wrong("body_base64", "base64 with padding"))?;
    match (text, binary) {
        (Some(text), Some(binary)) if text != binary => {
            Err("`body` and `body_base64` differ".to_owned())
        }
        (Some(body), _) | (_, Some(body)) => Ok(body.into()),
        (None, None) => Err("`body` or `body_base64` is missing".to_owned()),
    }
}

/// Takes the keys of a message. The routing key is the name of the queue unless the request has one.
pub(super) fn read(request: &mut Object, queue: ShortStr<'static>) -> Result<Message, String> {
    let exchange = short(request, "exchange")?.unwrap_or_default();
    let key = short(request, "routing_key")?.unwrap_or(queue);
    let mut given = request.object("properties")?;
    let headers: Option<Typed<Table<'static>>> = given.get("headers")?;
    let properties = Properties {
        content_type: short(&mut given, "content_type")?,
        content_encoding: short(&mut given, "content_encoding")?,
        headers: headers.map(|headers| headers.0.into()),
        delivery_mode: given.get("delivery_mode")?,
        priority: given.get("priority")?,
        correlation_id: short(&mut given, "correlation_id")?,
        reply_to: short(&mut given, "reply_to")?,
        expiration: short(&mut given, "expiration")?,
        message_id: short(&mut given, "message_id")?,
        timestamp: given.get("timestamp")?,
        kind: short(&mut given, "type")?,
        user_id: short(&mut given, "user_id")?,
        app_id: short(&mut given, "app_id")?,
        cluster_id: short(&mut given, "cluster_id")?,
    };
    finish(given)?;
    Ok(Message::new(&exchange, &key, &properties, body(request)?))
}

pub(super) fn write(messages: &[Message]) -> Json {
    let one = |message: &Message| {
        json!({
            "exchange": string(message.exchange().as_bytes()),
            "routing_key": string(message.routing_key().as_bytes()),
            "properties": properties(message),
            "body": str::from_utf8(message.body()).ok(),
            "body_base64": STANDARD.encode(message.body()),
        })
    };
    messages.iter().map(one).collect()
}

fn properties(message: &Message) -> Map<String, Json> {
    let all = message.properties();
    let text = |text: Option<ShortStr<'_>>| text.map(|text| string(text.as_bytes()));
    let properties = [
        ("content_type", text(all.content_type)),
        ("content_encoding", text(all.content_encoding)),
        (
            "headers",
            all.headers.map(|_| to_json(&message.headers().into())),
        ),
        ("delivery_mode", all.delivery_mode.map(Json::from)),
        ("priority", all.priority.map(Json::from)),
        ("correlation_id", text(all.correlation_id)),
        ("reply_to", text(all.reply_to)),
        ("expiration", text(all.expiration)),
        ("message_id", text(all.message_id)),
        ("timestamp", all.timestamp.map(Json::from)),
        ("type", text(all.kind)),
        ("user_id", text(all.user_id)),
        ("app_id", text(all.app_id)),
        ("cluster_id", text(all.cluster_id)),
    ];
    let present = |(key, value): (&str, Option<Json>)| Some((key.to_owned(), value?));
    properties.into_iter().filter_map(present).collect()
}

fn string(bytes: &[u8]) -> Json {
    str::from_utf8(bytes).map_or_else(|_| binary(bytes), Json::from)
}

fn binary(bytes: &[u8]) -> Json {
    json!({"$base64": STANDARD.encode(bytes)})
}

pub(super) fn to_json(value: &Value<'_>) -> Json {
    match value {
        Value::Bool(value) => json!(value),
        Value::I8(_)
        | Value::U8(_)
        | Value::I16(_)
        | Value::U16(_)
        | Value::I32(_)
        | Value::U32(_)
        | Value::I64(_) => {
            json!(value.as_i64())
        }
        Value::F32(_) | Value::F64(_) => match value.as_f64() {
            Some(number) if !number.is_finite() => json!({"$float": number.to_string()}),
            number => json!(number),
        },
        Value::Decimal(Decimal { scale, value }) => json!({"$decimal": [scale, value]}),
        Value::LongStr(text) => string(text.as_bytes()),
        Value::Array(array) => array.iter().map(|value| to_json(&value)).collect(),
        Value::Timestamp(seconds) => json!({"$timestamp": seconds}),
        Value::Table(table) => table
            .iter()
            .map(|(key, value)| (key.to_string(), to_json(&value)))
            .collect(),
        Value::Void => Json::Null,
        Value::Bytes(bytes) => binary(bytes.as_bytes()),
    }
}

/// The reverse of [`to_json`]. `None` if an object such as `$base64` has a wrong value.
fn typed(value: Value<'_>) -> Option<Value<'static>> {
    let table = match value {
        Value::Table(table) => table,
        Value::Array(array) => {
            return array
                .iter()
                .map(typed)
                .collect::<Option<Array<'_>>>()
                .map(Value::Array);
        }
        other => return Some(other.into_owned()),
    };
    let only = table.iter().next().filter(|_| table.len() == 1);
    Some(
        match only.as_ref().map(|(key, value)| (key.as_bytes(), value)) {
            Some((b"$base64", text)) => Value::Bytes(STANDARD.decode(text.as_str()?).ok()?.into()),
            Some((b"$timestamp", seconds)) => Value::Timestamp(seconds.as_u64()?),
            Some((b"$float", text)) => Value::F64(text.as_str()?.parse().ok()?),
            Some((b"$decimal", parts)) => {
                let parts = parts.as_array().filter(|parts| parts.len() == 2)?;
                Value::Decimal(Decimal {
                    scale: parts.get(0)?.as_i64()?.try_into().ok()?,
                    value: parts.get(1)?.as_i64()?.try_into().ok()?,
                })
            }
            _ => Value::Table(typed_entries(&table)?),
        },
    )
}

fn typed_entries(table: &Table<'_>) -> Option<Table<'static>> {
    table
        .iter()
        .map(|(key, value)| Some((key, typed(value)?)))
        .collect()
}

/// A value in which objects such as `$base64` stand for their field types.
struct Typed<T>(T);

impl FromJson for Typed<Table<'static>> {
    const EXPECTED: &str =
        "an object, in which $base64, $timestamp, $decimal and $float have valid values";

    fn from_json(value: Value<'static>) -> Option<Self> {
        typed_entries(&Table::from_json(value)?).map(Self)
    }
}

impl FromJson for Typed<ShortStr<'static>> {
    const EXPECTED: &str = "a string or {\"$base64\": ...} of at most 255 bytes";

    fn from_json(value: Value<'static>) -> Option<Self> {
        typed(value)?.as_bytes()?.to_vec().try_into().ok().map(Self)
    }
}

fn short(object: &mut Object, key: &str) -> Result<Option<ShortStr<'static>>, String> {
    Ok(object
        .get::<Typed<ShortStr<'static>>>(key)?
        .map(|text| text.0))
}

/// Fails if a key was not read.
pub(super) fn finish(request: Object) -> Result<(), String> {
    match request.rest().next() {
        Some((key, _)) => Err(format!("the command does not take the key {key:?}")),
        None => Ok(()),
    }
}
