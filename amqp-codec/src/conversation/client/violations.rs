//! The client's violations. Where it can, each ends with something that the broker must answer, so
//! that a broker that ignores it is noticed without a clock.

use super::Client;
use super::channel::{Channel, Mode};
use super::ending::{delete_exchange, delete_queue};
use super::routes::Name;
use crate::conversation::feature::Feature;
use crate::conversation::message::Message;
use crate::conversation::network::{ChannelId, Network};
use crate::conversation::violation::{Violation, flow};
use crate::conversation::wire::{Wire, name};
use crate::observer::DeliveryState;
use crate::{basic, channel, confirm, exchange, queue, short, tx};

impl Client {
    /// Returns a channel that is ready for the violation, or takes a step towards one.
    pub(super) fn prepare(
        &mut self,
        violation: Violation,
        network: &mut Network,
    ) -> Option<ChannelId> {
        let features: &[Feature] = match violation {
            Violation::ConfirmsAndTransaction => &[Feature::Confirms, Feature::Transactions],
            Violation::CommitWithoutTransaction => &[Feature::Transactions],
            Violation::ConsumerTagInUse => &[Feature::NoWait],
            _ => &[],
        };
        if !features.iter().all(|feature| self.has(*feature)) {
            return None;
        }
        let needed = match violation {
            Violation::ConfirmsAndTransaction => Some(Mode::Transaction),
            Violation::MissingExchange if self.has(Feature::Confirms) => Some(Mode::Confirms),
            // In a transaction, a broker may report these errors at the commit.
            Violation::UnknownDeliveryTag
            | Violation::AckedTwice
            | Violation::MissingExchange
            | Violation::CommitWithoutTransaction => Some(Mode::Plain),
            _ => None,
        };
        let fits = |it: &Channel| !it.is_paused && needed.is_none_or(|mode| mode == it.mode);
        let fitting = self.channel_ids(fits).first().copied();
        let Some(on) = fitting.filter(|_| violation != Violation::ChannelNotOpen) else {
            match self.free_channel(self.main) {
                Some(free) if violation == Violation::ChannelNotOpen => return Some(free),
                Some(free) => self.open(free, needed.unwrap_or_default()),
                None => self.close_channel(ChannelId::new(self.main, 1)),
            }
            return None;
        };
        let channel = self.channels.get(&on)?;
        let queue = self.topology.queues.first().cloned();
        match (violation, queue) {
            (Violation::AckedTwice, _)
                if channel.tags(DeliveryState::Unsettled, network).is_empty() =>
            {
                // No consumer must take the message first.
                let is_free = |queue: &&Name| {
                    !self
                        .channels
                        .values()
                        .any(|channel| channel.consumes(queue))
                };
                match self.topology.queues.iter().find(is_free).cloned() {
                    Some(queue) => self.fetch(on, queue, false, network),
                    None => self.declare_queue(on),
                }
            }
            (Violation::ConsumerTagInUse, None) => self.declare_queue(on),
            _ => return Some(on),
        }
        None
    }

    pub(super) fn commit(&mut self, violation: Violation, on: ChannelId, network: &mut Network) {
        let unsettled: Option<u64> = self
            .channels
            .get(&on)
            .and_then(|channel| channel.tags(DeliveryState::Unsettled, network).pop());
        let wire: &mut Wire = network.wire(on.connection);
        let unused = self.new_name();
        let ack = |delivery_tag| basic::Ack {
            delivery_tag,
            ..Default::default()
        };
        match violation {
            Violation::ChannelNotOpen => {
                wire.method(on.number, flow());
                self.send(on, channel::Open::default());
            }
            Violation::ChannelOpenedTwice => self.send(on, channel::Open::default()),
            Violation::CommitWithoutTransaction => self.send(on, tx::Commit {}),
            Violation::ConfirmsAndTransaction => self.send(on, confirm::Select::default()),
            Violation::MissingQueue => self.send(
                on,
                basic::Get {
                    queue: unused,
                    ..Default::default()
                },
            ),
            Violation::ReservedName => {
                let queue = name(format_args!("amq.{unused}"));
                self.leftovers.push(delete_queue(queue.clone()));
                self.send(
                    on,
                    queue::Declare {
                        queue,
                        durable: true,
                        ..Default::default()
                    },
                );
            }
            Violation::UnknownExchangeType => {
                let (exchange, kind) = (unused, short!("unknown"));
                self.leftovers.push(delete_exchange(exchange.clone()));
                self.send(
                    on,
                    exchange::Declare {
                        exchange,
                        kind,
                        ..Default::default()
                    },
                );
            }
            Violation::ConsumerTagInUse => {
                let queue = self.topology.queues.first().cloned().unwrap_or_default();
                let consume = basic::Consume {
                    queue,
                    consumer_tag: unused,
                    ..Default::default()
                };
                wire.method(
                    on.number,
                    basic::Consume {
                        no_wait: true,
                        ..consume.clone()
                    },
                );
                self.send(on, consume);
            }
            Violation::UnknownDeliveryTag => wire.method(on.number, ack(1 << 40)),
            Violation::AckedTwice => {
                let tag: u64 = unsettled.unwrap_or_default();
                wire.method(on.number, ack(tag));
                wire.method(on.number, ack(tag));
            }
            Violation::MissingExchange => {
                let publish = basic::Publish {
                    exchange: unused,
                    ..Default::default()
                };
                let mut message = Message::new(publish.into(), wire, &mut self.choices);
                if !self.has(Feature::Expiration) {
                    message.properties.expiration = None;
                }
                message.send(on.number, wire, &mut self.choices);
                // A broker that looks the exchange up later may answer a request in the meantime.
                return;
            }
            shared => shared.write(on.number, basic::Publish::default().into(), wire),
        }
        if self.plan.is_empty() {
            self.synchronise(on);
        }
    }
}
