//! Reads JSON objects key by key. The library and the program both have this module.
//!
//! An error names the path of the key. It never quotes the value, which may be a password.

use amqp_codec::{Array, ShortStr, Table, Value};

/// The keys of a JSON object that are not read yet.
pub(crate) struct Object {
    /// Where the object is, with a dot at the end: `queues[3].`. Empty at the top.
    path: String,
    fields: Vec<(ShortStr<'static>, Value<'static>)>,
}

impl Object {
    /// Unlike a map of `serde_json`, a table refuses a key that occurs twice.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let table = serde_json::from_str(text).map_err(|error| printable(&error.to_string()))?;
        Ok(Self::new(String::new(), &table))
    }

    pub(crate) fn new(path: String, table: &Table<'_>) -> Self {
        let owned =
            |(key, value): (ShortStr<'_>, Value<'_>)| (key.into_owned(), value.into_owned());
        let fields = table.iter().map(owned).collect();
        Self { path, fields }
    }

    /// Takes the value of a key. `null` counts as missing.
    pub(crate) fn get<T: FromJson>(&mut self, key: &str) -> Result<Option<T>, String> {
        let index = self.fields.iter().position(|(name, _)| *name == key);
        match index.map(|index| self.fields.remove(index).1) {
            None | Some(Value::Void) => Ok(None),
            Some(value) => T::from_json(value)
                .map(Some)
                .ok_or_else(|| self.wrong(key, T::EXPECTED)),
        }
    }

    /// Takes the value of a key that must be there.
    pub(crate) fn need<T: FromJson>(&mut self, key: &str) -> Result<T, String> {
        let value = self.get(key)?;
        value.ok_or_else(|| format!("`{}{key}` is missing: expected {}", self.path, T::EXPECTED))
    }

    /// Takes the object at a key. A missing one is empty.
    pub(crate) fn object(&mut self, key: &str) -> Result<Self, String> {
        let table: Table<'_> = self.get(key)?.unwrap_or_default();
        Ok(Self::new(format!("{}{key}.", self.path), &table))
    }

    /// The error for a key whose value is not what was expected.
    pub(crate) fn wrong(&self, key: &str, expected: &str) -> String {
        format!("`{}{key}` must be {expected}", self.path)
    }

    /// The keys that nobody has taken, with their values.
    pub(crate) fn rest(self) -> impl Iterator<Item = (ShortStr<'static>, Value<'static>)> {
        self.fields.into_iter()
    }
}

/// A type that the value of a key can have.
pub(crate) trait FromJson: Sized {
    const EXPECTED: &str;

    fn from_json(value: Value<'static>) -> Option<Self>;
}

macro_rules! from_json {
    ($($type:ty, $expected:literal, |$value:ident| $convert:expr;)*) => {$(
        impl FromJson for $type {
            const EXPECTED: &str = $expected;

            fn from_json($value: Value<'static>) -> Option<Self> {
                $convert
            }
        }
    )*};
}

from_json! {
    Value<'static>, "a value", |value| Some(value);
    bool, "true or false", |value| value.as_bool();
    u8, "a whole number from 0 to 255", |value| whole(value).as_i64()?.try_into().ok();
    u16, "a whole number from 0 to 65535", |value| whole(value).as_i64()?.try_into().ok();
    u64, "a whole number, 0 or more", |value| whole(value).as_u64();
    i64, "a whole number", |value| whole(value).as_i64();
    f64, "a number", |value| value.as_f64().or(value.as_i64().map(|number| number as f64));
    String, "a string", |value| value.as_str().map(str::to_owned);
    ShortStr<'static>, "a string of at most 255 bytes", |value| value.as_str()?.to_owned().try_into().ok();
    Array<'static>, "an array", |value| Some(value.as_array()?.clone().into_owned());
    Table<'static>, "an object", |value| match value {
        Value::Table(table) => Some(table),
        // RabbitMQ 3.13 can write an object as a list of pairs, and PHP an empty one as `[]`.
        Value::Array(pairs) => pairs.iter().map(|pair| entry(pair.as_array()?)).collect(),
        _ => None,
    };
}

fn entry(pair: &Array<'_>) -> Option<(ShortStr<'static>, Value<'static>)> {
    let [key, value] = Vec::from_iter(pair.iter().map(Value::into_owned))
        .try_into()
        .ok()?;
    Some((FromJson::from_json(key)?, value))
}

/// Templates write 1000000 as `1e+06`, and some languages as `1000000.0`.
pub(crate) fn whole(value: Value<'_>) -> Value<'_> {
    // Above this limit, a float may be a rounded integer.
    const EXACT: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
    match value {
        Value::F64(number) if number.fract() == 0.0 && number.abs() < EXACT => {
            Value::I64(number as i64)
        }
        other => other,
    }
}

/// Escapes what a terminal would obey or hide.
pub(crate) fn printable(text: &str) -> String {
    let mut printable = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            ' '..='~' => printable.push(character),
            _ => printable.extend(character.escape_debug()),
        }
    }
    printable
}
