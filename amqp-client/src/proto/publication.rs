//! Encodes publishes. A mandatory message carries its publish sequence number in a header. The client uses this number
//! to match a basic.return to its publish.

use amqp_codec::content;
use amqp_codec::link::{Backlog, Outgoing};

use crate::message::Publication;
#[cfg(doc)]
use crate::message::RETURN_NUMBER;

/// The encoded [`RETURN_NUMBER`] header without its value: the length of the name, the name, and the value's type tag.
const RETURN_HEADER: &[u8; 17] = b"\x0fx-return-numberl";
/// The length in bytes of the encoded [`RETURN_NUMBER`] header, including its value.
pub(super) const RETURN_HEADER_LEN: usize = RETURN_HEADER.len() + size_of::<u64>();

/// Encodes a publication into the outgoing buffer. If `number` is set, adds it to the message's headers. `backlog`
/// holds the channel's frames that are queued behind a large body.
///
/// Returns the offset of the publication's first byte in the outgoing stream, or `u64::MAX` if the offset is not known
/// yet. To learn the offset in that case, pass an id for the publish as `mark`. [`Outgoing::pump`] later reports the id
/// with the offset.
///
/// The caller must have checked that the method and the content header each fit in a frame.
#[inline]
pub(super) fn put(
    publication: &Publication,
    number: Option<u64>,
    channel: u16,
    mark: Option<u64>,
    outgoing: &mut Outgoing,
    backlog: &mut Backlog,
) -> u64 {
    let message = &publication.message;
    let encode = |buf: &mut Vec<u8>| {
        let header = number.map(return_header);
        content::encode_publish(
            channel,
            content::PublishFields {
                exchange: &publication.exchange,
                routing_key: &publication.routing_key,
                mandatory: message.is_mandatory(),
            },
            message.encoded_properties(),
            header.as_ref().map_or(&[], |header| header),
            message.body().len() as u64,
            buf,
        );
    };
    outgoing.content(channel, backlog, mark, encode, message.body())
}

/// Encodes the `x-return-number` entry of the headers table.
#[inline]
fn return_header(number: u64) -> [u8; RETURN_HEADER_LEN] {
    let mut header = [0; RETURN_HEADER_LEN];
    let (key, value) = header.split_at_mut(RETURN_HEADER.len());
    key.copy_from_slice(RETURN_HEADER);
    value.copy_from_slice(&number.to_be_bytes());
    header
}
