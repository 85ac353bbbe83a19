//! What the client waits for, and how it reads its queues at the end.

use alloc::string::String;
use core::mem;

use super::channel::Mode;
use super::mistake::Mistake;
use super::routes::Name;
use super::{Client, Phase};
use crate::conversation::network::{ChannelId, Network};
use crate::conversation::referee::Referee;
use crate::observer::Publish;
use crate::{Method, basic, exchange, queue};

impl Client {
    /// What the client is waiting for, as the mistake that it is if it never comes. The client has
    /// no clock, so a broker may take any time.
    pub(in crate::conversation) fn missing(&self, network: &Network) -> Option<Mistake> {
        if !self.has_queues || self.awaited.is_some() || !self.plan.is_empty() {
            return None;
        }
        match self.phase {
            Phase::Restarting if !self.connections.is_empty() => Some(Mistake::NotRestarted),
            Phase::Pausing | Phase::Interrupting(..) | Phase::Finishing => self
                .missing_confirm(network)
                .or_else(|| self.queues.missing_return().map(Mistake::NotReturned))
                .or_else(|| self.missing_delivery(network)),
            Phase::Searching => {
                let lost = |queue: &Name| {
                    let (id, occasion) = self.queues.ready(queue)?;
                    Some(Mistake::Lost(id, queue.clone(), occasion))
                };
                self.topology.queues.iter().find_map(lost)
            }
            _ => None,
        }
    }

    fn missing_confirm(&self, network: &Network) -> Option<Mistake> {
        self.channels.keys().find_map(|channel| {
            let publish: &Publish = network.publishes(*channel).next()?;
            let id: Name = publish.message.message_id.clone().unwrap_or_default();
            Some(Mistake::NotConfirmed(id, publish.number?, channel.number))
        })
    }

    fn missing_delivery(&self, network: &Network) -> Option<Mistake> {
        let is_per_consumer: bool = self.may_use("per_consumer_qos");
        self.channels
            .values()
            .flat_map(|channel| channel.consumers_with_room(network, is_per_consumer))
            .filter(|(_, consumer)| self.topology.queues.contains(&consumer.queue))
            .find_map(|(starved, consumer)| {
                let (id, occasion) = self.queues.ready(&consumer.queue)?;
                let story: String = self.story(&starved, consumer);
                Some(Mistake::NotDelivered(
                    id,
                    consumer.queue.clone(),
                    occasion,
                    story,
                ))
            })
    }

    /// The channel on which the queues are read.
    fn reader(&self) -> ChannelId {
        ChannelId::new(self.main, 1)
    }

    /// Closes the channels, which puts all unsettled messages back into their queues.
    pub(super) fn finish(&mut self) {
        let Some(&on) = self.channels.keys().next() else {
            if let Some(&other) = self.connections.keys().find(|open| **open != self.main) {
                return self.close_connection(other);
            }
            self.open(self.reader(), Mode::Plain);
            self.unread = self.topology.queues.iter().cloned().collect();
            self.phase = Phase::Reading(0);
            return;
        };
        // The reply shows that the channel has no late error.
        self.synchronise(on);
        self.close_channel(on);
    }

    /// Empties each queue with gets. `count` messages have come from the present one.
    pub(super) fn read(&mut self, count: usize, referee: &mut Referee) {
        match self.unread.last().cloned().filter(|_| self.has_queues) {
            Some(queue) if count > self.published => Mistake::Endless(queue).report(referee),
            Some(queue) => {
                self.send(
                    self.reader(),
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
                    self.reader(),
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
        // The broker may cancel the consumers of a queue once that has left the topology.
        let topology = mem::take(&mut self.topology);
        for name in topology.queues {
            self.send(self.reader(), delete_queue(name));
        }
        for name in topology.exchanges.into_keys() {
            self.send(self.reader(), delete_exchange(name));
        }
        if self.choices.one_in(2) {
            self.close_channel(self.reader());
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
