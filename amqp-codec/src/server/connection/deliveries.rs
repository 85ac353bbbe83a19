//! Deliveries to consumers, and the room that they need: prefetch, channel.flow and the output.

use std::sync::atomic::Ordering;
use std::vec::Vec;

use super::sending::send;
use super::{Connection, Slot, by_id};
use crate::server::ledger::cost;
use crate::server::unsettled::Delivery;
use crate::server::{ChannelId, ConsumerId, Delivered, Event, Message, Redelivered, Reservation};
use crate::{MethodId, basic, channel};

/// Deliveries. Whenever a call finds no room, [`Event::Room`] follows, unless the consumer ends.
impl<D> Connection<D> {
    /// Whether [`deliver`](Self::deliver) would send a message with a body of this size now.
    ///
    /// The room may be gone by the time that the message is read from a disk. To keep it, use
    /// [`try_reserve`](Self::try_reserve).
    pub fn has_room(&self, consumer: ConsumerId, body_len: usize) -> bool {
        self.ask_for_room(consumer, body_len) == Some(true)
    }

    /// Whether there is room; `None` if the consumer has ended. Notes a refusal for [`Event::Room`].
    fn ask_for_room(&self, consumer: ConsumerId, body_len: usize) -> Option<bool> {
        let channel = self.find(consumer.channel)?;
        let to = channel.consumers.get(consumer.serial)?;
        let free: usize = self
            .config
            .output_max
            .saturating_sub(self.outgoing.waiting());
        let fits_output: bool =
            self.outgoing.has_room(&channel.backlog, body_len) && !self.reserved.reaches(free);
        if !fits_output {
            self.is_starved.store(true, Ordering::Relaxed);
        }
        let has_room: bool = fits_output && channel.consumers.has_room(to);
        if !has_room {
            to.wait();
        }
        Some(has_room)
    }

    /// Takes the room for a delivery, and returns what [`ask_for_room`](Self::ask_for_room) does.
    fn take_room(&mut self, consumer: ConsumerId, body_len: usize) -> Option<bool> {
        if !self.ask_for_room(consumer, body_len)? {
            return Some(false);
        }
        let consumers = &mut by_id(&mut self.channels, consumer.channel)?.consumers;
        let to = consumers.get_mut(consumer.serial)?;
        to.take_turn(&mut self.last_turn);
        if !to.no_ack {
            consumers.delivered(consumer.serial);
        }
        Some(true)
    }

    /// Delivers a message to a consumer, if it has room.
    pub fn deliver(
        &mut self,
        consumer: ConsumerId,
        message: &Message,
        redelivered: Redelivered,
        keep: D,
    ) -> Delivered<D> {
        match self.take_room(consumer, message.body().len()) {
            Some(true) => self.send_delivery(consumer, message, redelivered, keep),
            Some(false) => Delivered::NoRoom(keep),
            None => Delivered::Gone(keep),
        }
    }

    /// Keeps room for a message that the broker has yet to fetch, for example from a disk. The
    /// reservation counts for the prefetch, and with `body_len` for `output_max`. If the size is
    /// not known, pass an estimate: it only bounds the memory. To count large headers too, pass
    /// [`Message::size`].
    ///
    /// Returns `None` if the consumer has no room, or has ended.
    #[must_use = "pass it to `deliver_reserved` or `cancel_reservation`"]
    pub fn try_reserve(&mut self, consumer: ConsumerId, body_len: usize) -> Option<Reservation> {
        if !self.take_room(consumer, body_len)? {
            return None;
        }
        let serial: u64 = self.next_serial();
        self.reserved.add(consumer, serial, cost(body_len));
        Some(Reservation { consumer, serial })
    }

    /// Delivers a message into reserved room. Never returns [`Delivered::NoRoom`], but
    /// [`Delivered::Gone`] if the consumer has ended since. Messages are sent in the order of these
    /// calls, not of the reservations.
    pub fn deliver_reserved(
        &mut self,
        reservation: Reservation,
        message: &Message,
        redelivered: Redelivered,
        keep: D,
    ) -> Delivered<D> {
        let Reservation { consumer, serial } = reservation;
        if !self.reserved.remove(consumer, serial) {
            return Delivered::Gone(keep);
        }
        let delivered: Delivered<D> = self.send_delivery(consumer, message, redelivered, keep);
        self.finish_pause(consumer.channel);
        delivered
    }

    /// Gives reserved room back, if there is no message for it after all.
    pub fn cancel_reservation(&mut self, reservation: Reservation) {
        let Reservation { consumer, serial } = reservation;
        if self.reserved.remove(consumer, serial)
            && let Some(channel) = self.find(consumer.channel)
            && let Some(to) = channel.consumers.get(consumer.serial)
        {
            self.give_back(consumer, usize::from(!to.no_ack));
        }
    }

