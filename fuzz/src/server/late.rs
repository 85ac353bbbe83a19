//! The broker's late answers and reservations, and what must hold for them.

use std::collections::{BTreeMap, BTreeSet};

use amqp_codec::server::{
    ChannelId, ConsumerId, Delivered, Publish, PublishId, Redelivered, Reservation,
};

use super::{Session, TURNS, message};

/// What the broker and the connection owe each other.
#[derive(Default)]
pub(super) struct Owed {
    pub(super) budget: Option<usize>,
    /// Consumers that found no room, and were not told of any since.
    pub(super) room: BTreeSet<ConsumerId>,
    pub(super) cancelled: BTreeSet<ConsumerId>,
    /// The sizes of unanswered publishes.
    publishes: BTreeMap<PublishId, usize>,
    reservations: Vec<Reservation>,
}

impl Owed {
    pub(super) fn new(budget: Option<usize>) -> Self {
        Owed {
            budget,
            ..Owed::default()
        }
    }

    pub(super) fn published(&mut self, publish: &Publish) {
        let Some(budget) = self.budget else {
            return;
        };
        assert!(!publish.in_transaction, "it comes with its commit");
        let size: usize = publish.message.size() + 256;
        assert!(self.publishes.insert(publish.id, size).is_none());
        // Each channel number may finish the message that it began within the budget.
        let mut newest: BTreeMap<u16, usize> = BTreeMap::new();
        let earlier: usize = self
            .publishes
            .iter()
            .filter_map(|(id, size)| newest.insert(id.channel().number(), *size))
            .sum();
        assert!(earlier <= budget, "{earlier} bytes are unanswered");
    }

    pub(super) fn answered(&mut self, publish: PublishId) {
        self.publishes.remove(&publish);
    }

    pub(super) fn failed(&mut self, channel: ChannelId) {
        self.publishes.retain(|id, _| id.channel() != channel);
    }
}

impl Session {
    pub(super) fn take_commit(&mut self, channel: ChannelId) {
        let Some(commit) = self.connection.take_commit(channel) else {
            return;
        };
        let bytes: usize = commit
            .publishes
            .iter()
            .map(|publish| publish.message.size())
            .sum();
        assert!(bytes <= self.owed.budget.unwrap_or(0));
        for settlement in commit.settlements {
            assert!(!settlement.deliveries.is_empty());
            self.settled(settlement.deliveries);
        }
    }

    pub(super) fn reserve(&mut self, consumer: ConsumerId, size: u16) {
        match self.connection.try_reserve(consumer, size.into()) {
            Some(reservation) => self.owed.reservations.push(reservation),
            None => {
                self.owed.room.insert(consumer);
            }
        }
    }

    pub(super) fn use_reservation(&mut self, which: u8, size: Option<u16>) {
        let Some(index) = usize::from(which).checked_rem(self.owed.reservations.len()) else {
            return;
        };
        let reservation: Reservation = self.owed.reservations.swap_remove(index);
        let Some(size) = size else {
            return self.connection.cancel_reservation(reservation);
        };
        let consumer: ConsumerId = reservation.consumer();
        let has_ended: bool =
            self.owed.cancelled.contains(&consumer) || self.ended.contains(&consumer.channel());
        self.allowed += usize::from(size) * 2;
        self.last_delivery += 1;
        let keep: u32 = self.last_delivery;
        let delivered =
            self.connection
                .deliver_reserved(reservation, &message(size), Redelivered(false), keep);
        assert_ne!(delivered, Delivered::NoRoom(keep), "a reservation holds");
        assert_eq!(delivered == Delivered::Gone(keep), has_ended);
        self.delivered(keep, delivered);
    }

    /// Call it when all events are handled and all output is written.
    pub(super) fn check_room(&self) {
        for consumer in &self.owed.room {
            assert!(
                !self.connection.has_room(*consumer, 0),
                "{consumer:?} was not told"
            );
        }
    }

    /// The broker gives all answers that it owes. After that, nothing may wait for it.
    pub(super) fn catch_up(&mut self) {
        (self.reads, self.answers_later) = (true, false);
        self.connection.unblock();
        for consumer in &self.consumers {
            self.connection.accept_consumer(*consumer);
        }
        for reservation in self.owed.reservations.drain(..) {
            self.connection.cancel_reservation(reservation);
        }
        for _ in 0..TURNS {
            self.run();
            if self.requests.is_empty() && self.returnable.is_empty() {
                assert!(
                    self.has_closed || self.never_takes_publishes || self.connection.wants_input(),
                    "it hangs"
                );
                return;
            }
            self.answer(0);
            for (id, _) in std::mem::take(&mut self.returnable) {
                self.settle(id);
                self.connection.confirm(id);
            }
        }
        panic!("it goes on for ever");
    }
}
