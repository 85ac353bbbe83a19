//! The ways to build properties and to write a message. Each must give the model's bytes.

use amqp_codec::basic::{self, Properties};
use amqp_codec::content::{self, Property, PropertyBuf, PublishFields, RawProperties};
use amqp_codec::{EncodeError, RawTable, ShortStr, TooLong, Value};

use super::getters::ALL;
use crate::answers::fields_of;
use crate::model::{self, Field, Plain};
use crate::{check_room, encoded};

const CHANNEL: u16 = 0x0102;

/// `list` holds the bytes of `properties`.
pub(super) fn check_writing(properties: &Properties<'_>, list: &[u8], choices: [u8; 8]) {
    let [flags, exchange_len, key_len, body_frames, order @ ..] = choices;
    let name = |letter: u8, len: u8| ShortStr::try_from(vec![letter; len.into()]);
    let publish: basic::Publish<'_> = basic::Publish {
        exchange: name(b'e', exchange_len).expect("at most 255 bytes"),
        routing_key: name(b'k', key_len).expect("at most 255 bytes"),
        mandatory: flags & 1 == 1,
        ..Default::default()
    };
    check_message(&publish, properties, list, usize::from(body_frames % 3));

    let converted: PropertyBuf = properties.try_into().expect("less than 4 GiB");
    for built in [converted, build(properties, order)] {
        check_built(&publish, &built, properties);
        if let Some(headers) = &properties.headers {
            check_header_changes(&publish, &built, properties, headers.as_bytes());
        }
    }
}

fn method_bytes(publish: &basic::Publish<'_>) -> Vec<u8> {
    let mut bytes: Vec<u8> = vec![0, 60, 0, 40, 0, 0];
    for name in [&publish.exchange, &publish.routing_key] {
        bytes.push(name.len() as u8);
        bytes.extend_from_slice(name.as_bytes());
    }
    bytes.push(u8::from(publish.mandatory));
    bytes
}

/// Writes the message with the smallest `frame_max` that it fits, and with bodies around a number of
/// full frames.
fn check_message(
    publish: &basic::Publish<'_>,
    properties: &Properties<'_>,
    list: &[u8],
    frames: usize,
) {
    let method: Vec<u8> = method_bytes(publish);
    let header_len: usize = 8 + model::FIXED_FIELDS + list.len();
    let frame_max: u32 = header_len.max(8 + method.len()) as u32;
    let mut nothing: Vec<u8> = Vec::new();
    let too_large: EncodeError = EncodeError::FrameTooLarge {
        size: frame_max.into(),
        frame_max: frame_max - 1,
    };
    let result = content::encode(
        CHANNEL,
        publish,
        properties,
        b"",
        frame_max - 1,
        &mut nothing,
    );
    assert_eq!((result, nothing.len()), (Err(too_large), 0));

    let raw: RawProperties<'_> = RawProperties::from_bytes(list);
    assert_eq!(content::relayed_header_len(raw), header_len);
    let full: usize = frames * (frame_max as usize - 8);
    for len in [full.saturating_sub(1), full, full + 1] {
        let body: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        let expected: Vec<Vec<u8>> =
            model::write_message(CHANNEL, [&method, list, &body], frame_max);
        let (whole, head): (Vec<u8>, Vec<u8>) = (expected.concat(), expected[..2].concat());
        assert_eq!(
            content::encoded_len(publish, properties, len, frame_max),
            whole.len()
        );
        check_room(&whole, |buffer| {
            content::encode(CHANNEL, publish, properties, &body, frame_max, buffer)
        });
        check_room(&head, |buffer| {
            content::encode_head(CHANNEL, publish, properties, len as u64, buffer)
        });
        check_room(&head, |buffer| {
            content::relay_head(CHANNEL, publish, raw, len as u64, buffer)
        });
    }
}

/// Sets the properties in an order that `order` chooses. Some get another value first.
fn build(properties: &Properties<'_>, [first, step, drafts @ ..]: [u8; 4]) -> PropertyBuf {
    let fields: Vec<Option<Field<'_>>> = fields_of(properties);
    // Each of these steps visits all 14 places.
    let step: usize = [1, 3, 5, 9, 11, 13][usize::from(step) % 6];
    let places = (0..ALL.len()).map(|turn| (usize::from(first) + turn * step) % ALL.len());
    let mut built: PropertyBuf = PropertyBuf::new();
    for place in places
        .clone()
        .filter(|place| u16::from_le_bytes(drafts) >> place & 1 == 1)
    {
        let draft: Option<Field<'_>> = fields[place].map(|field| match field {
            Field::Text(_) => Field::Text(&[b'?'; 255]),
            Field::Table(_) => Field::Table(b"\x01?V"),
            Field::Bit(_) | Field::Number(_) => Field::Number(63),
        });
        set(&mut built, ALL[place], draft);
    }
    for place in places {
        set(&mut built, ALL[place], fields[place]);
        assert_eq!(
            built.set_short_str(ALL[place], &[0; 256]),
            Err(TooLong { len: 256 })
        );
    }
    built
}

