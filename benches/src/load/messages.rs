//! The messages that the loads with amqp-client publish.

use amqp_client::Message;
use amqp_client::codec::ShortStr;
use bytes::Bytes;

use super::Failure;
use crate::workload::{CONTENT_TYPE, Ids, Kind, TRACE, TRACE_HEADER, Turns};

/// What is published.
#[derive(Debug, Clone)]
pub(super) struct Messages {
    kind: Kind,
    ids: Ids,
    turns: Turns<(ShortStr<'static>, Bytes)>,
}

impl Messages {
    pub(super) fn new(kind: Kind, messages: Vec<(String, Bytes)>) -> Result<Messages, Failure> {
        let turns = Turns::try_of(messages, |(key, body)| Ok((ShortStr::try_from(key)?, body)));
        turns.map(|turns| Messages {
            kind,
            ids: Ids::default(),
            turns,
        })
    }

    /// The next message, and its routing key. Inlined, because most programs make a message where they publish it.
    #[inline(always)]
    pub(super) fn next(&mut self) -> (ShortStr<'static>, Message) {
        let (key, body) = self.turns.next();
        let message = Message::new(body.clone());
        let message = match self.kind {
            Kind::Empty => message,
            Kind::Standard => standard(message, &self.ids.next()),
            Kind::Traced => standard(message, &self.ids.next()).header(TRACE_HEADER, TRACE),
        };
        (key.clone(), message)
    }

    /// The next standard message as users of a `Publisher` write it, which adds its id, and makes it persistent and mandatory.
    #[inline]
    pub(super) fn next_for_publisher(&mut self) -> (ShortStr<'static>, Message) {
        let (key, body) = self.turns.next();
        let message = Message::new(body.clone()).content_type(CONTENT_TYPE);
        (key.clone(), message)
    }
}

#[inline]
pub(super) fn standard(message: Message, id: &[u8]) -> Message {
    message
        .persistent()
        .mandatory()
        .content_type(CONTENT_TYPE)
        .message_id(id)
}