    /// Sends a message for which room was taken.
    fn send_delivery(
        &mut self,
        consumer: ConsumerId,
        message: &Message,
        Redelivered(redelivered): Redelivered,
        keep: D,
    ) -> Delivered<D> {
        let serial = consumer.serial;
        let Some(channel) = by_id(&mut self.channels, consumer.channel) else {
            return Delivered::Gone(keep);
        };
        let Some(to) = channel.consumers.get(serial) else {
            return Delivered::Gone(keep);
        };
        let delivery_tag = channel.unsettled.next_tag();
        let deliver = basic::Deliver {
            consumer_tag: to.tag.as_borrowed(),
            delivery_tag,
            redelivered,
            exchange: message.exchange(),
            routing_key: message.routing_key(),
            ..Default::default()
        };
        let number = consumer.channel.number();
        send(
            &mut self.outgoing,
            &self.config,
            &mut channel.backlog,
            number,
            &deliver,
            message,
        );
        if to.no_ack {
            return Delivered::Settled(keep);
        }
        let (consumer, kept) = (Some(serial), keep);
        let delivery = Delivery { consumer, kept };
        channel.unsettled.insert(delivery_tag, delivery);
        Delivered::Unsettled
    }

    /// Removes a consumer with its reservations.
    pub(super) fn end_consumer(&mut self, consumer: ConsumerId) {
        if let Some(channel) = by_id(&mut self.channels, consumer.channel)
            && let Some(ended) = channel.consumers.remove(consumer.serial)
        {
            self.counts.consumers = self.counts.consumers.saturating_sub(1);
            let reservations: usize = self.reserved.remove_all(consumer);
            if reservations > 0 {
                self.give_back(consumer, if ended.no_ack { 0 } else { reservations });
            }
        }
    }

    /// Passes on the room of unused reservations, of which `prefetched` counted for the prefetch.
    fn give_back(&mut self, consumer: ConsumerId, prefetched: usize) {
        if let Some(channel) = by_id(&mut self.channels, consumer.channel) {
            let serials = std::iter::repeat_n(consumer.serial, prefetched);
            let gained: Vec<u64> = channel.consumers.settled(serials);
            self.have_room(consumer.channel, gained);
        }
        self.wake_starved();
        self.finish_pause(consumer.channel);
    }

    /// Answers the client's pause once the channel has no reservations, because no delivery may
    /// follow that answer.
    pub(super) fn finish_pause(&mut self, channel: ChannelId) {
        let is_reserved = |serial: u64| {
            self.reserved
                .first(ConsumerId { channel, serial })
                .is_some()
        };
        if let Some(open) = self.find(channel)
            && open.awaits(MethodId::CHANNEL_FLOW)
            && !open.consumers.serials().any(is_reserved)
        {
            self.reply(
                channel,
                channel::FlowOk {
                    active: false,
                    ..Default::default()
                },
            );
        }
    }

    /// Tells the broker of the consumers that waited for room in the output.
    pub(super) fn wake_starved(&mut self) {
        if self.reserved.reaches(self.config.output_max)
            || !std::mem::take(self.is_starved.get_mut())
        {
            return;
        }
        let mut gained = Vec::new();
        for slot in self.channels.values_mut() {
            if let Slot::Open(open) = slot {
                gained.extend(ids(open.id, open.consumers.all_that_gain_room()));
            }
        }
        self.announce_room(gained);
    }

    pub(super) fn have_room(&mut self, channel: ChannelId, serials: Vec<u64>) {
        if !serials.is_empty() {
            self.announce_room(ids(channel, serials).collect());
        }
    }

    /// The first consumer may take all the room that they share, so the one whose last turn is the
    /// oldest comes first.
    fn announce_room(&mut self, mut consumers: Vec<ConsumerId>) {
        consumers.sort_by_cached_key(|consumer| {
            let channel = self.find(consumer.channel)?;
            Some(channel.consumers.get(consumer.serial)?.last_turn)
        });
        // This is its turn, even if the broker gives the room to another consumer of its queue.
        if let Some(first) = consumers.first()
            && let Some(channel) = by_id(&mut self.channels, first.channel)
            && let Some(first) = channel.consumers.get_mut(first.serial)
        {
            first.take_turn(&mut self.last_turn);
        }

        self.to_poll |= !consumers.is_empty();
        let events = consumers
            .into_iter()
            .map(|consumer| Event::Room { consumer });
        self.events.extend(events);
    }
}

fn ids(channel: ChannelId, serials: Vec<u64>) -> impl Iterator<Item = ConsumerId> {
    serials
        .into_iter()
        .map(move |serial| ConsumerId { channel, serial })
}
