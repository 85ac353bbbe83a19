//! Properties and field tables: the application gets the values that were sent, and the server those that it gave.

use amqp_codec::basic::Properties;
use amqp_codec::{Array, Decimal, Limits, LongStr, ShortStr, Table, Value as Field, table};
use serde_json::{Value, json};

use crate::client::application::Message;
use crate::client::check::ClientCheck;
use crate::client::frames::content;
use crate::client::steps::{message, with};
use crate::client::{Session, Stop};
use crate::judge::check::Source::{RabbitMq, Spec, Text};
use crate::judge::check::{Builder, Source, check};
use crate::wire::failure::{Failure, ensure};

const TABLES: Source = Text("4.2.5.5 Field Tables");
const ERRATA: &str = "AMQP 0-9-1 Errata";

pub(super) fn checks() -> Vec<ClientCheck> {
    [types(), not_utf_8(), properties()]
        .into_iter()
        .flatten()
        .collect()
}

/// A value in the form in which an adapter reports it.
fn to_json(field: &Field<'_>) -> Value {
    match field {
        Field::Bool(it) => json!(it),
        Field::F32(_) | Field::F64(_) => json!(field.as_f64()),
        Field::Decimal(it) => json!(f64::from(it.value) / 10_f64.powi(it.scale.into())),
        Field::LongStr(it) | Field::Bytes(it) => text_or_bytes(it.as_bytes()),
        Field::Array(it) => it.iter().map(|it| to_json(&it)).collect(),
        Field::Table(it) => it
            .iter()
            .map(|(key, it)| (key.to_string_lossy().into_owned(), to_json(&it)))
            .collect(),
        Field::Timestamp(it) => json!(it),
        Field::Void => Value::Null,
        Field::I8(_)
        | Field::U8(_)
        | Field::I16(_)
        | Field::U16(_)
        | Field::I32(_)
        | Field::U32(_)
        | Field::I64(_) => {
            json!(field.as_i64())
        }
    }
}

fn text_or_bytes(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| json!({"bytes": hex::encode(bytes)}), Value::from)
}

/// Without the differences that are a language's choice: bytes for a text, a fraction for a small whole number, and no
/// entry for one that is void.
fn plain(value: &Value) -> Value {
    let bytes = value["bytes"].as_str().and_then(|it| hex::decode(it).ok());
    match (value, bytes) {
        (_, Some(bytes)) => text_or_bytes(&bytes),
        (Value::Number(number), _) => number
            .as_f64()
            .filter(|it| it.abs() < 1e15)
            .map_or(value.clone(), Value::from),
        (Value::Array(items), _) => items.iter().map(plain).collect(),
        (Value::Object(entries), _) => {
            let entries = entries.iter().filter(|(_, it)| !it.is_null());
            entries.map(|(key, it)| (key.clone(), plain(it))).collect()
        }
        _ => value.clone(),
    }
}

pub(super) fn same(what: &str, expected: &Value, found: &Value) -> Result<(), Failure> {
    let found_text: String = found.to_string().chars().take(200).collect();
    ensure(
        plain(expected) == plain(found),
        format_args!("{what}: {expected}"),
        format_args!("{what}: {found_text}"),
    )
}

async fn delivered(s: &mut Session<'_>, properties: Properties<'static>) -> Result<Message, Stop> {
    let consumer = s.begin_consuming().await?;
    s.send(content(
        consumer.channel,
        consumer.deliver(1),
        properties,
        b"body",
    ))
    .await?;
    s.delivery(&consumer, 1, "body").await
}

