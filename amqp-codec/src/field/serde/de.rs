//! Reads values as Rust types.

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, Visitor};

use super::{Depth, SerdeError, check_keys};
use crate::field::{ArrayIter, TableIter};
use crate::{Decimal, ShortStr, Table, Value};

/// A value that borrows its bytes, as all values that a table yields do.
pub(super) struct FromValue<'t>(pub(super) Value<'t>, pub(super) Depth);

impl FromValue<'_> {
    /// Fails for a number that changes when it is rounded to a float. serde's floats would accept it.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the result is compared with the original"
    )]
    fn check_exact(&self, round: fn(f64) -> f64) -> Result<(), SerdeError> {
        let integer: Option<i128> = self.0.as_i64().map(i128::from);
        let integer: Option<i128> = integer.or(self.0.as_timestamp().map(i128::from));
        let is_exact: bool = match (integer, self.0.as_f64()) {
            (Some(number), _) => round(number as f64) as i128 == number,
            (None, Some(number)) => number.is_nan() || round(number) == number,
            (None, None) => true,
        };
        let inexact = || SerdeError::new("the float type cannot hold the number exactly");
        is_exact.then_some(()).ok_or_else(inexact)
    }
}

impl<'t> Deserializer<'t> for FromValue<'t> {
    type Error = SerdeError;

    fn deserialize_any<V: Visitor<'t>>(self, visitor: V) -> Result<V::Value, SerdeError> {
        match self.0 {
            Value::Bool(value) => visitor.visit_bool(value),
            Value::I8(value) => visitor.visit_i8(value),
            Value::U8(value) => visitor.visit_u8(value),
            Value::I16(value) => visitor.visit_i16(value),
            Value::U16(value) => visitor.visit_u16(value),
            Value::I32(value) => visitor.visit_i32(value),
            Value::U32(value) => visitor.visit_u32(value),
            Value::I64(value) => visitor.visit_i64(value),
            Value::F32(value) => visitor.visit_f32(value),
            Value::F64(value) => visitor.visit_f64(value),
            Value::Timestamp(seconds) => visitor.visit_u64(seconds),
            Value::Void => visitor.visit_unit(),
            Value::Decimal(Decimal { scale, value }) => {
                let fields: [(&str, i32); 2] = [("scale", scale.into()), ("value", value)];
                MapDeserializer::new(fields.into_iter()).deserialize_any(visitor)
            }
            Value::LongStr(text) => {
                let bytes: &[u8] = borrowed(text.into_borrowed())?;
                match core::str::from_utf8(bytes) {
                    Ok(text) => visitor.visit_borrowed_str(text),
                    Err(_) => visitor.visit_borrowed_bytes(bytes),
                }
            }
            Value::Bytes(bytes) => visitor.visit_borrowed_bytes(borrowed(bytes.into_borrowed())?),
            Value::Array(array) => {
                let depth: Depth = self.1.enter()?;
                let values: ArrayIter<'t> = ArrayIter::over(borrowed(array.into_borrowed())?);
                SeqDeserializer::new(values.map(|it| FromValue(it, depth))).deserialize_any(visitor)
            }
            Value::Table(table) => visitor.visit_map(Entries::of(table, self.1)?),
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "rounding is the purpose")]
    fn deserialize_f32<V: Visitor<'t>>(self, visitor: V) -> Result<V::Value, SerdeError> {
        self.check_exact(|number| f64::from(number as f32))?;
        self.deserialize_any(visitor)
    }

    fn deserialize_f64<V: Visitor<'t>>(self, visitor: V) -> Result<V::Value, SerdeError> {
        self.check_exact(|number| number)?;
        self.deserialize_any(visitor)
    }

    /// Lets a `Vec<u8>` take bytes.
    fn deserialize_seq<V: Visitor<'t>>(self, visitor: V) -> Result<V::Value, SerdeError> {
        match self.0.as_bytes() {
            Some(bytes) => SeqDeserializer::new(bytes.iter().copied()).deserialize_any(visitor),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'t>>(self, visitor: V) -> Result<V::Value, SerdeError> {
        match self.0 {
            Value::Void => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'t>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, SerdeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'t>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, SerdeError> {
        if let Some(name) = self.0.as_str() {
            return visitor.visit_enum(name.into_deserializer());
        }
        match self.0 {
            Value::Table(table) if table.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(Entries::of(table, self.1)?))
            }
            _ => Err(SerdeError::new(
                "an enum is a text, or a table with one key",
            )),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'t>>(self, visitor: V) -> Result<V::Value, SerdeError> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        <W: Visitor<'t>>
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 char str string bytes byte_buf unit unit_struct tuple tuple_struct map
        struct identifier
    }
}

impl<'t> IntoDeserializer<'t, SerdeError> for FromValue<'t> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

fn borrowed(bytes: Option<&[u8]>) -> Result<&[u8], SerdeError> {
    bytes.ok_or_else(|| SerdeError::new("a value does not borrow from its table"))
}

struct Entries<'t> {
    rest: TableIter<'t>,
    /// The entry whose key was read last.
    current: Option<(ShortStr<'t>, Value<'t>)>,
    depth: Depth,
}

impl<'t> Entries<'t> {
    fn of(table: Table<'t>, depth: Depth) -> Result<Self, SerdeError> {
        check_keys(&table)?;
        Ok(Entries {
            rest: TableIter::over(borrowed(table.into_borrowed())?),
            current: None,
            depth: depth.enter()?,
        })
    }
}

impl<'t> MapAccess<'t> for Entries<'t> {
    type Error = SerdeError;

    fn next_key_seed<K: DeserializeSeed<'t>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, SerdeError> {
        self.current = self.rest.next();
        let key: Option<Value<'t>> = self.current.as_ref().map(|(key, _)| key.clone().into());
        key.map(|key| seed.deserialize(FromValue(key, self.depth)))
            .transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'t>>(&mut self, seed: V) -> Result<V::Value, SerdeError> {
        let no_key = || SerdeError::new("a value was read before its key");
        let (key, value) = self.current.take().ok_or_else(no_key)?;
        seed.deserialize(FromValue(value, self.depth))
            .map_err(|error| error.at(&key))
    }
}
