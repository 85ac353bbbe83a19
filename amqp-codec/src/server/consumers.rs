//! The consumers of a channel, and their prefetch.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::vec::Vec;

use super::{Config, Decision, Quirk};
use crate::{ShortStr, basic};

/// The consumers of a channel.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    by_serial: BTreeMap<u64, Consumer>,
    by_tag: BTreeMap<ShortStr<'static>, u64>,
    /// The prefetch for new consumers; 0 for no limit.
    pub(super) prefetch: u16,
    /// The prefetch of all consumers together; 0 for no limit.
    pub(super) channel_prefetch: u16,
    /// The client has stopped the deliveries with channel.flow.
    pub(super) is_paused: bool,
    /// Unsettled deliveries of all consumers together.
    unsettled: usize,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) tag: ShortStr<'static>,
    pub(super) no_ack: bool,
    /// It gets nothing while the prefetch of the whole channel is used up.
    obeys_channel_prefetch: bool,
    prefetch: u16,
    unsettled: usize,
    /// The number of its last turn at the room of the connection; 0 if it has had none.
    pub(super) last_turn: u64,
    /// The broker has accepted the consumer.
    pub(super) accepted: bool,
    /// A delivery found no room, and the broker expects [`Event::Room`](super::Event::Room).
    /// Atomic, because `Connection::has_room` sets it through a shared reference.
    waits: AtomicBool,
    /// The client has got basic.cancel, but the consumer goes on.
    pub(super) is_cancel_announced: bool,
}

impl Consumer {
    /// Notes that the broker was told that there is no room.
    pub(super) fn wait(&self) {
        self.waits.store(true, Ordering::Relaxed);
    }

    /// Puts the consumer behind all others of the connection, whose count of turns this is.
    pub(super) fn take_turn(&mut self, last_turn: &mut u64) {
        *last_turn = last_turn.saturating_add(1);
        self.last_turn = *last_turn;
    }
}

impl Consumers {
    pub(super) fn len(&self) -> usize {
        self.by_serial.len()
    }

    pub(super) fn has_tag(&self, tag: &[u8]) -> bool {
        self.by_tag.contains_key(tag)
    }

    /// Adds a consumer whose tag is not in use. It has no room until it is accepted.
    pub(super) fn insert(
        &mut self,
        serial: u64,
        consume: &basic::Consume<'static>,
        config: &Config,
    ) {
        let tag = consume.consumer_tag.clone();
        let no_ack = consume.no_ack;
        let waits_without_acks = config.imitates(Quirk::ChannelPrefetchHoldsNoAck)
            && consume.queue != "amq.rabbitmq.reply-to";
        self.by_tag.insert(tag.clone(), serial);
        let consumer = Consumer {
            tag,
            no_ack,
            obeys_channel_prefetch: !no_ack || waits_without_acks,
            prefetch: match config.leaves(Decision::Qos) {
                true => 0,
                false => self.prefetch,
            },
            unsettled: 0,
            last_turn: 0,
            accepted: false,
            waits: AtomicBool::new(false),
            is_cancel_announced: false,
        };
        self.by_serial.insert(serial, consumer);
    }

    /// Gives the prefetch for new consumers to those that exist.
    pub(super) fn apply_prefetch(&mut self) {
        for consumer in self.by_serial.values_mut() {
            consumer.prefetch = self.prefetch;
        }
    }

    pub(super) fn get(&self, serial: u64) -> Option<&Consumer> {
        self.by_serial.get(&serial)
    }

    pub(super) fn get_mut(&mut self, serial: u64) -> Option<&mut Consumer> {
        self.by_serial.get_mut(&serial)
    }

    pub(super) fn remove(&mut self, serial: u64) -> Option<Consumer> {
        let consumer = self.by_serial.remove(&serial)?;
        self.by_tag.remove(&consumer.tag);
        Some(consumer)
    }

    pub(super) fn serial_of(&self, tag: &[u8]) -> Option<u64> {
        self.by_tag.get(tag).copied()
    }

    /// Notes that the client gets basic.cancel, and returns the tag.
    pub(super) fn announce_cancel(&mut self, serial: u64) -> Option<ShortStr<'static>> {
        let consumer = self.by_serial.get_mut(&serial)?;
        consumer.is_cancel_announced = true;
        Some(consumer.tag.clone())
    }

    pub(super) fn is_cancel_announced(&self, tag: &[u8]) -> bool {
        let consumer = self.by_tag.get(tag).and_then(|serial| self.get(*serial));
        consumer.is_some_and(|consumer| consumer.is_cancel_announced)
    }

    pub(super) fn serials(&self) -> impl Iterator<Item = u64> {
        self.by_serial.keys().copied()
    }

    /// Accepts the consumer whose basic.consume waits, which is the newest. Returns it if the
    /// broker waits for it to have room.
    pub(super) fn accept(&mut self) -> Option<u64> {
        let (&serial, consumer) = self.by_serial.iter_mut().next_back()?;
        consumer.accepted = true;
        self.gains_room(serial).then_some(serial)
    }

    /// Whether prefetch allows another delivery.
    pub(super) fn has_room(&self, consumer: &Consumer) -> bool {
        let below = |count: usize, limit: u16| limit == 0 || count < limit.into();
        consumer.accepted
            && !self.is_paused
            && (consumer.no_ack || below(consumer.unsettled, consumer.prefetch))
            && (!consumer.obeys_channel_prefetch || below(self.unsettled, self.channel_prefetch))
    }

    /// Counts a delivery that the client must settle.
    pub(super) fn delivered(&mut self, serial: u64) {
        if let Some(consumer) = self.by_serial.get_mut(&serial) {
            consumer.unsettled = consumer.unsettled.saturating_add(1);
        }
        self.unsettled = self.unsettled.saturating_add(1);
    }

    /// Counts settled deliveries. Some of the consumers may have ended. Returns the consumers that have room again and
    /// for which the broker waits.
    pub(super) fn settled(&mut self, serials: impl Iterator<Item = u64>) -> Vec<u64> {
        let mut gained = Vec::new();
        for serial in serials {
            self.unsettled = self.unsettled.saturating_sub(1);
            if let Some(consumer) = self.by_serial.get_mut(&serial) {
                consumer.unsettled = consumer.unsettled.saturating_sub(1);
            }
            if self.channel_prefetch == 0 && self.gains_room(serial) {
                gained.push(serial);
            }
        }
        if self.channel_prefetch != 0 {
            gained = self.all_that_gain_room();
        }
        gained
    }

    /// The consumers that have room again and for which the broker waits.
    pub(super) fn all_that_gain_room(&mut self) -> Vec<u64> {
        let serials: Vec<_> = self.serials().collect();
        let gained = serials.into_iter();
        gained.filter(|serial| self.gains_room(*serial)).collect()
    }

    /// Whether the consumer has room again and the broker waits for it. Ends the wait.
    fn gains_room(&mut self, serial: u64) -> bool {
        let gains = self.get(serial).is_some_and(|consumer| {
            consumer.waits.load(Ordering::Relaxed) && self.has_room(consumer)
        });
        if gains && let Some(consumer) = self.by_serial.get_mut(&serial) {
            *consumer.waits.get_mut() = false;
        }
        gains
    }
}
