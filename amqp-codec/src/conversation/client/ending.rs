//! What the client waits for, and how it reads its queues at the end.

use super::channel::Mode;
use super::mistake::Mistake;
use super::routes::Name;
use super::{Client, Phase};
use crate::conversation::referee::Referee;
use crate::observer::{Observer, Publish};
use crate::{Method, basic, exchange, queue};

/// The channel on which the queues are read.
const READER: u16 = 1;

impl Client {
    /// What the client is waiting for, as the mistake that it is if it never comes. The client has
    /// no clock, so a broker may take any time.
    pub(in crate::conversation) fn missing(&self, observer: &Observer) -> Option<Mistake> {
        if !self.has_queues || self.awaited.is_some() || !self.plan.is_empty() {
            return None;
        }
        match self.phase {
            Phase::Pausing | Phase::Finishing => self
                .missing_confirm(observer)
                .or_else(|| self.queues.missing_return().map(Mistake::NotReturned))
                .or_else(|| self.missing_delivery(observer)),
            Phase::Searching => {
                let lost =
                    |queue: &Name| Some(Mistake::Lost(self.queues.ready(queue)?, queue.clone()));
                self.topology.queues.iter().find_map(lost)
            }
            _ => None,
        }
    }

    fn missing_confirm(&self, observer: &Observer) -> Option<Mistake> {
        self.channels.keys().find_map(|channel| {
            let publish: &Publish = observer.publishes(*channel).next()?;
            let id: Name = publish.message.message_id.clone().unwrap_or_default();
            Some(Mistake::NotConfirmed(id, publish.number?, *channel))
        })
    }

    fn missing_delivery(&self, observer: &Observer) -> Option<Mistake> {
        let is_per_consumer: bool = self.may_use("per_consumer_qos");
        self.channels
            .values()
            .flat_map(|channel| channel.queues_with_room(observer, is_per_consumer))
            .filter(|queue| self.topology.queues.contains(*queue))
            .find_map(|queue| {
                Some(Mistake::NotDelivered(
                    self.queues.ready(queue)?,
                    queue.clone(),
                ))
            })
    }

    /// Closes the channels, which puts all unsettled messages back into their queues.
    pub(super) fn finish(&mut self) {
        let Some(&number) = self.channels.keys().next() else {
            self.open(READER, Mode::Plain);
            self.unread = self.topology.queues.iter().cloned().collect();
            self.phase = Phase::Reading(0);
            return;
        };
        // The reply shows that the channel has no late error.
        self.synchronise(number);
        self.close_channel(number);
    }

    /// Empties each queue with gets. `count` messages have come from the present one.
    pub(super) fn read(&mut self, count: usize, referee: &mut Referee) {
        match self.unread.last().cloned().filter(|_| self.has_queues) {
            Some(queue) if count > self.published => referee.fail(Mistake::Endless(queue)),
            Some(queue) => {
                self.send(
                    READER,
                    basic::Get {
                        queue,
                        no_ack: true,
                        ..Default::default()
                    },
                );
                self.phase = Phase::Reading(count + 1);
            }
            None => self.search(),
        }
    }

    /// A message that a get did not find may still be on its way, so a consumer waits for it.
    fn search(&mut self) {
        for queue in self.topology.queues.clone() {
            if self.has_queues && self.queues.ready(&queue).is_some() {
                self.send(
                    READER,
                    basic::Consume {
                        queue,
                        no_ack: true,
                        ..Default::default()
                    },
                );
            }
        }
        self.phase = Phase::Searching;
    }

    /// Deletes the topology. The last channel sometimes stays open.
    pub(super) fn clean_up(&mut self) {
        for name in self.topology.queues.clone() {
            self.send(READER, delete_queue(name));
        }
        for name in self.topology.exchanges.clone().into_keys() {
            self.send(READER, delete_exchange(name));
        }
        if self.choices.one_in(2) {
            self.close_channel(READER);
        }
        self.phase = Phase::Closing;
    }
}

pub(super) fn delete_queue(queue: Name) -> Method<'static> {
    queue::Delete {
        queue,
        ..Default::default()
    }
    .into()
}

pub(super) fn delete_exchange(exchange: Name) -> Method<'static> {
    exchange::Delete {
        exchange,
        ..Default::default()
    }
    .into()
}
