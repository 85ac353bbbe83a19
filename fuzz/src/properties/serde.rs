//! Properties in the formats of serde. A table serves as the format.

use amqp_codec::basic::Properties;
use amqp_codec::{Limits, Table};

use crate::answers::{entries_of, fields_of};
use crate::model::{self, Entries, Field, Plain};
use crate::tables::{has_key_that_is_no_text, through_serde};

pub(super) fn check_serde(properties: &Properties<'_>, fields: &[Option<Field<'_>>]) {
    let expected: Option<Plain> = as_map(fields).and_then(|map| through_serde(&map, 64));
    let expected: Option<Plain> = expected.filter(|map| !map.has_non_finite());
    let written: Option<Table<'_>> = Table::from_serde(properties).ok();
    assert_eq!(written.as_ref().map(entries_of).map(Plain::Table), expected);
    let Some((written, expected)) = written.zip(expected) else {
        return;
    };

    let read: Option<Properties<'_>> = written.to_serde().ok();
    assert_eq!(read.is_none(), has_key_that_is_no_text(&expected));
    if let Some(read) = read {
        let map: Option<Plain> = as_map(&fields_of(&read));
        assert_eq!(map.and_then(|map| through_serde(&map, 64)), Some(expected));
    }
}

/// The properties that are set, by their names. `None` if the headers are malformed.
fn as_map(fields: &[Option<Field<'_>>]) -> Option<Plain> {
    let mut map: Entries = Vec::new();
    for (spec, field) in model::PROPERTIES.iter().zip(fields) {
        let value: Plain = match *field {
            None | Some(Field::Bit(_)) => continue,
            Some(Field::Number(seconds)) if spec.name == "timestamp" => Plain::Timestamp(seconds),
            Some(Field::Number(octet)) => Plain::Integer(b'B', octet as i64),
            Some(Field::Text(bytes)) => Plain::Text(bytes.to_vec()),
            Some(Field::Table(content)) => {
                Plain::Table(model::read_table(content, &Limits::default()).ok()?)
            }
        };
        map.push((spec.name.replace("kind", "type").into_bytes(), value));
    }
    Some(Plain::Table(map))
}
