//! The consumers of a channel, and their prefetch.

use std::collections::BTreeMap;
use std::vec::Vec;

use crate::ShortStr;

/// The consumers of a channel.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    by_serial: BTreeMap<u64, Consumer>,
    by_tag: BTreeMap<ShortStr<'static>, u64>,
    /// The prefetch for new consumers; 0 for no limit.
    pub(super) prefetch: u16,
    /// The prefetch of all consumers together; 0 for no limit.
    pub(super) channel_prefetch: u16,
    /// Unsettled deliveries of all consumers together.
    unsettled: usize,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) tag: ShortStr<'static>,
    pub(super) no_ack: bool,
    prefetch: u16,
    unsettled: usize,
    /// The broker has accepted the consumer.
    accepted: bool,
    /// A delivery found no room, and the broker expects [`Event::Room`](super::Event::Room).
    waits: bool,
    /// The client has got basic.cancel, but the consumer goes on.
    is_cancel_announced: bool,
}

impl Consumers {
    pub(super) fn len(&self) -> usize {
        self.by_serial.len()
    }

    pub(super) fn has_tag(&self, tag: &[u8]) -> bool {
        self.by_tag.contains_key(tag)
    }

    /// Adds a consumer whose tag is not in use. It has no room until it is accepted.
    pub(super) fn insert(&mut self, serial: u64, tag: ShortStr<'static>, no_ack: bool) {
        self.by_tag.insert(tag.clone(), serial);
        let consumer = Consumer {
            tag,
            no_ack,
            prefetch: self.prefetch,
            unsettled: 0,
            accepted: false,
            waits: false,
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

    pub(super) fn remove(&mut self, serial: u64) -> Option<Consumer> {
        let consumer = self.by_serial.remove(&serial)?;
        self.by_tag.remove(&consumer.tag);
        Some(consumer)
    }

    /// Removes the consumer with this tag and returns its serial number.
    pub(super) fn remove_tag(&mut self, tag: &[u8]) -> Option<u64> {
        let serial = self.by_tag.remove(tag)?;
        self.by_serial.remove(&serial);
        Some(serial)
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

    /// Accepts a consumer. True if the broker waits for the consumer to have room.
    pub(super) fn accept(&mut self, serial: u64) -> bool {
        if let Some(consumer) = self.by_serial.get_mut(&serial) {
            consumer.accepted = true;
        }
        self.gains_room(serial)
    }

    /// Whether prefetch allows another delivery.
    pub(super) fn has_room(&self, consumer: &Consumer) -> bool {
        let below = |count: usize, limit: u16| limit == 0 || count < limit.into();
        consumer.accepted
            && (consumer.no_ack
                || below(consumer.unsettled, consumer.prefetch)
                    && below(self.unsettled, self.channel_prefetch))
    }

    /// Notes that a delivery found no room. False if it was noted already.
    pub(super) fn wait(&mut self, serial: u64) -> bool {
        let consumer = self.by_serial.get_mut(&serial);
        consumer.is_some_and(|consumer| !std::mem::replace(&mut consumer.waits, true))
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
    pub(super) fn gains_room(&mut self, serial: u64) -> bool {
        let gains = self
            .get(serial)
            .is_some_and(|consumer| consumer.waits && self.has_room(consumer));
        if gains && let Some(consumer) = self.by_serial.get_mut(&serial) {
            consumer.waits = false;
        }
        gains
    }
}
