//! Makes values from Rust types.

use alloc::string::ToString;
use alloc::vec::Vec;

use serde::ser::{self, Serialize, Serializer};

use super::{Depth, SerdeError, key_of, long, table_of};
use crate::{ShortStr, Table, Value};

type Made = Result<Value<'static>, SerdeError>;

pub(super) struct ToValue(pub(super) Depth);

impl ToValue {
    fn open(self, variant: Option<&'static str>) -> Result<Container, SerdeError> {
        let outer: Depth = variant.map_or(Ok(self.0), |_| self.0.enter())?;
        Ok(Container {
            depth: outer.enter()?,
            variant,
            keys: Vec::new(),
            values: Vec::new(),
        })
    }
}

/// Defines methods that make a value from their arguments alone.
macro_rules! values {
    ($($method:ident($($name:tt: $type:ty),*) => $made:expr;)*) => {$(
        fn $method(self, $($name: $type),*) -> Made {
            $made
        }
    )*};
}

impl Serializer for ToValue {
    type Ok = Value<'static>;
    type Error = SerdeError;
    type SerializeSeq = Container;
    type SerializeTuple = Container;
    type SerializeTupleStruct = Container;
    type SerializeTupleVariant = Container;
    type SerializeMap = Container;
    type SerializeStruct = Container;
    type SerializeStructVariant = Container;

    values! {
        serialize_bool(value: bool) => Ok(value.into());
        serialize_i8(value: i8) => Ok(value.into());
        serialize_u8(value: u8) => Ok(value.into());
        serialize_i16(value: i16) => Ok(value.into());
        serialize_u16(value: u16) => Ok(value.into());
        serialize_i32(value: i32) => Ok(value.into());
        serialize_u32(value: u32) => Ok(value.into());
        serialize_i64(value: i64) => Ok(value.into());
        serialize_u64(value: u64) => long(value);
        serialize_i128(value: i128) => long(value);
        serialize_u128(value: u128) => long(value);
        serialize_f32(value: f32) => Ok(value.into());
        serialize_f64(value: f64) => Ok(value.into());
        serialize_char(value: char) => Ok(value.to_string().into());
        serialize_str(value: &str) => Ok(value.to_string().into());
        serialize_bytes(value: &[u8]) => Ok(value.to_vec().into());
        serialize_none() => Ok(Value::Void);
        serialize_unit() => Ok(Value::Void);
        serialize_unit_struct(_: &'static str) => Ok(Value::Void);
        serialize_unit_variant(_: &'static str, _: u32, variant: &'static str) => Ok(variant.into());
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Made {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Made {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Made {
        let mut table: Container = self.open(None)?;
        table.field(variant, value)?;
        table.into_table()
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Container, SerdeError> {
        self.open(None)
    }

    fn serialize_tuple(self, _: usize) -> Result<Container, SerdeError> {
        self.open(None)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Container, SerdeError> {
        self.open(None)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Container, SerdeError> {
        self.open(Some(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Container, SerdeError> {
        self.open(None)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Container, SerdeError> {
        self.open(None)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Container, SerdeError> {
        self.open(Some(variant))
    }
}

/// A table or an array in the making. An array has no keys.
pub(super) struct Container {
    depth: Depth,
    /// The enum variant that holds the container.
    variant: Option<&'static str>,
    keys: Vec<ShortStr<'static>>,
    values: Vec<Value<'static>>,
}

impl Container {
    fn push<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), SerdeError> {
        match (value.serialize(ToValue(self.depth)), self.keys.last()) {
            (Ok(value), _) => self.values.push(value),
            (Err(error), Some(key)) => return Err(error.at(key)),
            (Err(error), None) => return Err(error),
        }
        Ok(())
    }

    fn field<T: Serialize + ?Sized>(&mut self, key: &str, value: &T) -> Result<(), SerdeError> {
        self.keys.push(key_of(key.as_bytes())?);
        self.push(value)
    }

    fn into_array(self) -> Made {
        in_variant(
            self.variant,
            Value::Array(self.values.into_iter().collect()),
        )
    }

    fn into_table(self) -> Made {
        let table: Table<'static> = table_of(self.keys.into_iter().zip(self.values).collect())?;
        in_variant(self.variant, table.into())
    }
}

fn in_variant(variant: Option<&str>, value: Value<'static>) -> Made {
    Ok(match variant {
        Some(name) => Table::from([(key_of(name.as_bytes())?, value)]).into(),
        None => value,
    })
}

/// Implements serde's traits for containers, which differ only in names.
macro_rules! containers {
    ($($trait:ident::$method:ident($($key:ident)?) => $add:ident, $end:ident;)*) => {$(
        impl ser::$trait for Container {
            type Ok = Value<'static>;
            type Error = SerdeError;

            fn $method<T: Serialize + ?Sized>(&mut self, $($key: &'static str,)? value: &T) -> Result<(), SerdeError> {
                self.$add($($key,)? value)
            }

            fn end(self) -> Made {
                self.$end()
            }
        }
    )*};
}

containers! {
    SerializeSeq::serialize_element() => push, into_array;
    SerializeTuple::serialize_element() => push, into_array;
    SerializeTupleStruct::serialize_field() => push, into_array;
    SerializeTupleVariant::serialize_field() => push, into_array;
    SerializeStruct::serialize_field(key) => field, into_table;
    SerializeStructVariant::serialize_field(key) => field, into_table;
}

impl ser::SerializeMap for Container {
    type Ok = Value<'static>;
    type Error = SerdeError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), SerdeError> {
        let key: Value<'static> = key.serialize(ToValue(self.depth))?;
        let not_text = || SerdeError::new("a key is not text");
        self.keys
            .push(key_of(key.as_bytes().ok_or_else(not_text)?)?);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), SerdeError> {
        self.push(value)
    }

    fn end(self) -> Made {
        self.into_table()
    }
}
