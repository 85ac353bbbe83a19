mod getters;
mod serde;
mod stored;
mod writing;

use amqp_codec::basic::Properties;
use amqp_codec::content::{Announced, RawProperties};
use amqp_codec::{ContentHeader, Limits};

use crate::answers::{agree, fields_of};
use crate::encoded;
use crate::model::{self, FIXED_FIELDS, Field, Header};
use crate::strings::quoted;

/// Any payload of a header frame. It is read or refused as the specification says, and each way to
/// read, build, write or store its properties gives the same.
pub fn properties(data: &[u8]) {
    let list: &[u8] = data.get(FIXED_FIELDS..).unwrap_or_default();
    agree(Properties::decode(list), model::read_properties(list));
    getters::check_getters(RawProperties::from_bytes(list));
    stored::check_stored(list);

    let Some((header, expected)) = decode(data) else {
        return;
    };
    decode(&data[..data.len() - 1]);
    decode(&[data, &[0]].concat());
    assert_eq!(
        encoded(|bytes| header.clone().into_owned().encode(bytes)),
        data
    );
    assert_eq!(header.encoded_len(), data.len());

    let properties: &Properties<'_> = &header.properties;
    assert_eq!(fields_of(properties), expected.properties);
    assert_eq!(properties.encoded_len(), list.len());
    assert_eq!(properties.is_empty(), list == [0, 0]);
    if let Some(raw) = &properties.headers {
        for limits in model::limits_to_try(raw.as_bytes()) {
            agree(
                properties.headers(&limits),
                model::read_table(raw.as_bytes(), &limits),
            );
        }
    }
    serde::check_serde(properties, &expected.properties);
    // Any number is a valid body size, so its bytes can make choices.
    writing::check_writing(properties, list, header.body_size.to_le_bytes());
}

fn decode(payload: &[u8]) -> Option<(ContentHeader<'_>, Header<'_>)> {
    let announced = agree(Announced::decode(payload), model::read_header(payload));
    let (header, expected) = agree(ContentHeader::decode(payload), model::read_header(payload))?;
    for found in [announced?.0, Announced::from(&header)] {
        assert_eq!(
            (found.class_id, found.body_size),
            (expected.class, expected.body_size)
        );
    }
    Some((header, expected))
}

/// The line names each property, and the keys of the headers without their values.
pub(crate) fn header_log_line(header: &Header<'_>) -> String {
    let mut line: String = format!(
        "header class_id={} body_size={}",
        header.class, header.body_size
    );
    for (spec, field) in model::PROPERTIES.iter().zip(&header.properties) {
        let value: String = match *field {
            None | Some(Field::Bit(_)) => continue,
            Some(Field::Number(number)) => number.to_string(),
            Some(Field::Text(bytes)) => quoted(bytes),
            Some(Field::Table(content)) => match model::read_table(content, &Limits::default()) {
                Ok(entries) => {
                    let keys = entries.iter().map(|(key, _)| quoted(key) + ": ...");
                    format!("{{{}}}", Vec::from_iter(keys).join(", "))
                }
                Err(_) => quoted(b"..."),
            },
        };
        line += &format!(" {}={value}", spec.name);
    }
    line
}
