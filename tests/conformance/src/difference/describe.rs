//! Methods and messages as text.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, UNIX_EPOCH};

use amqp_codec::basic::{Properties, Publish};
use amqp_codec::{Limits, Method, Table, Value};

use super::kind::Class;

/// The parts of an event that may differ while the brokers stay in the same state.
pub(crate) type Details = BTreeMap<(Class, String), String>;

/// A method with the fields that are set.
pub(crate) fn method(method: &Method<'_>) -> String {
    let debug: String = format!("{method:?}");
    let inner: Option<(&str, &str)> = debug
        .split_once(" { ")
        .and_then(|(_, rest)| rest.rsplit_once(" }"));
    let fields = inner
        .map_or("", |(inner, _)| inner)
        .split(", ")
        .filter_map(field);
    match method {
        Method::ChannelClose(_) | Method::ConnectionClose(_) => method.id().to_string(),
        _ => fields.fold(method.id().to_string(), |text, field| text + " " + &field),
    }
}

/// Shortens the `Debug` text of a field. The entries of a table, whose keys are quoted, all stay.
fn field(debug: &str) -> Option<String> {
    match debug.split_once(": ") {
        _ if debug.is_empty() => None,
        Some((name, _)) if name.starts_with('"') => Some(debug.replace(": ", "=")),
        Some(
            (_, "false" | "\"\"" | "{}") | ("reserved_1" | "prefetch_size" | "undefined_bits", "0"),
        ) => None,
        Some((name, "true")) => Some(name.to_owned()),
        _ => Some(debug.replace(": ", "=")),
    }
}

pub(crate) fn publish(publish: &Publish<'_>, properties: &Properties<'_>, bytes: &[u8]) -> String {
    let start: String = format!("{} {}", method(&publish.clone().into()), body(bytes));
    let details: Details = content(properties);
    details.iter().fold(start, |text, ((_, name), value)| {
        format!("{text} {name}={value}")
    })
}

/// A body without the dots that fill it. Different bodies get different texts.
pub(crate) fn body(bytes: &[u8]) -> String {
    let len: usize = bytes
        .iter()
        .rposition(|&byte| byte != b'.')
        .map_or(0, |last| last + 1);
    match len {
        _ if bytes.is_empty() => "an empty message".to_owned(),
        ..=20 if len == bytes.len() => bytes.escape_ascii().to_string(),
        ..=20 => format!("{} ({} bytes)", bytes[..len].escape_ascii(), bytes.len()),
        _ => {
            let mut hasher = DefaultHasher::new();
            bytes.hash(&mut hasher);
            let (start, hash) = (bytes[..20].escape_ascii(), hasher.finish());
            format!("{start}... ({} bytes, hash {hash:x})", bytes.len())
        }
    }
}

/// The properties that are set, and the headers. An empty table of headers counts as none.
pub(crate) fn content(properties: &Properties<'_>) -> Details {
    let mut details = Details::new();
    macro_rules! add {
        ($($field:ident $name:literal)*) => {$(
            if let Some(value) = &properties.$field {
                details.insert((Class::Property, $name.to_owned()), brief(format!("{value:?}")));
            }
        )*};
    }
    add! {
        content_type "content-type" content_encoding "content-encoding" delivery_mode "delivery-mode"
        priority "priority" correlation_id "correlation-id" reply_to "reply-to" expiration "expiration"
        message_id "message-id" timestamp "timestamp" kind "type" user_id "user-id" app_id "app-id"
        cluster_id "cluster-id"
    }
    match properties
        .headers
        .as_ref()
        .map(|raw| raw.decode(&Limits::default()))
    {
        Some(Ok(headers)) => {
            for (name, entry) in headers.iter() {
                // A name that comes twice has both values.
                let values: &mut String =
                    details.entry((Class::Header, (&name).into())).or_default();
                *values += &value(&entry);
            }
        }
        Some(Err(error)) => {
            _ = details.insert((Class::Property, "headers".to_owned()), error.to_string())
        }
        None => {}
    }
    details
}

fn brief(text: String) -> String {
    match text.len() {
        ..=64 => text,
        _ => body(text.trim_matches('"').as_bytes()),
    }
}

/// Within a day, since the clocks of two machines differ.
fn is_recent(time: u64) -> bool {
    let now: Duration = UNIX_EPOCH.elapsed().unwrap_or_default();
    time.abs_diff(now.as_secs()) < 86_400
}

/// A table as a sorted map.
fn table(table: &Table<'_>) -> String {
    let mut entries: Vec<String> = table
        .iter()
        .map(|(key, entry)| match entry {
            Value::Timestamp(time) if key == "time" && is_recent(time) => "time=now".to_owned(),
            entry => format!("{}={}", key.to_string_lossy(), value(&entry)),
        })
        .collect();
    entries.sort();
    format!("{{{}}}", entries.join(" "))
}

fn value(entry: &Value<'_>) -> String {
    match entry {
        Value::Table(entries) => table(entries),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(|item| value(&item)).collect();
            format!("[{}]", items.join(" "))
        }
        // `Debug` cuts a long text.
        Value::LongStr(text) if text.len() > 256 => format!("the text {}", body(text.as_bytes())),
        other => format!("{other:?}"),
    }
}
