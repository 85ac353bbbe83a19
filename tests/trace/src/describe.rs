//! A frame as a name and fields.

use std::fmt;

use amqp_codec::{Frame, LongStr, ProtocolHeader, ShortStr};
use serde_json::{Map, Value};

use crate::fields::{self, Field};

/// The bytes of a body that are shown.
const PREVIEW: usize = 32;

/// A frame as a name and fields, in the order of the protocol. Fields that are not set are left out.
#[derive(Clone, PartialEq, Eq)]
pub struct Described {
    name: String,
    fields: Vec<Field>,
}

/// Does not show the fields, which have header values and the beginning of a body.
impl fmt::Debug for Described {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Described")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl Described {
    /// Describes a frame. Passwords and other answers to a login are left out.
    pub fn new(frame: &Frame<'_>) -> Self {
        let (name, fields) = match frame {
            Frame::Method { method, .. } => {
                let fields = fields::of_method(method).into_iter();
                (
                    method.id().to_string(),
                    fields.filter(is_set).map(without_secret).collect(),
                )
            }
            Frame::Header { header, .. } => {
                let mut all = vec![
                    Field::new("class_id", &header.class_id),
                    Field::new("body_size", &header.body_size),
                ];
                all.extend(fields::of_properties(&header.properties));
                ("header".to_owned(), all)
            }
            Frame::Body { payload, .. } => {
                let all = vec![
                    Field::new("bytes", &payload.len()),
                    Field::new("payload", &preview(payload)),
                ];
                ("body".to_owned(), all)
            }
            Frame::Heartbeat => ("heartbeat".to_owned(), Vec::new()),
        };
        Self { name, fields }
    }

    /// Describes something else that happens on a connection, with one field.
    pub fn event(name: &str, field: &'static str, value: &str) -> Self {
        Self {
            name: name.to_owned(),
            fields: vec![Field::new(field, &value)],
        }
    }

    /// Describes an event with any number of fields, for `amqp-decode`.
    #[doc(hidden)]
    pub fn with_fields<const N: usize>(name: &str, fields: [(&'static str, Value); N]) -> Self {
        let empty = Self::named(name);
        fields.into_iter().fold(empty, |described, (name, value)| {
            described.with(name, value)
        })
    }

    pub(crate) fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            fields: Vec::new(),
        }
    }

    /// Adds a peer's string, if there is one, in the form that it has in a frame.
    pub(crate) fn with_string<'a>(
        mut self,
        name: &'static str,
        value: impl Into<Option<&'a ShortStr<'a>>>,
    ) -> Self {
        self.fields
            .extend(value.into().map(|string| Field::new(name, string)));
        self
    }

    /// Adds a field, unless its value is null.
    pub(crate) fn with(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        let json: Value = value.into();
        let text: String = match &json {
            Value::Null => return self,
            Value::String(text) => format!("{text:?}"),
            _ => json.to_string(),
        };
        self.fields.push(Field { name, text, json });
        self
    }

    /// Describes a protocol header, for both programs.
    #[doc(hidden)]
    pub fn protocol_header(header: ProtocolHeader) -> Self {
        let [.., id, major, minor, revision] = header.to_bytes();
        let version = format!("{id} {major} {minor} {revision}");
        Self::event("protocol-header", "version", &version)
    }

    /// The name of the method, or `header`, `body` or `heartbeat`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The fields as a JSON object. In strings, U+FFFD replaces bytes that are not UTF-8.
    pub fn json(&self) -> Map<String, Value> {
        let fields = self.fields.iter();
        fields
            .map(|field| (field.name.to_owned(), field.json.clone()))
            .collect()
    }
}

/// The name, then the fields as `name=value`.
impl fmt::Display for Described {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        self.fields
            .iter()
            .try_for_each(|field| write!(f, " {}={}", field.name, field.text))
    }
}

fn is_set(field: &Field) -> bool {
    let reserved = field.name.starts_with("reserved_") || field.name == "undefined_bits";
    match field.text.as_str() {
        "false" => false,
        "0" | r#""""# => !reserved,
        _ => true,
    }
}

/// Hides the secrets of connection.start-ok, connection.secure-ok and connection.update-secret.
fn without_secret(field: Field) -> Field {
    match field.name {
        "response" | "new_secret" => Field::new(field.name, &"..."),
        _ => field,
    }
}

/// The start of a body, with dots if there is more. A character is not cut.
fn preview(payload: &[u8]) -> LongStr<'_> {
    let Some(shown) = payload.get(..PREVIEW).filter(|_| payload.len() > PREVIEW) else {
        return payload.into();
    };
    let shown = match std::str::from_utf8(shown) {
        Err(error) if error.error_len().is_none() => &shown[..error.valid_up_to()],
        _ => shown,
    };
    [shown, "…".as_bytes()].concat().into()
}
