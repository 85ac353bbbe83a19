//! Drops the texts of a program's own errors, which may quote the body.
//!
//! A finished `serde_json::Error` does not tell who has written its text. So the program's
//! `Deserialize` gets an error type of ours, whose constructors tell serde's errors apart.
//! Each part of serde's protocol is wrapped, to pass that type on to the nested values.

use std::fmt::{self, Display};

use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, Expected, MapAccess, SeqAccess, Unexpected,
    VariantAccess, Visitor,
};

pub(super) const DOES_NOT_FIT: &str = "the JSON does not fit the type";

/// The only common error that serde's derived code makes with `custom`.
pub(super) const NO_VARIANT_FITS: &str = "data did not match any variant of untagged enum";

/// A deserializer, a visitor, a seed or an access that behaves like the inner one.
pub(super) struct Discreet<T>(pub(super) T);

/// An error without any text that was given to `custom`.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct DiscreetError<E>(pub(super) E);

impl<E: de::Error> de::Error for DiscreetError<E> {
    fn custom<T: Display>(message: T) -> Self {
        let text = match message.to_string().starts_with(NO_VARIANT_FITS) {
            true => NO_VARIANT_FITS,
            false => DOES_NOT_FIT,
        };
        DiscreetError(E::custom(text))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        DiscreetError(E::invalid_type(found, expected))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        DiscreetError(E::invalid_value(found, expected))
    }

    fn invalid_length(length: usize, expected: &dyn Expected) -> Self {
        DiscreetError(E::invalid_length(length, expected))
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Self {
        DiscreetError(E::unknown_variant(variant, expected))
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Self {
        DiscreetError(E::unknown_field(field, expected))
    }

    fn missing_field(field: &'static str) -> Self {
        DiscreetError(E::missing_field(field))
    }

    fn duplicate_field(field: &'static str) -> Self {
        DiscreetError(E::duplicate_field(field))
    }
}

/// Implements methods whose last argument is a visitor.
macro_rules! pass_visitor {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(
            self,
            $($argument: $type,)*
            visitor: V,
        ) -> Result<V::Value, Self::Error> {
            self.0.$method($($argument,)* Discreet(visitor)).map_err(DiscreetError)
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Discreet<D> {
    type Error = DiscreetError<D::Error>;

    pass_visitor! {
        deserialize_any() deserialize_ignored_any() deserialize_identifier()
        deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_option() deserialize_unit() deserialize_seq() deserialize_map()
        deserialize_tuple(length: usize)
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

/// Implements the methods of a visitor for values that have no parts.
macro_rules! pass_value {
    ($($method:ident($($type:ty as $value:ident)?))*) => {$(
        fn $method<E: de::Error>(self $(, $value: $type)?) -> Result<Self::Value, E> {
            self.0.$method($($value)?).map_err(|DiscreetError(error)| error)
        }
    )*};
}

/// Implements the methods of a visitor for values whose parts it has to ask for.
macro_rules! pass_access {
    ($($method:ident($access:ident))*) => {$(
        fn $method<A: $access<'de>>(self, access: A) -> Result<Self::Value, A::Error> {
            self.0.$method(Discreet(access)).map_err(|DiscreetError(error)| error)
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Discreet<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    pass_value! {
        visit_none() visit_unit() visit_bool(bool as value) visit_char(char as value)
        visit_i8(i8 as value) visit_i16(i16 as value) visit_i32(i32 as value)
        visit_i64(i64 as value) visit_i128(i128 as value)
        visit_u8(u8 as value) visit_u16(u16 as value) visit_u32(u32 as value)
        visit_u64(u64 as value) visit_u128(u128 as value)
        visit_f32(f32 as value) visit_f64(f64 as value)
        visit_str(&str as text) visit_borrowed_str(&'de str as text) visit_string(String as text)
        visit_bytes(&[u8] as bytes) visit_borrowed_bytes(&'de [u8] as bytes)
        visit_byte_buf(Vec<u8> as bytes)
    }

    pass_access! {
        visit_some(Deserializer) visit_newtype_struct(Deserializer)
        visit_seq(SeqAccess) visit_map(MapAccess) visit_enum(EnumAccess)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Discreet<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        let result = self.0.deserialize(Discreet(deserializer));
        result.map_err(|DiscreetError(error)| error)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Discreet<A> {
    type Error = DiscreetError<A::Error>;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Self::Error> {
        let element = self.0.next_element_seed(Discreet(seed));
        element.map_err(DiscreetError)
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Discreet<A> {
    type Error = DiscreetError<A::Error>;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Self::Error> {
        self.0.next_key_seed(Discreet(seed)).map_err(DiscreetError)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<S::Value, Self::Error> {
        let value = self.0.next_value_seed(Discreet(seed));
        value.map_err(DiscreetError)
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for Discreet<A> {
    type Error = DiscreetError<A::Error>;
    type Variant = Discreet<A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), Self::Error> {
        let (name, variant) = self.0.variant_seed(Discreet(seed)).map_err(DiscreetError)?;
        Ok((name, Discreet(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Discreet<A> {
    type Error = DiscreetError<A::Error>;

    fn unit_variant(self) -> Result<(), Self::Error> {
        self.0.unit_variant().map_err(DiscreetError)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<S::Value, Self::Error> {
        let value = self.0.newtype_variant_seed(Discreet(seed));
        value.map_err(DiscreetError)
    }

    pass_visitor! {
        tuple_variant(length: usize)
        struct_variant(fields: &'static [&'static str])
    }
}
