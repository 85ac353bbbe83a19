//! The getters that read one property or one header without decoding the others.

use amqp_codec::content::{Property, RawProperties};
use amqp_codec::{Limits, RawTable, ShortStr};

use crate::answers::plain;
use crate::model::{self, Field, Plain};

/// In the order of the specification.
pub(super) const ALL: [Property; 14] = [
    Property::ContentType,
    Property::ContentEncoding,
    Property::Headers,
    Property::DeliveryMode,
    Property::Priority,
    Property::CorrelationId,
    Property::ReplyTo,
    Property::Expiration,
    Property::MessageId,
    Property::Timestamp,
    Property::Kind,
    Property::UserId,
    Property::AppId,
    Property::ClusterId,
];

/// The getters also run on malformed properties, where they only have to return.
pub(super) fn check_getters(raw: RawProperties<'_>) {
    let fields: Option<Vec<Option<Field<'_>>>> = model::read_properties(raw.as_bytes()).ok();
    for (place, property) in ALL.into_iter().enumerate() {
        let text: Option<ShortStr<'_>> = raw.short_str(property);
        let headers: Option<RawTable<'_>> = raw.headers().filter(|_| property == Property::Headers);
        let timestamp: Option<u64> = raw.timestamp().filter(|_| property == Property::Timestamp);
        let answers: [Option<Field<'_>>; 4] = [
            text.as_ref().map(|text| Field::Text(text.as_bytes())),
            headers.as_ref().map(|table| Field::Table(table.as_bytes())),
            raw.octet(property).map(|octet| Field::Number(octet.into())),
            timestamp.map(Field::Number),
        ];
        let Some(expected) = fields.as_ref().map(|fields| fields[place]) else {
            continue;
        };
        assert_eq!(raw.has(property), expected.is_some(), "{property}");
        let answers: Vec<Field<'_>> = answers.into_iter().flatten().collect();
        assert_eq!(answers, expected.as_slice(), "{property}");
        if let Some(Field::Table(content)) = expected {
            check_headers(raw, content);
        }
    }
}

/// A header is found if no earlier one is malformed, and if it keeps to the limits by itself.
fn check_headers(raw: RawProperties<'_>, content: &[u8]) {
    let entries: Vec<(&[u8], &[u8])> = model::split_entries(content);
    let names = entries.iter().take(32).map(|(name, _)| *name);
    for name in names.chain([&b"x-death"[..]]) {
        let found = |limits: &Limits| raw.header(name, limits).as_ref().map(plain);
        let Some((_, entry)) = entries.iter().find(|(key, _)| *key == name) else {
            assert_eq!(found(&Limits::default()), None);
            continue;
        };
        for limits in model::limits_to_try(entry) {
            // A limit of zero refuses any table, but a header is read without its table.
            if limits.table_depth > 0 && limits.table_entries > 0 {
                let alone = model::read_table(entry, &limits).ok();
                let expected: Option<Plain> = alone.map(|mut alone| alone.remove(0).1);
                assert_eq!(found(&limits), expected);
            }
        }
    }
}
