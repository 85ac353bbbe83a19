//! Tables and serde. A table is a data format for Rust types ([`ser`], [`de`]), and a type for other formats
//! ([`formats`]).

mod de;
mod formats;
mod ser;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::de::{Expected, Unexpected};
use serde::{Deserialize, Serialize};

use super::{Table, Value};
use crate::ShortStr;

impl Table<'_> {
    /// Makes a table from a struct or a map.
    ///
    /// | Rust | field |
    /// |---|---|
    /// | `bool`, floats, integers up to `i64` and `u32` | the same type |
    /// | `u64`, `usize`, `i128`, `u128` | [`Value::I64`] |
    /// | strings, `char`, an enum variant without data | [`Value::LongStr`] |
    /// | `None`, `()` | [`Value::Void`] |
    /// | sequences and tuples, also `Vec<u8>` | [`Value::Array`] |
    /// | a type that serializes as bytes | [`Value::Bytes`] |
    /// | structs and maps | [`Value::Table`] |
    /// | an enum variant with data | a table whose only key is the variant's name |
    ///
    /// # Errors
    /// `value` is no struct or map, or is nested deeper than 64 levels. An integer does not fit into an `i64`. A key is
    /// not text, has more than 255 bytes, or occurs twice.
    pub fn from_serde<T: Serialize + ?Sized>(value: &T) -> Result<Table<'static>, SerdeError> {
        match value.serialize(ser::ToValue(Depth::MAX))? {
            Value::Table(table) => Ok(table),
            _ => Err(SerdeError::new("a table is made from a struct or a map")),
        }
    }

    /// Reads the table as a struct or a map. This is the reverse of [`from_serde`](Self::from_serde).
    ///
    /// A number can be read as any numeric type that holds it exactly, except that a float is never an integer. A
    /// timestamp is a `u64` of seconds, and a decimal is a struct with `scale` and `value`. A struct ignores the keys
    /// that it does not know, unless it has `#[serde(deny_unknown_fields)]`.
    ///
    /// # Errors
    /// A value is missing or does not fit its type, a key occurs twice, or a value that is read is nested deeper than 64
    /// levels.
    pub fn to_serde<'t, T: Deserialize<'t>>(&'t self) -> Result<T, SerdeError> {
        T::deserialize(de::FromValue(Value::Table(self.as_borrowed()), Depth::MAX))
    }
}

/// Why [`Table::from_serde`] or [`Table::to_serde`] failed. The message names the key, but
/// not its value, unless a `Deserialize` of your own puts that into its error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SerdeError {
    message: String,
    /// The keys that lead to the value, from the inside out.
    keys: Vec<String>,
}

impl SerdeError {
    fn new(message: impl fmt::Display) -> Self {
        SerdeError {
            message: message.to_string(),
            keys: Vec::new(),
        }
    }

    fn at(mut self, key: &ShortStr<'_>) -> Self {
        self.keys.push(key.to_string_lossy().into_owned());
        self
    }
}

impl fmt::Display for SerdeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for key in self.keys.iter().rev() {
            write!(f, "in {key:?}: ")?;
        }
        // serde puts the names of unknown fields into its messages as they are.
        self.message.chars().try_for_each(|char| match char {
            '"' | '\'' | '\\' => write!(f, "{char}"),
            _ => write!(f, "{}", char.escape_debug()),
        })
    }
}

impl core::error::Error for SerdeError {}

impl serde::ser::Error for SerdeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        SerdeError::new(message)
    }
}

/// serde's own texts would quote the value, which can be that of a header.
impl serde::de::Error for SerdeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        SerdeError::new(message)
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let found = without_value(found);
        SerdeError::new(format!("invalid type: {found}, expected {expected}"))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let found = without_value(found);
        SerdeError::new(format!("invalid value: {found}, expected {expected}"))
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        SerdeError::new(format!("unknown variant, expected one of {expected:?}"))
    }
}

fn without_value(found: Unexpected<'_>) -> Unexpected<'_> {
    Unexpected::Other(match found {
        Unexpected::Bool(_) => "boolean",
        Unexpected::Unsigned(_) | Unexpected::Signed(_) => "integer",
        Unexpected::Float(_) => "floating point",
        Unexpected::Char(_) => "character",
        Unexpected::Str(_) => "string",
        other => return other,
    })
}

/// How many more tables and arrays may be entered. serde recurses, so this limit protects the stack.
#[derive(Clone, Copy)]
struct Depth(u8);

impl Depth {
    /// The default of [`Limits::table_depth`](crate::Limits::table_depth).
    const MAX: Depth = Depth(64);

    fn enter(self) -> Result<Depth, SerdeError> {
        let too_deep = || SerdeError::new("tables and arrays are nested deeper than 64 levels");
        self.0.checked_sub(1).map(Depth).ok_or_else(too_deep)
    }
}

/// Fails if a key occurs twice, because a table would answer with its first value and a map would keep the last.
fn check_keys(table: &Table<'_>) -> Result<(), SerdeError> {
    let mut seen: BTreeSet<ShortStr<'_>> = BTreeSet::new();
    match table.iter().find(|(key, _)| !seen.insert(key.clone())) {
        Some((key, _)) => Err(SerdeError::new("the key occurs twice").at(&key)),
        None => Ok(()),
    }
}

/// Makes a table of entries whose keys must differ.
fn table_of(entries: Vec<(ShortStr<'_>, Value<'_>)>) -> Result<Table<'static>, SerdeError> {
    let table: Table<'static> = entries.into_iter().collect();
    check_keys(&table).map(|()| table)
}

fn key_of(text: &[u8]) -> Result<ShortStr<'static>, SerdeError> {
    let too_long = |_| SerdeError::new("a key has more than 255 bytes");
    ShortStr::try_from(text.to_vec()).map_err(too_long)
}

/// Converts an integer of a type that tables do not have.
fn long(number: impl TryInto<i64>) -> Result<Value<'static>, SerdeError> {
    let too_large = |_| SerdeError::new("an integer does not fit into 64 bits with a sign");
    number.try_into().map(Value::I64).map_err(too_large)
}
