//! The record in which a broker stores a message.

use amqp_codec::server::{Message, StoredError};
use amqp_codec::{DecodeError, Limits};

use crate::model::{self, Field};

/// Checks a record with these bytes as its properties, and damaged copies of it.
pub(super) fn check_stored(properties: &[u8]) {
    let choice: u8 = properties.last().copied().unwrap_or(0);
    let (exchange, key) = (vec![b'e'; choice.into()], vec![b'k'; (!choice).into()]);
    let body: Vec<u8> = vec![b'b'; usize::from(choice) * 33];
    let mut record: Vec<u8> = [&[1, choice][..], &exchange, &[!choice], &key].concat();
    for part in [properties, &body] {
        record.extend_from_slice(&(part.len() as u64).to_be_bytes());
        record.extend_from_slice(part);
    }
    let error = |record: &[u8]| Message::from_stored(record.to_vec()).err();
    assert_eq!(
        error(&record),
        fault(properties).map(StoredError::Properties)
    );
    if let Ok(message) = Message::from_stored(record.clone()) {
        assert_eq!(message.exchange().as_bytes(), exchange);
        assert_eq!(message.routing_key().as_bytes(), key);
        assert_eq!(message.raw_properties().as_bytes(), properties);
        assert_eq!(message.body(), body);
        assert_eq!(message.to_stored(), record);
    }

    for len in [usize::from(choice) % record.len(), record.len() - 1] {
        assert_eq!(error(&record[..len]), Some(StoredError::Truncated));
    }
    assert_eq!(
        error(&[&record[..], &[choice]].concat()),
        Some(StoredError::TrailingBytes)
    );
    for version in [0, choice.max(2)] {
        record[0] = version;
        assert_eq!(error(&record), Some(StoredError::UnknownVersion(version)));
    }
}

/// No limit applies to stored headers.
fn fault(properties: &[u8]) -> Option<DecodeError> {
    match model::read_properties(properties) {
        Ok(fields) => fields.into_iter().find_map(|field| match field? {
            Field::Table(content) => model::read_table(content, &Limits::UNLIMITED).err(),
            Field::Bit(_) | Field::Number(_) | Field::Text(_) => None,
        }),
        Err(error) => Some(error),
    }
}
