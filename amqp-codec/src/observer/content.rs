//! Follows the frames of one message, without keeping its body.

use core::time::Duration;

use super::event::Message;
use super::rule::{Rule, Side};
use crate::{ContentHeader, Method, ReplyCode, ShortStr};

/// What the method of a message has said, besides its address.
#[derive(Debug, Clone)]
pub(super) enum Purpose {
    Publish {
        may_return: bool,
    },
    Return(ReplyCode),
    Delivery(Envelope),
    /// The rest of the message is of no interest.
    Skip,
}

#[derive(Debug, Clone)]
pub(super) struct Envelope {
    pub(super) tag: u64,
    pub(super) consumer: Option<ShortStr<'static>>,
    pub(super) redelivered: bool,
}

/// A hash of the parts of a message that a return leaves unchanged (FNV-1a).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Digest(u64);

impl Digest {
    const EMPTY: Self = Self(0xcbf2_9ce4_8422_2325);

    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}

/// A message that has begun.
#[derive(Debug, Clone)]
pub(super) struct Content {
    pub(super) purpose: Purpose,
    pub(super) message: Message,
    /// Only for returns, and for publishes that can be returned.
    pub(super) digest: Option<Digest>,
    /// The bytes of the body that are still to come, once the header has told.
    missing: Option<u64>,
}

impl Content {
    /// Returns `None` if no message of this side begins with the method.
    pub(super) fn begin(
        side: Side,
        method: &Method<'_>,
        channel: u16,
        frame: u64,
        time: Duration,
    ) -> Option<Self> {
        let (purpose, exchange, routing_key): (Purpose, &ShortStr<'_>, &ShortStr<'_>) =
            match (side, method) {
                (Side::Client, Method::BasicPublish(publish)) => {
                    let may_return: bool = publish.mandatory || publish.immediate;
                    (
                        Purpose::Publish { may_return },
                        &publish.exchange,
                        &publish.routing_key,
                    )
                }
                (Side::Server, Method::BasicReturn(returned)) => (
                    Purpose::Return(returned.reply_code),
                    &returned.exchange,
                    &returned.routing_key,
                ),
                (Side::Server, Method::BasicDeliver(deliver)) => {
                    let envelope = Envelope {
                        tag: deliver.delivery_tag,
                        consumer: Some(deliver.consumer_tag.clone().into_owned()),
                        redelivered: deliver.redelivered,
                    };
                    (
                        Purpose::Delivery(envelope),
                        &deliver.exchange,
                        &deliver.routing_key,
                    )
                }
                (Side::Server, Method::BasicGetOk(got)) => {
                    let envelope = Envelope {
                        tag: got.delivery_tag,
                        consumer: None,
                        redelivered: got.redelivered,
                    };
                    (Purpose::Delivery(envelope), &got.exchange, &got.routing_key)
                }
                _ => return None,
            };
        let message = Message {
            channel,
            frame,
            time,
            exchange: exchange.clone().into_owned(),
            routing_key: routing_key.clone().into_owned(),
            ..Message::default()
        };
        Some(Self::new(purpose, message))
    }

    fn new(purpose: Purpose, message: Message) -> Self {
        let digest: Option<Digest> = match purpose {
            Purpose::Publish { may_return: true } | Purpose::Return(_) => Some(Digest::EMPTY),
            Purpose::Publish { may_return: false } | Purpose::Delivery(_) | Purpose::Skip => None,
        };
        Self {
            purpose,
            message,
            digest,
            missing: None,
        }
    }

    pub(super) fn header(&mut self, header: &ContentHeader<'_>) -> Result<(), Rule> {
        if self.missing.replace(header.body_size).is_some() {
            return Err(Rule::ContentOrder);
        }
        let message: &mut Message = &mut self.message;
        message.body_size = header.body_size;
        message.message_id = header
            .properties
            .message_id
            .clone()
            .map(ShortStr::into_owned);
        if let Some(digest) = &mut self.digest {
            let address: [&ShortStr<'_>; 2] = [&message.exchange, &message.routing_key];
            for part in address.into_iter().chain(&message.message_id) {
                digest.add(&part.len().to_be_bytes());
                digest.add(part.as_bytes());
            }
        }
        Ok(())
    }

    pub(super) fn body(&mut self, bytes: &[u8]) -> Result<(), Rule> {
        let missing: &mut u64 = self.missing.as_mut().ok_or(Rule::ContentOrder)?;
        *missing = missing
            .checked_sub(bytes.len() as u64)
            .ok_or(Rule::ContentOrder)?;
        if let Some(digest) = &mut self.digest {
            digest.add(bytes);
        }
        Ok(())
    }

    pub(super) fn is_complete(&self) -> bool {
        self.missing == Some(0)
    }
}