fn with_headers(headers: Table<'static>) -> Properties<'static> {
    Properties {
        headers: Some(headers.into()),
        ..Properties::EMPTY
    }
}

fn has_headers(message: Message, headers: &Table<'_>) -> Result<(), Failure> {
    let found = Value::from(message.headers.unwrap_or_default());
    headers.iter().try_for_each(|(key, value)| {
        let key = key.to_string_lossy();
        same(&format!("header {key}"), &to_json(&value), &found[&*key])
    })
}

/// A last header shows whether the ones before it were read with their true lengths.
fn headers(check: Builder, headers: fn() -> Table<'static>) -> ClientCheck {
    check
        .expects("the application gets these values")
        .play(async move |s| {
            let mut headers = headers();
            headers.extend([(ShortStr::from_static("last"), "one")]);
            let message = delivered(s, with_headers(headers.clone())).await?;
            Ok(has_headers(message, &headers)?)
        })
}

fn types() -> Vec<ClientCheck> {
    vec![
        headers(
            check("fields/signed-integers")
                .rabbitmq(
                    ERRATA,
                    "b, s, I and l are signed integers of 8, 16, 32 and 64 bits",
                )
                .sends("a negative header of each type"),
            || table! {"b" => -100_i8, "s" => -30_000_i16, "I" => -2_000_000_000_i32, "l" => -5_000_000_000_i64},
        ),
        headers(
            check("fields/unsigned-integers")
                .must(
                    TABLES,
                    "B, u and i are unsigned integers of 8, 16 and 32 bits",
                )
                .sends("a header of each type, with its highest bit set"),
            || table! {"B" => 200_u8, "u" => 60_000_u16, "i" => 4_000_000_000_u32},
        ),
        headers(
            check("fields/large-integer")
                .should(
                    RabbitMq(ERRATA),
                    "l has 64 bits, which is more than a floating-point number holds",
                )
                .sends("a header with 2^53 + 1"),
            || table! {"l" => 9_007_199_254_740_993_i64},
        ),
        headers(
            check("fields/floating-point")
                .must(
                    TABLES,
                    "f and d are floating-point numbers of 32 and 64 bits",
                )
                .sends("headers with -0.75 and 1234.5"),
            || table! {"f" => -0.75_f32, "d" => 1234.5_f64},
        ),
        headers(
            check("fields/decimal")
                .must(TABLES, "D is a number of decimal places, and an integer")
                .sends("a header with 2 places and 1225"),
            || table! {"D" => Field::Decimal(Decimal { scale: 2, value: 1225 })},
        ),
        headers(
            check("fields/boolean-and-void")
                .must(TABLES, "t is a boolean of one byte, and V has no bytes")
                .sends("headers with true, false and void"),
            || table! {"yes" => true, "no" => false, "V" => Field::Void},
        ),
        headers(
            check("fields/text")
                .must(TABLES, "S is a string with a length of 32 bits")
                .sends("headers with an empty text, one of 300 bytes, and one that is not ASCII"),
            || table! {"empty" => "", "long" => "x".repeat(300), "größe" => "大きさ"},
        ),
        headers(
            check("fields/bytes")
                .rabbitmq(ERRATA, "x is an array of bytes")
                .sends("a header with the bytes ff 00 ce"),
            || table! {"x" => Field::Bytes(LongStr::from(b"\xff\x00\xce"))},
        ),
        headers(
            check("fields/timestamp")
                .must(TABLES, "T is a number of seconds, in 64 bits")
                .sends("a header with a time in the year 2096"),
            || table! {"T" => Field::Timestamp(4_000_000_000)},
        ),
        headers(
            check("fields/arrays-and-tables")
                .must(
                    TABLES,
                    "A and F hold further values, as in the header x-death",
                )
                .sends(
                    "an array of tables with an array inside, an empty array and an empty table",
                ),
            || {
                let death = table! {"count" => 2_i64, "routing-keys" => Array::from(["a", "b"])};
                table! {"x-death" => Array::from([death]), "A" => Array::default(), "F" => Table::EMPTY}
            },
        ),
    ]
}

/// The message must arrive. A client that replaces the bytes is not strict.
fn not_utf_8() -> Vec<ClientCheck> {
    const BYTES: &[u8] = b"caf\xe9\xff";
    vec![
        check("fields/header-that-is-not-utf-8")
            .must(Text("4.2.5.3 Strings"), "a long string can hold any bytes")
            .sends("a header of type S in Latin-1")
            .expects("the message arrives; strictly, with these bytes")
            .play(async |s| {
                let headers = table! {"S" => Field::LongStr(LongStr::from(BYTES))};
                let message = delivered(s, with_headers(headers.clone())).await?;
                Ok(has_headers(message, &headers).map_err(Failure::not_strict)?)
            }),
        check("fields/message-id-that-is-not-utf-8")
            .rabbitmq(
                ERRATA,
                "RabbitMQ passes on any bytes that a publisher puts into a property",
            )
            .sends("a message id in Latin-1")
            .expects("the message arrives; strictly, with these bytes")
            .play(async |s| {
                let message_id = Some(ShortStr::try_from(BYTES).map_err(Failure::from)?);
                let message = delivered(
                    s,
                    Properties {
                        message_id,
                        ..Properties::EMPTY
                    },
                )
                .await?;
                Ok(
                    same("the message id", &text_or_bytes(BYTES), &message.message_id)
                        .map_err(Failure::not_strict)?,
                )
            }),
    ]
}

fn properties() -> Vec<ClientCheck> {
    vec![
        check("fields/all-properties")
            .must(Text("4.2.6.1 The Content Header"), "the flags say which properties follow, in their fixed order")
            .sends("a delivery with the 13 properties of the class basic")
            .expects("the application gets its headers and its message id")
            .play(async |s| {
                let text = |text: &'static str| Some(ShortStr::from_static(text));
                let headers = table! {"colour" => "red"};
                let properties = Properties {
                    content_type: text("application/octet-stream"),
                    content_encoding: text("identity"),
                    delivery_mode: Some(2),
                    priority: Some(5),
                    correlation_id: text("request-1"),
                    reply_to: text("replies"),
                    expiration: text("60000"),
                    message_id: text("message-1"),
                    timestamp: Some(1_700_000_000),
                    kind: text("order"),
                    user_id: text("ann"),
                    app_id: text("shop"),
                    ..with_headers(headers.clone())
                };
                let message = delivered(s, properties).await?;
                same("the message id", &json!("message-1"), &message.message_id)?;
                Ok(has_headers(message, &headers)?)
            }),
        check("fields/published-properties")
            .must(Spec("basic.publish"), "a message has the properties that the application gave it")
            .sends("nothing special")
            .expects("the message id, and headers with text, integers, a boolean, an array and a table, in any fitting types")
            .play(async |s| {
                s.begin("plain").await?;
                let headers = json!({
                    "größe": "大きさ", "small": 200, "negative": -40_000, "large": 5_000_000_000_i64, "flag": true,
                    "list": ["a", 1], "table": {"inner": "value"},
                });
                let fields = with(with(message("a", "1"), "message_id", "größe-1"), "headers", headers.clone());
                let Properties { message_id, headers: sent, .. } = s.publish_with("a", fields).await?.heard.properties;
                same("the message id", &json!("größe-1"), &message_id.map_or(Value::Null, |it| text_or_bytes(it.as_bytes())))?;
                let sent = sent.unwrap_or_default().into_table(&Limits::default());
                let sent = sent.map_err(|error| Failure::new("valid headers", "headers that do not decode").detail(error))?;
                let sent = to_json(&Field::Table(sent));
                let mut given = headers.as_object().into_iter().flatten();
                Ok(given.try_for_each(|(key, value)| same(&format!("header {key}"), value, &sent[key]))?)
            }),
    ]
}
