//! Events and frames in a form that the model can construct and compare.

use std::collections::{BTreeMap, BTreeSet};

use amqp_codec::server::{ChannelEnded, ConsumerId, Event, Outcome, Publish, PublishId};
use amqp_codec::{Method, MethodId, ReplyCode, ShortStr};

/// An [`Event`], with channel numbers and the indices of consumers in place of their ids.
#[derive(Debug, PartialEq)]
pub(super) enum Seen {
    Request(u16, Method<'static>),
    Publish(Published),
    Settled(u16, Settled),
    Room(usize),
    Cancelled(usize),
    ChannelClosed {
        number: u16,
        ended: ChannelEnded,
        consumers: Vec<usize>,
        unsettled: Vec<u32>,
    },
    Closed,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Published {
    pub(super) channel: u16,
    pub(super) number: u64,
    pub(super) size: usize,
    pub(super) too_large: Option<u64>,
    pub(super) mandatory: bool,
    pub(super) in_transaction: bool,
}

impl From<&Publish> for Published {
    fn from(publish: &Publish) -> Self {
        Published {
            channel: publish.id.channel().number(),
            number: publish.id.number(),
            size: publish.message.body().len(),
            too_large: publish.too_large,
            mandatory: publish.mandatory,
            in_transaction: publish.in_transaction,
        }
    }
}

pub(super) type Settled = (Outcome, MethodId, Vec<u32>);

/// What a client learns from the server. One ack or nack can be many confirms.
#[derive(Debug, PartialEq)]
pub(super) enum Heard {
    Method(Method<'static>),
    Confirm { number: u64, is_ack: bool },
}

/// Translates the connection's events and frames. Reply texts are left out.
#[derive(Default)]
pub(super) struct Translator {
    pub(super) consumers: Vec<ConsumerId>,
    pub(super) publishes: Vec<PublishId>,
    confirmed: BTreeMap<u16, BTreeSet<u64>>,
}

pub(super) fn by_server(code: ReplyCode) -> ChannelEnded {
    ChannelEnded::ByServer {
        code,
        text: String::new(),
    }
}

impl Translator {
    pub(super) fn event(&mut self, event: Event<u32>) -> Seen {
        let index = |id: &ConsumerId| {
            self.consumers
                .iter()
                .position(|known| known == id)
                .expect("a known consumer")
        };
        match event {
            Event::Request { channel, method } => Seen::Request(channel.number(), method),
            Event::Consume { consumer, consume } => {
                self.consumers.push(consumer);
                Seen::Request(consumer.channel().number(), consume.into())
            }
            Event::Publish(publish) => {
                self.publishes.push(publish.id);
                Seen::Publish((&publish).into())
            }
            Event::Settled {
                channel,
                outcome,
                method,
                deliveries,
            } => Seen::Settled(channel.number(), (outcome, method, deliveries)),
            Event::Room { consumer } => Seen::Room(index(&consumer)),
            Event::Cancelled { consumer } => Seen::Cancelled(index(&consumer)),
            Event::ChannelClosed {
                channel,
                ended,
                consumers,
                unsettled,
            } => Seen::ChannelClosed {
                number: channel.number(),
                ended: match ended {
                    ChannelEnded::ByServer { code, .. } => by_server(code),
                    other => other,
                },
                consumers: consumers.iter().map(index).collect(),
                unsettled,
            },
            Event::Closed(_) => Seen::Closed,
            Event::Login(_) | Event::Open { .. } => panic!("{event:?} on an open connection"),
        }
    }

    pub(super) fn method(&mut self, channel: u16, mut method: Method<'static>) -> Vec<Heard> {
        match &mut method {
            Method::BasicAck(ack) => {
                return self.confirms(channel, ack.delivery_tag, ack.multiple, true);
            }
            Method::BasicNack(nack) => {
                return self.confirms(channel, nack.delivery_tag, nack.multiple, false);
            }
            Method::ChannelOpenOk(_) => drop(self.confirmed.remove(&channel)),
            Method::ChannelClose(close) => close.reply_text = ShortStr::EMPTY,
            Method::ConnectionClose(close) => close.reply_text = ShortStr::EMPTY,
            _ => {}
        }
        vec![Heard::Method(method)]
    }

    fn confirms(&mut self, channel: u16, last: u64, multiple: bool, is_ack: bool) -> Vec<Heard> {
        let confirmed: &mut BTreeSet<u64> = self.confirmed.entry(channel).or_default();
        confirmed.insert(last);
        let earlier = (1..last).filter(|number| multiple && confirmed.insert(*number));
        earlier
            .chain([last])
            .map(|number| Heard::Confirm { number, is_ack })
            .collect()
    }
}

/// The order of [`Seen::Room`] among the events is not documented.
pub(super) fn sorted_events(mut events: Vec<Seen>) -> Vec<Seen> {
    events.sort_by_key(|event| match event {
        Seen::Room(index) => Some(*index),
        _ => None,
    });
    events
}

/// Neither is the order of channels, or of confirms that follow each other.
pub(super) fn sorted_frames(mut heard: Vec<(u16, Heard)>) -> Vec<(u16, Heard)> {
    let confirm = |(channel, heard): &(u16, Heard)| match heard {
        Heard::Confirm { number, .. } => Some((*channel, *number)),
        Heard::Method(_) => None,
    };
    heard.sort_by_key(|(channel, _)| *channel);
    for run in heard.chunk_by_mut(|left, right| confirm(left).and(confirm(right)).is_some()) {
        run.sort_by_key(confirm);
    }
    heard
}