fn set(built: &mut PropertyBuf, property: Property, field: Option<Field<'_>>) {
    match field {
        None | Some(Field::Bit(_)) => {}
        Some(Field::Number(seconds)) if property == Property::Timestamp => {
            built.set_timestamp(seconds)
        }
        Some(Field::Number(octet)) => built.set_octet(property, octet as u8),
        Some(Field::Text(bytes)) => assert_eq!(built.set_short_str(property, bytes), Ok(())),
        Some(Field::Table(content)) => {
            assert_eq!(built.set_headers(&RawTable::from_bytes(content)), Ok(()))
        }
    }
}

/// The builder holds `expected`, and `encode_publish` writes that, also with one more header.
fn check_built(publish: &basic::Publish<'_>, built: &PropertyBuf, expected: &Properties<'_>) {
    assert_eq!(built.decode(), *expected);
    assert_eq!(
        (built.encoded_len(), built.is_empty()),
        (expected.encoded_len(), expected.is_empty())
    );
    for (property, field) in ALL.into_iter().zip(fields_of(expected)) {
        assert_eq!(built.has(property), field.is_some());
        let text: Option<ShortStr<'_>> = built.short_str(property);
        let text: Option<Field<'_>> = text.as_ref().map(|text| Field::Text(text.as_bytes()));
        assert_eq!(text, field.filter(|field| matches!(field, Field::Text(_))));
    }

    let fields: PublishFields<'_> = PublishFields {
        exchange: &publish.exchange,
        routing_key: &publish.routing_key,
        mandatory: publish.mandatory,
    };
    let headers: Option<&[u8]> = expected.headers.as_ref().map(RawTable::as_bytes);
    for extra in [&b""[..], b"\x05extraV"] {
        let all: Vec<u8> = [extra, headers.unwrap_or_default()].concat();
        let has_headers: bool = headers.is_some() || !extra.is_empty();
        let expected: Properties<'_> = with_headers(expected, has_headers.then_some(&all));
        let list: Vec<u8> = encoded(|bytes| expected.encode(bytes));
        let frames =
            model::write_message(CHANNEL, [&method_bytes(publish), &list, b"body"], u32::MAX);
        let mut written: Vec<u8> = Vec::new();
        content::encode_publish(CHANNEL, fields, built, extra, 4, &mut written);
        assert_eq!(written, frames[..2].concat());
    }
}

/// Setting or removing a header affects all entries with its name. Without the last header, the
/// property is not set.
fn check_header_changes(
    publish: &basic::Publish<'_>,
    built: &PropertyBuf,
    properties: &Properties<'_>,
    content: &[u8],
) {
    let entries: Vec<(&[u8], &[u8])> = model::split_entries(content);
    let Some(&(name, _)) = entries.last() else {
        return;
    };
    let well_formed: usize = entries.iter().map(|(_, entry)| entry.len()).sum();
    let others = entries.iter().filter(|(key, _)| *key != name);
    let mut rest: Vec<u8> = Vec::from_iter(others.map(|(_, entry)| *entry)).concat();
    rest.extend_from_slice(&content[well_formed..]);

    let mut changed: PropertyBuf = built.clone();
    changed.remove_header(name);
    let left: Option<&[u8]> = Some(&rest[..]).filter(|rest| !rest.is_empty());
    check_built(publish, &changed, &with_headers(properties, left));

    let mut changed: PropertyBuf = built.clone();
    changed.set_header(&name.try_into().expect("a key"), &Value::Bool(true));
    rest.extend(model::write_table(&[(name.to_vec(), Plain::Bool(true))]));
    check_built(publish, &changed, &with_headers(properties, Some(&rest)));
}

fn with_headers<'a>(properties: &Properties<'a>, content: Option<&'a [u8]>) -> Properties<'a> {
    Properties {
        headers: content.map(RawTable::from_bytes),
        ..properties.clone()
    }
}
