//! Tables as a format of serde, and as a type for other formats. A table is converted to a table,
//! which uses both sides at once.

use std::collections::{BTreeMap, BTreeSet};

use amqp_codec::{Table, Value, short};

use crate::answers::entries_of;
use crate::model::{Entries, Plain};

pub(super) fn check_serde(table: &Table<'_>, entries: &Entries) {
    let whole: Plain = Plain::Table(entries.clone());
    let expected: Option<Plain> = through_serde(&whole, 64);
    let tree = |table: Table<'_>| Plain::Table(entries_of(&table));

    let written: Option<Plain> = Table::from_serde(table).ok().map(tree);
    assert_eq!(
        written,
        expected.clone().filter(|_| !whole.has_non_finite())
    );
    let read: Option<Plain> = table.to_serde().ok().map(tree);
    assert_eq!(read, expected.filter(|_| !has_key_that_is_no_text(&whole)));

    for ((_, value), (_, expected)) in table.iter().zip(entries) {
        check_number(value, expected);
    }
}

/// What is left of a value in serde's types, or `None` if it is refused. It may nest `levels` tables
/// and arrays.
pub(crate) fn through_serde(value: &Plain, levels: u8) -> Option<Plain> {
    let inner = |value: &Plain| through_serde(value, levels - 1);
    Some(match value {
        Plain::Array(_) | Plain::Table(_) if levels == 0 => return None,
        Plain::Array(values) => Plain::Array(values.iter().map(inner).collect::<Option<_>>()?),
        Plain::Table(entries) => {
            let mut keys: BTreeSet<&[u8]> = BTreeSet::new();
            let mut converted: Entries = Vec::new();
            for (key, value) in entries {
                keys.insert(key).then_some(())?;
                converted.push((key.clone(), inner(value)?));
            }
            Plain::Table(converted)
        }
        Plain::Decimal(scale, digits) => {
            let scale = (b"scale".to_vec(), Plain::Integer(b'I', (*scale).into()));
            let digits = (b"value".to_vec(), Plain::Integer(b'I', (*digits).into()));
            return through_serde(&Plain::Table(vec![scale, digits]), levels);
        }
        Plain::Timestamp(seconds) => Plain::Integer(b'l', (*seconds).try_into().ok()?),
        Plain::Text(bytes) if str::from_utf8(bytes).is_err() => Plain::Bytes(bytes.clone()),
        other => other.clone(),
    })
}

pub(crate) fn has_key_that_is_no_text(value: &Plain) -> bool {
    value.any(&|value| match value {
        Plain::Table(entries) => entries.iter().any(|(key, _)| str::from_utf8(key).is_err()),
        _ => false,
    })
}

/// A number is read as any type that holds it exactly, but a float never as an integer.
fn check_number(value: Value<'_>, expected: &Plain) {
    let table: Table<'_> = Table::from([(short!("key"), value)]);
    macro_rules! read {
        ($type:ty) => {
            table
                .to_serde::<BTreeMap<&str, $type>>()
                .ok()
                .map(|map| map["key"])
        };
    }
    let integer: Option<i128> = match *expected {
        Plain::Timestamp(seconds) => Some(seconds.into()),
        _ => expected.integer().map(i128::from),
    };
    assert_eq!(read!(u8), integer.and_then(|number| number.try_into().ok()));
    assert_eq!(
        read!(i64),
        integer.and_then(|number| number.try_into().ok())
    );
    assert_eq!(
        read!(u64),
        integer.and_then(|number| number.try_into().ok())
    );
    assert_eq!(read!(Option<bool>) == Some(None), *expected == Plain::Void);

    if expected.float().is_some_and(f64::is_nan) {
        assert!(read!(f32).is_some_and(f32::is_nan) && read!(f64).is_some_and(f64::is_nan));
        return;
    }
    let exact: Option<i128> = integer.filter(|number| *number as f64 as i128 == *number);
    let double: Option<f64> = expected.float().or(exact.map(|number| number as f64));
    assert_eq!(read!(f64), double);
    let single: Option<f64> = double.filter(|float| f64::from(*float as f32) == *float);
    assert_eq!(read!(f32).map(f64::from), single);
}
