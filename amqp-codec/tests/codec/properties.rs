//! Tests of `PropertyBuf` and `RawProperties`, which hold message properties in encoded form.

use amqp_codec::basic::{self, Properties};
use amqp_codec::content::{self, Property, PropertyBuf, RawProperties};
use amqp_codec::{Limits, RawTable, ShortStr, Table, Value, short, table};
use proptest::prelude::*;
use proptest::sample::subsequence;

use crate::reached::Reached;
use crate::strategies::{properties, table as any_table};

const STRINGS: [Property; 10] = [
    Property::ContentType,
    Property::ContentEncoding,
    Property::CorrelationId,
    Property::ReplyTo,
    Property::Expiration,
    Property::MessageId,
    Property::Kind,
    Property::UserId,
    Property::AppId,
    Property::ClusterId,
];

fn string<'a>(properties: &'a Properties<'_>, property: Property) -> Option<ShortStr<'a>> {
    let value = match property {
        Property::ContentType => &properties.content_type,
        Property::ContentEncoding => &properties.content_encoding,
        Property::CorrelationId => &properties.correlation_id,
        Property::ReplyTo => &properties.reply_to,
        Property::Expiration => &properties.expiration,
        Property::MessageId => &properties.message_id,
        Property::Kind => &properties.kind,
        Property::UserId => &properties.user_id,
        Property::AppId => &properties.app_id,
        Property::ClusterId => &properties.cluster_id,
        Property::Headers | Property::DeliveryMode | Property::Priority | Property::Timestamp => {
            &None
        }
    };
    value.as_ref().map(ShortStr::as_borrowed)
}

/// Copies `property` into `buf`, if that property is set in `from`.
fn set(buf: &mut PropertyBuf, property: Property, from: &Properties<'_>) {
    match property {
        Property::Headers => {
            if let Some(headers) = &from.headers {
                buf.set_headers(headers).expect("small");
            }
        }
        Property::DeliveryMode => {
            if let Some(mode) = from.delivery_mode {
                buf.set_octet(property, mode);
            }
        }
        Property::Priority => {
            if let Some(priority) = from.priority {
                buf.set_octet(property, priority);
            }
        }
        Property::Timestamp => {
            if let Some(seconds) = from.timestamp {
                buf.set_timestamp(seconds);
            }
        }
        _ => {
            if let Some(value) = string(from, property) {
                buf.set_short_str(property, value.as_bytes())
                    .expect("short");
            }
        }
    }
}

fn all() -> Vec<Property> {
    let others = [
        Property::Headers,
        Property::DeliveryMode,
        Property::Priority,
        Property::Timestamp,
    ];
    STRINGS.into_iter().chain(others).collect()
}

