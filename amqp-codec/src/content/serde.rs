//! Writes and reads the properties of a message in formats such as JSON and TOML.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::ser::{self, SerializeMap};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::basic::Properties;
use crate::{Limits, RawTable, ShortStr, Table};

/// Implements both directions from one list: the key, the field, and the type that converts the field's value.
macro_rules! properties {
    ($($key:literal $field:ident $format:ident,)*) => {
        /// Writes a map of the properties that are set. The keys are the names of the fields, except that `kind` is
        /// `type`, as in RabbitMQ's HTTP API. A string that is not UTF-8 is written as bytes.
        ///
        /// `headers` is written like a [`Table`], without its field types, and fails in the same cases. It also fails if
        /// it is malformed or exceeds the default [`Limits`]. To store properties exactly, use [`Properties::encode`].
        ///
        /// ```
        /// use amqp_codec::basic::Properties;
        ///
        /// let json = r#"{"headers":{"attempt":2},"delivery_mode":2,"type":"order"}"#;
        /// let properties: Properties = serde_json::from_str(json).unwrap();
        /// assert_eq!(properties.delivery_mode, Some(2));
        /// assert_eq!(serde_json::to_string(&properties).unwrap(), json);
        /// ```
        impl Serialize for Properties<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let Properties { $($field),* } = self;
                let mut map = serializer.serialize_map(Some(self.flags().count_ones() as usize))?;
                $(if let Some(value) = $field {
                    map.serialize_entry($key, &$format(Clone::clone(value)))?;
                })*
                map.end()
            }
        }

        impl<'de> Visitor<'de> for PropertiesVisitor {
            type Value = Properties<'static>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map of message properties")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                $(let mut $field: Option<Option<$format<_>>> = None;)*
                while let Some(key) = map.next_key::<String>()? {
                    match key.as_str() {
                        $($key if $field.is_some() => return Err(de::Error::duplicate_field($key)),
                        $key => $field = Some(map.next_value()?),)*
                        _ => return Err(de::Error::custom(format_args!("unknown property {key:?}"))),
                    }
                }
                Ok(Properties { $($field: $field.flatten().map(|value| value.0)),* })
            }
        }
    };
}

properties! {
    "content_type" content_type Text,
    "content_encoding" content_encoding Text,
    "headers" headers Headers,
    "delivery_mode" delivery_mode Number,
    "priority" priority Number,
    "correlation_id" correlation_id Text,
    "reply_to" reply_to Text,
    "expiration" expiration Text,
    "message_id" message_id Text,
    "timestamp" timestamp Number,
    "type" kind Text,
    "user_id" user_id Text,
    "app_id" app_id Text,
    "cluster_id" cluster_id Text,
}

struct PropertiesVisitor;

/// Reads such a map from a format that describes itself, such as JSON or TOML. A property that is missing or `null` is
/// not set.
///
/// Fails if a key is unknown or occurs twice, or if a value does not fit its property.
impl<'de> Deserialize<'de> for Properties<'_> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(PropertiesVisitor)
    }
}

struct Number<T>(T);

impl<T: Serialize> Serialize for Number<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Number<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Number)
    }
}

struct Headers<T>(T);

impl Serialize for Headers<RawTable<'_>> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let table = self.0.decode(&Limits::default());
        table.map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Headers<RawTable<'_>> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Table::deserialize(deserializer).map(|table| Headers(table.into()))
    }
}

struct Text<T>(T);

impl Serialize for Text<ShortStr<'_>> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.as_str() {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.serialize_bytes(self.0.as_bytes()),
        }
    }
}

impl<'de> Deserialize<'de> for Text<ShortStr<'_>> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextVisitor).map(Text)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = ShortStr<'static>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string of at most 255 bytes")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Self::Value, E> {
        let text = ShortStr::try_from(bytes).map_err(E::custom)?;
        Ok(text.into_owned())
    }

    /// JSON writes bytes as a list of numbers.
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let bytes = core::iter::from_fn(|| seq.next_element::<u8>().transpose());
        let one_too_many = bytes.take(ShortStr::MAX_LEN + 1);
        self.visit_bytes(&one_too_many.collect::<Result<Vec<u8>, _>>()?)
    }
}
