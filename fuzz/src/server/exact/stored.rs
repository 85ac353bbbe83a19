//! A stored message, written by hand from the documented layout.

use amqp_codec::server::{Message, StoredError};

/// Property flags, and then a content type of one byte.
const PROPERTIES: &[u8] = b"\x80\x00\x01t";

pub(super) fn check(exchange: u8, routing_key: u8, body: u8, change: u8) {
    let exchange: Vec<u8> = vec![b'e'; exchange.into()];
    let routing_key: Vec<u8> = vec![b'k'; routing_key.into()];
    // Up to a little more than the largest body that the codec copies.
    let body: Vec<u8> = vec![b'b'; usize::from(body) * 33];
    let mut record: Vec<u8> = vec![1];
    for name in [&exchange, &routing_key] {
        record.push(name.len() as u8);
        record.extend(name);
    }
    for part in [PROPERTIES, &body] {
        record.extend((part.len() as u64).to_be_bytes());
        record.extend(part);
    }

    let message = Message::from_stored(record.clone()).expect("a valid record");
    assert_eq!(message.exchange().as_bytes(), exchange);
    assert_eq!(message.routing_key().as_bytes(), routing_key);
    assert_eq!(message.raw_properties().as_bytes(), PROPERTIES);
    assert_eq!(message.body(), body);
    assert_eq!(message.to_stored(), record);

    let error = |record: &[u8]| Message::from_stored(record.to_vec()).err();
    for len in [usize::from(change) % record.len(), record.len() - 1] {
        assert_eq!(error(&record[..len]), Some(StoredError::Truncated));
    }
    assert_eq!(
        error(&[&record[..], &[change]].concat()),
        Some(StoredError::TrailingBytes)
    );
    for version in [0, change.max(2)] {
        record[0] = version;
        assert_eq!(error(&record), Some(StoredError::UnknownVersion(version)));
    }
}