proptest! {
    /// The encoding does not depend on the order in which properties are set or overwritten.
    #[test]
    fn built_in_any_order(
        first in properties(),
        last in properties(),
        order in Just(all()).prop_shuffle(),
        overwritten in subsequence(all(), 0..14),
    ) {
        let mut buf = PropertyBuf::new();
        for property in &order {
            set(&mut buf, *property, &last);
        }
        for property in &overwritten {
            set(&mut buf, *property, &first);
        }
        for property in order {
            set(&mut buf, property, &last);
        }
        let mut expected = last.clone();
        for property in overwritten {
            merge(&mut expected, property, &first, &last);
        }
        let mut wire = Vec::new();
        expected.encode(&mut wire).expect("small");
        prop_assert_eq!(buf.encoded_len(), wire.len());
        prop_assert_eq!(buf.decode(), expected.clone());
        prop_assert_eq!(buf, PropertyBuf::try_from(&expected).expect("small"));
    }

    #[test]
    fn read_one_by_one(properties in properties()) {
        let buf = PropertyBuf::try_from(&properties).expect("small");
        let mut wire = Vec::new();
        properties.encode(&mut wire).expect("small");
        let raw = RawProperties::from_bytes(&wire);
        for property in STRINGS {
            prop_assert_eq!(raw.short_str(property), string(&properties, property));
            prop_assert_eq!(buf.short_str(property), string(&properties, property));
        }
        for property in all() {
            prop_assert_eq!(buf.has(property), raw.has(property));
        }
        prop_assert_eq!(raw.octet(Property::DeliveryMode), properties.delivery_mode);
        prop_assert_eq!(raw.octet(Property::Priority), properties.priority);
        prop_assert_eq!(raw.timestamp(), properties.timestamp);
        prop_assert_eq!(raw.headers(), properties.headers.clone());
        prop_assert_eq!(buf.headers(), properties.headers);
    }

    /// `set_header` replaces any header with the same name, and keeps all other headers.
    #[test]
    fn headers_one_by_one(before in any_table(), properties in properties()) {
        let mut buf = PropertyBuf::try_from(&properties).expect("small");
        buf.set_headers(&RawTable::from(before.clone())).expect("small");
        buf.set_header(&short!("attempt"), &Value::from(7));
        buf.set_header(&short!("attempt"), &Value::from(8));
        let headers = buf.headers().expect("set");
        prop_assume!(!before.contains_key("attempt"));
        let expected = [before.as_bytes(), table! { "attempt" => 8 }.as_bytes()].concat();
        prop_assert_eq!(headers.as_bytes(), expected);
        let mut without = buf.clone();
        without.remove_header(b"attempt");
        let left = without.headers().map(|all| all.as_bytes().to_vec());
        let expected = (!before.is_empty()).then(|| before.as_bytes().to_vec());
        prop_assert_eq!(left, expected);
        let others = Properties { headers: None, ..buf.decode() };
        prop_assert_eq!(others, Properties { headers: None, ..properties.clone() });
    }

    /// Long chains go through an index of the names, which must not change the encoding.
    #[test]
    fn long_chains_of_headers(steps in prop::collection::vec((0..300_u16, 0..120_u8), 0..500)) {
        let (mut buf, mut model) = (PropertyBuf::new(), Vec::<(ShortStr<'static>, Value<'static>)>::new());
        for (number, (step, name)) in (0_i32..).zip(steps) {
            let name = ShortStr::try_from(name.to_string()).expect("short");
            model.retain(|(other, _)| *other != name);
            match step {
                0 => {
                    // The new table has other names, and one of them twice.
                    model = ["1", "2", "3", "1"].map(|name| (name.try_into().expect("short"), Value::from(0))).into();
                    buf.set_headers(&Table::from_iter(model.clone()).into()).expect("small");
                }
                1..30 => buf.remove_header(name.as_bytes()),
                _ => {
                    buf.set_header(&name, &Value::from(number));
                    model.push((name, Value::from(number)));
                }
            }
        }
        let expected = Table::from_iter(model);
        let encoded = buf.headers().unwrap_or_default();
        prop_assert_eq!(encoded.as_bytes(), expected.as_bytes());
        prop_assert_eq!(&buf.clone(), &buf);
    }

    /// `encode_publish` writes the same bytes as `encode_head`. If it adds a header, that header comes first in the
    /// headers table.
    #[test]
    fn encode_publish_agrees_with_encode_head(
        properties in properties(),
        mandatory: bool,
        added: bool,
        body_len: u64,
    ) {
        let entry = table! { "number" => 17_i64 };
        let publish = basic::Publish {
            exchange: short!("exchange"),
            routing_key: short!("key"),
            mandatory,
            ..Default::default()
        };
        let mut expected = vec![1];
        let mut sent = properties.clone();
        if added {
            let others = properties.headers.as_ref().map(RawTable::as_bytes).unwrap_or_default();
            let headers = [entry.as_bytes(), others].concat();
            sent.headers = Some(RawTable::from_bytes(&headers).into_owned());
        }
        content::encode_head(9, &publish, &sent, body_len, &mut expected).expect("small");

        // The buffer starts with one byte, to check that `encode_publish` appends to the existing bytes.
        let mut wire = vec![1];
        let buf = PropertyBuf::try_from(&properties).expect("small");
        let entry = if added { entry.as_bytes() } else { &[] };
        let publish = content::PublishFields {
            exchange: &publish.exchange,
            routing_key: &publish.routing_key,
            mandatory,
        };
        content::encode_publish(9, publish, &buf, entry, body_len, &mut wire);
        prop_assert_eq!(wire, expected);
    }
}

