//! Writes and reads tables in formats such as JSON and TOML.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::ser::{self, SerializeMap};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Depth, check_keys, key_of, long, table_of};
use crate::{Decimal, ShortStr, Table, Value};

/// Writes a map of plain values, as [`Table::to_serde`] reads them. The field types are not written: to store a table
/// exactly, use [`Table::as_bytes`].
///
/// Fails if a key occurs twice, if a float is not finite, or if the table is nested deeper than 64 levels.
impl Serialize for Table<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // JSON would silently write `null`.
        if self.has_non_finite() {
            return Err(ser::Error::custom("a float is not finite"));
        }
        Plain(Value::Table(self.as_borrowed()), Depth::MAX).serialize(serializer)
    }
}

struct Plain<'t>(Value<'t>, Depth);

impl Serialize for Plain<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Value::Bool(value) => value.serialize(serializer),
            Value::I8(value) => value.serialize(serializer),
            Value::U8(value) => value.serialize(serializer),
            Value::I16(value) => value.serialize(serializer),
            Value::U16(value) => value.serialize(serializer),
            Value::I32(value) => value.serialize(serializer),
            Value::U32(value) => value.serialize(serializer),
            Value::I64(value) => value.serialize(serializer),
            Value::F32(value) => value.serialize(serializer),
            Value::F64(value) => value.serialize(serializer),
            Value::Timestamp(seconds) => seconds.serialize(serializer),
            Value::Void => serializer.serialize_unit(),
            Value::Decimal(Decimal { scale, value }) => {
                serializer.collect_map([("scale", i32::from(*scale)), ("value", *value)])
            }
            Value::LongStr(text) => match text.as_str() {
                Ok(text) => serializer.serialize_str(text),
                Err(_) => serializer.serialize_bytes(text.as_bytes()),
            },
            Value::Bytes(bytes) => serializer.serialize_bytes(bytes.as_bytes()),
            Value::Array(array) => {
                let depth: Depth = self.1.enter().map_err(ser::Error::custom)?;
                serializer.collect_seq(array.iter().map(|value| Plain(value, depth)))
            }
            Value::Table(table) => {
                let depth: Depth = self.1.enter().map_err(ser::Error::custom)?;
                check_keys(table).map_err(ser::Error::custom)?;
                let mut map: S::SerializeMap = serializer.serialize_map(Some(table.len()))?;
                for (key, value) in table {
                    map.serialize_entry(&Plain(key.into(), depth), &Plain(value, depth))?;
                }
                map.end()
            }
        }
    }
}

/// Reads a map from a format that describes itself, such as JSON or TOML. Their integers become [`Value::I64`], their
/// floats [`Value::F64`], and `null` becomes [`Value::Void`].
///
/// Fails in the same cases as [`Table::from_serde`].
impl<'de> Deserialize<'de> for Table<'_> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Any(Depth::MAX).deserialize(deserializer)? {
            Value::Table(table) => Ok(table),
            // Erlang and PHP write an empty map as an empty list.
            Value::Array(array) if array.is_empty() => Ok(Table::EMPTY),
            _ => Err(de::Error::custom("a table is made from a map")),
        }
    }
}

/// Reads whatever value comes.
#[derive(Clone, Copy)]
struct Any(Depth);

impl<'de> DeserializeSeed<'de> for Any {
    type Value = Value<'static>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

/// Defines methods that make a value from their arguments alone.
macro_rules! values {
    ($($method:ident($($name:ident: $type:ty)?) => $made:expr;)*) => {$(
        fn $method<E: de::Error>(self, $($name: $type)?) -> Result<Value<'static>, E> {
            $made
        }
    )*};
}

impl<'de> Visitor<'de> for Any {
    type Value = Value<'static>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of a table")
    }

    values! {
        visit_bool(value: bool) => Ok(value.into());
        visit_i8(value: i8) => Ok(value.into());
        visit_u8(value: u8) => Ok(value.into());
        visit_i16(value: i16) => Ok(value.into());
        visit_u16(value: u16) => Ok(value.into());
        visit_i32(value: i32) => Ok(value.into());
        visit_u32(value: u32) => Ok(value.into());
        visit_i64(value: i64) => Ok(value.into());
        visit_u64(value: u64) => long(value).map_err(E::custom);
        visit_i128(value: i128) => long(value).map_err(E::custom);
        visit_u128(value: u128) => long(value).map_err(E::custom);
        visit_f32(value: f32) => Ok(value.into());
        visit_f64(value: f64) => Ok(value.into());
        visit_str(value: &str) => Ok(value.to_string().into());
        visit_bytes(value: &[u8]) => Ok(value.to_vec().into());
        visit_none() => Ok(Value::Void);
        visit_unit() => Ok(Value::Void);
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let inner: Any = Any(self.0.enter().map_err(de::Error::custom)?);
        let values = core::iter::from_fn(|| seq.next_element_seed(inner).transpose());
        values.collect::<Result<_, A::Error>>().map(Value::Array)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let inner: Any = Any(self.0.enter().map_err(de::Error::custom)?);
        let mut entries: Vec<(ShortStr<'static>, Value<'static>)> = Vec::new();
        while let Some(key) = map.next_key::<String>()? {
            let key: ShortStr<'static> = key_of(key.as_bytes()).map_err(de::Error::custom)?;
            entries.push((key, map.next_value_seed(inner)?));
        }
        table_of(entries)
            .map(Value::Table)
            .map_err(de::Error::custom)
    }
}
