//! The steps and the checks of [`Feature::EachConsumer`].
//!
//! A broker may give all messages of a queue to one of its consumers, so a pause shows only that
//! some consumer with room is served. To judge a certain one, the client ends the others, gives it
//! messages and room, and then pauses.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::channel::{Channel, Consumer, ConsumerId, Mode};
use super::mistake::Mistake;
use super::routes::Name;
use super::{Client, Phase};
use crate::basic;
use crate::conversation::feature::Feature;
use crate::conversation::network::{ChannelId, Network};
use crate::conversation::referee::Referee;
use crate::observer::DeliveryState;

/// A reason names this many of the consumers that have ended, the latest first.
const NAMED_MAX: usize = 3;

impl Client {
    pub(super) fn change_consumers(&mut self, on: ChannelId, queue: Name) {
        let consumers: Vec<(ConsumerId, Name)> = self.consumers();
        match self.choices.pick(consumers) {
            Some((kept, queue)) if self.choices.one_in(2) => self.single_out(&kept, &queue),
            _ => self.consume_twice(on, queue),
        }
    }

    /// Each consumer whose queue still exists, with that queue.
    fn consumers(&self) -> Vec<(ConsumerId, Name)> {
        let all = self.channels.values().flat_map(Channel::consumers);
        all.filter(|(_, consumer)| self.topology.queues.contains(&consumer.queue))
            .map(|(id, consumer)| (id, consumer.queue.clone()))
            .collect()
    }

    /// Starts two consumers that a broker could confuse. They have the same tag, and on different
    /// connections the same channel number. Often they have the same queue too.
    fn consume_twice(&mut self, on: ChannelId, queue: Name) {
        let tag: Name = self.new_name();
        self.consume(on, queue.clone(), Some(tag.clone()));
        let Some(other) = self.other_channel(on) else {
            return;
        };
        if !self.channels.contains_key(&other) {
            let mode: Mode = self.any_mode();
            self.open(other, mode);
        }
        let queue: Option<Name> = match self.is_locked(&queue, other) || self.choices.one_in(3) {
            true => self.any_queue(other),
            false => Some(queue),
        };
        if let Some(queue) = queue {
            self.consume(other, queue, Some(tag));
        }
    }

    /// The channel with this number on another connection, or else any other open channel.
    fn other_channel(&mut self, on: ChannelId) -> Option<ChannelId> {
        let namesakes = self
            .connections
            .iter()
            .filter(|(connection, highest)| **connection != on.connection && on.number <= **highest)
            .map(|(connection, _)| ChannelId::new(*connection, on.number));
        match self.choices.pick(namesakes) {
            Some(other) if !self.choices.one_in(4) => Some(other),
            _ => self
                .choices
                .pick(self.channel_ids(|channel| channel.id != on)),
        }
    }

    /// Ends the other consumers that have the queue or the tag of this one.
    fn single_out(&mut self, kept: &ConsumerId, queue: &Name) {
        for (other, its_queue) in self.consumers() {
            let is_rival: bool = other != *kept && (its_queue == *queue || other.tag == kept.tag);
            if !is_rival || !self.channels.contains_key(&other.on) {
                continue;
            }
            match other.on != kept.on && self.choices.one_in(8) {
                true => self.close_channel(other.on),
                false => self.cancel_consumer(other),
            }
        }
        self.phase = Phase::Feeding(kept.on);
    }

    /// Gives each consumer of the channel messages, and then room for them.
    pub(super) fn feed(&mut self, on: ChannelId, network: &mut Network) {
        self.phase = Phase::Pausing;
        for (_, queue) in self.consumers().into_iter().filter(|(id, _)| id.on == on) {
            for _ in 0..self.choices.of([1, 1, 2, 4]) {
                self.publish_to(on, &queue, network);
            }
        }
        let channel: Option<&Channel> = self.channels.get(&on);
        let last: Option<u64> =
            channel.and_then(|channel| channel.tags(DeliveryState::Unsettled, network).pop());
        if let Some(delivery_tag) = last {
            let ack = basic::Ack {
                delivery_tag,
                multiple: true,
                ..Default::default()
            };
            // It is not planned, because the commit has to know what it settles.
            network.wire(on.connection).method(on.number, ack);
        }
        if self.mode(on) == Mode::Transaction {
            self.commit_transaction(on, network);
        }
    }

    /// The client ends this consumer, by a cancel or with its channel.
    pub(super) fn end_consumer(&mut self, id: &ConsumerId, queue: &Name) {
        self.queues.order.end_consumer(queue);
        for channel in self.channels.values_mut() {
            for consumer in channel.consumers.values_mut() {
                consumer.outlived.push(id.clone());
            }
        }
    }

    /// The deletion of its queue is the only reason that the client gives a broker to cancel a
    /// consumer.
    pub(super) fn cancelled_by_broker(
        &mut self,
        on: ChannelId,
        cancel: &basic::Cancel<'_>,
        referee: &mut Referee,
    ) {
        let channel: Option<&mut Channel> = self.channels.get_mut(&on);
        let tag: &[u8] = cancel.consumer_tag.as_bytes();
        if let Some((tag, consumer)) =
            channel.and_then(|channel| channel.consumers.remove_entry(tag))
            && self.has(Feature::EachConsumer)
            && self.has_queues
            && self.topology.queues.contains(&consumer.queue)
        {
            let story: String = self.story(&ConsumerId { on, tag }, &consumer);
            Mistake::Cancelled(consumer.queue, story).report(referee);
        }
    }

    /// The end of a reason: the consumer, and those that the broker may have taken it for.
    pub(super) fn story(&self, id: &ConsumerId, consumer: &Consumer) -> String {
        if !self.has(Feature::EachConsumer) {
            return String::new();
        }
        let latest = consumer.outlived.iter().rev().take(NAMED_MAX);
        let mut ended: Vec<String> = latest.map(ConsumerId::to_string).collect();
        if consumer.outlived.len() > NAMED_MAX {
            ended.push(format!("and {} more", consumer.outlived.len() - NAMED_MAX));
        }
        match ended.is_empty() {
            true => format!("; the consumer is {id}"),
            false => format!(
                "; the consumer is {id}, and since it began the client has ended {}",
                ended.join(", ")
            ),
        }
    }
}