/// `RawProperties::header` and `Table::get` return the same value.
#[test]
fn one_header_by_name() {
    let reached = Reached::default();
    proptest!(|(headers in any_table(), properties in properties())| {
        let properties = Properties { headers: Some(headers.clone().into()), ..properties };
        let mut wire = Vec::new();
        properties.encode(&mut wire).expect("small");
        let raw = RawProperties::from_bytes(&wire);
        let limits = Limits::default();
        reached.count_if("several headers", headers.len() > 1);
        for (name, _) in headers.iter() {
            // As text, because NaN is not equal to itself.
            let found = raw.header(name.as_bytes(), &limits);
            prop_assert_eq!(format!("{found:?}"), format!("{:?}", headers.get(name)));
        }
        prop_assert_eq!(raw.header(b"none has this name", &limits), None);
    });
    reached.assert_often(&["several headers"]);
}

#[test]
fn any_bytes_are_read_without_a_panic() {
    let reached = Reached::default();
    proptest!(|(bytes in prop_oneof![
        1 => prop::collection::vec(any::<u8>(), 0..40),
        9 => properties().prop_map(|properties| {
            let mut wire = Vec::new();
            properties.encode(&mut wire).expect("small");
            wire
        }),
    ])| {
        // Each value is also cut at each of its bytes.
        for len in 0..=bytes.len() {
            let raw = RawProperties::from_bytes(&bytes[..len]);
            for property in all() {
                let _ = (raw.short_str(property), raw.octet(property));
            }
            let _ = (raw.headers(), raw.timestamp());
        }
        let raw = RawProperties::from_bytes(&bytes);
        let limits = Limits::default();
        let _ = raw.header(b"a", &limits);
        reached.count_if("timestamp", raw.timestamp().is_some());
        reached.count_if("malformed headers", raw.headers().is_some_and(|headers| headers.decode(&limits).is_err()));
    });
    reached.assert_often(&["timestamp", "malformed headers"]);
}

/// Sets `property` in `expected` to its value in `last`, or to its value in `first` if `last` does not set it.
fn merge(
    expected: &mut Properties<'static>,
    property: Property,
    first: &Properties<'static>,
    last: &Properties<'static>,
) {
    macro_rules! merge {
        ($field:ident) => {
            expected.$field = last.$field.clone().or(first.$field.clone())
        };
    }
    match property {
        Property::ContentType => merge!(content_type),
        Property::ContentEncoding => merge!(content_encoding),
        Property::Headers => merge!(headers),
        Property::DeliveryMode => merge!(delivery_mode),
        Property::Priority => merge!(priority),
        Property::CorrelationId => merge!(correlation_id),
        Property::ReplyTo => merge!(reply_to),
        Property::Expiration => merge!(expiration),
        Property::MessageId => merge!(message_id),
        Property::Timestamp => merge!(timestamp),
        Property::Kind => merge!(kind),
        Property::UserId => merge!(user_id),
        Property::AppId => merge!(app_id),
        Property::ClusterId => merge!(cluster_id),
    }
}

#[test]
fn a_value_that_is_too_long_is_not_set() {
    let mut buf = PropertyBuf::new();
    let error = buf.set_short_str(Property::MessageId, &[b'x'; 256]);
    assert_eq!(error.map_err(|error| error.len), Err(256));
    assert!(buf.is_empty());
    assert_eq!((buf.encoded_len(), buf.decode()), (2, Properties::EMPTY));
}
