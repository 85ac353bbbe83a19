//! The model of deliveries and gets.

use amqp_codec::observer::{DeliveryState, Message, Rule, Side};
use amqp_codec::{ContentHeader, basic, table};

use super::channel::{Channel, Past};
use super::wire::{Delivery, Letter, Name, Seen, Wire, name};
use crate::bit;

pub(super) const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// What a consume or a get has said about its deliveries.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) queue: Option<Name>,
    pub(super) state: DeliveryState,
}

impl Source {
    pub(super) const UNKNOWN: Self = Source {
        queue: None,
        state: DeliveryState::Unknown,
    };

    pub(super) fn new(queue: &str, no_ack: bool) -> Self {
        let state: DeliveryState = match no_ack {
            true => DeliveryState::NoAck,
            false => DeliveryState::Unsettled,
        };
        Source {
            queue: Some(name(queue)),
            state,
        }
    }
}

pub(super) struct OpenDelivery {
    /// Its state is `Unsettled` or `Unknown`.
    pub(super) delivery: Delivery,
    /// The transaction in which the client has settled it, and how.
    pub(super) settled: Option<(usize, DeliveryState)>,
}

impl Channel {
    pub(super) fn next_tag(&self) -> u64 {
        let highest: u64 = self.deliveries.last().map_or(0, |open| open.delivery.tag);
        highest.max(self.last_tag) + 1
    }

    /// The flags say whether the delivery skips a tag, is redelivered, and comes from a stream.
    pub(super) fn deliver(&mut self, wire: &mut Wire, consumer: Name, flags: u8) {
        let tag: u64 = self.next_tag() + u64::from(flags % 16 == 15);
        let (letter, redelivered, is_stream) = (Letter(flags), bit(flags, 4), flags >= 224);
        let message: Message = wire.next_message(letter);
        let deliver = basic::Deliver {
            consumer_tag: consumer.clone(),
            delivery_tag: tag,
            redelivered,
            exchange: letter.exchange(),
            routing_key: letter.routing_key(),
            ..Default::default()
        };
        let mut header: ContentHeader<'_> = letter.header();
        header.properties.headers = match flags {
            _ if is_stream => Some(table! { "x-stream-offset" => 1 }.into()),
            192.. => Some(table! { "x-other" => 1 }.into()),
            _ => None,
        };
        wire.method(Side::Server, deliver);
        wire.content(Side::Server, header, letter.body());

        let may_be_late: bool = self.past == Past::Overlapping;
        let Source { queue, state } = match self.consumers.source(&consumer) {
            Some(source) if !may_be_late || tag == self.last_tag + 1 => source,
            _ if may_be_late => Source::UNKNOWN,
            _ => {
                self.broken(wire, Side::Server, Rule::UnknownConsumer(tag));
                Source::UNKNOWN
            }
        };
        if state == DeliveryState::Unsettled
            && self.crossing == 0
            && let Some(limit) = self.consumers.hold(&consumer)
            && !is_stream
        {
            self.broken(wire, Side::Server, Rule::PrefetchExceeded(limit));
        }
        let consumer: Option<Name> = Some(consumer);
        self.delivered(
            wire,
            Delivery {
                message,
                tag,
                consumer,
                queue,
                redelivered,
                state,
            },
        );
    }

    pub(super) fn get_ok(&mut self, wire: &mut Wire, source: Source) {
        let tag: u64 = self.next_tag();
        let (letter, redelivered) = (Letter(0b0101_1001), tag.is_multiple_of(2));
        let delivery = Delivery {
            message: wire.next_message(letter),
            tag,
            consumer: None,
            queue: source.queue,
            redelivered,
            state: source.state,
        };
        let get_ok = basic::GetOk {
            delivery_tag: tag,
            redelivered,
            exchange: letter.exchange(),
            routing_key: letter.routing_key(),
            ..Default::default()
        };
        wire.method(Side::Server, get_ok);
        wire.content(Side::Server, letter.header(), letter.body());
        self.delivered(wire, delivery);
    }

    fn delivered(&mut self, wire: &mut Wire, mut delivery: Delivery) {
        if delivery.state == DeliveryState::Unsettled && self.crossing > 0 {
            delivery.state = DeliveryState::Unknown;
        }
        // A direct reply uses up no tag, and a delivery from an unknown queue may be one.
        if delivery
            .queue
            .as_ref()
            .is_some_and(|queue| *queue != DIRECT_REPLY_TO)
        {
            self.last_tag = delivery.tag;
        }
        wire.expect(Seen::Delivered(delivery.clone()));
        match delivery.state {
            DeliveryState::NoAck => wire.expect(Seen::DeliveryEnded(delivery)),
            _ => self.deliveries.push(OpenDelivery {
                delivery,
                settled: None,
            }),
        }
    }
}
