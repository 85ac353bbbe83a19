//! The deliveries of one channel, until they are settled.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::mem;
use core::ops::RangeInclusive;

use super::consumers::{Consumers, Source};
use super::content::Envelope;
use super::event::{Delivery, DeliveryState, Event, Message};
use super::rule::Rule;
use super::shrink::Shrink;
use crate::MethodId;

const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// A delivery that the client has settled, and its state once that takes effect.
type Settlement = (Box<Delivery>, DeliveryState);

#[derive(Debug, Clone, Default)]
pub(super) struct Deliveries {
    pub(super) consumers: Consumers,
    /// The gets that wait for their answers.
    pub(super) gets: VecDeque<Source>,
    last_tag: u64,
    unsettled: BTreeMap<u64, Box<Delivery>>,
    /// The settlements since the last commit.
    uncommitted: Vec<Settlement>,
    /// Those whose commit waits for its answer.
    committing: VecDeque<Settlement>,
}

impl Deliveries {
    pub(super) fn unknown() -> Self {
        Self {
            consumers: Consumers::unknown(),
            ..Self::default()
        }
    }

    pub(super) fn len(&self) -> usize {
        let parts: [usize; 5] = [
            self.consumers.len(),
            self.gets.len(),
            self.unsettled.len(),
            self.uncommitted.len(),
            self.committing.len(),
        ];
        parts.iter().sum()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Delivery> {
        let settled = self.committing.iter().chain(&self.uncommitted);
        self.unsettled
            .values()
            .chain(settled.map(|(delivery, _)| delivery))
            .map(Box::as_ref)
    }

    /// Whether this is the tag that RabbitMQ would use next.
    pub(super) fn is_next(&self, tag: u64) -> bool {
        tag.checked_sub(1) == Some(self.last_tag)
    }

    /// Finds the request that a delivery answers.
    pub(super) fn source(&mut self, envelope: &Envelope) -> Result<Source, Rule> {
        match &envelope.consumer {
            Some(consumer) => self
                .consumers
                .source(consumer)
                .ok_or(Rule::UnknownConsumer(envelope.tag)),
            None => self
                .gets
                .pop_front()
                .ok_or(Rule::UnrequestedReply(MethodId::BASIC_GET_OK)),
        }
    }

    pub(super) fn add(
        &mut self,
        envelope: Envelope,
        message: Message,
        source: Source,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        let Envelope {
            tag,
            consumer,
            redelivered,
        } = envelope;
        let Source { queue, state } = source;
        // On RabbitMQ 3.10 and 4.0, a direct reply has the tag of the next delivery.
        let uses_tag: bool = queue
            .as_ref()
            .is_some_and(|queue| *queue != DIRECT_REPLY_TO);
        let delivery = Delivery {
            message,
            tag,
            consumer,
            queue,
            redelivered,
            state,
        };
        events.push(Event::Delivered(delivery.clone()));
        match state {
            DeliveryState::NoAck => events.push(Event::DeliveryEnded(delivery)),
            _ => self.keep(Box::new(delivery), events),
        }
        match uses_tag && tag <= mem::replace(&mut self.last_tag, tag) {
            true => Err(Rule::RepeatedDeliveryTag(tag)),
            false => Ok(()),
        }
    }

    fn keep(&mut self, delivery: Box<Delivery>, events: &mut Vec<Event>) {
        if let Some(hidden) = self.unsettled.insert(delivery.tag, delivery) {
            self.consumers.release(hidden.consumer.as_ref());
            events.push(ended(*hidden, DeliveryState::Unknown));
        }
    }

    /// Notes an ack, a nack or a reject, which takes effect with the next commit.
    pub(super) fn settle(
        &mut self,
        tag: u64,
        multiple: bool,
        outcome: DeliveryState,
    ) -> Result<(), Rule> {
        let tags: RangeInclusive<u64> = match self.unsettled.get_mut(&tag) {
            _ if tag == 0 && multiple => 0..=u64::MAX,
            None => return Err(Rule::UnknownDelivery(tag)),
            Some(named) => {
                named.state = DeliveryState::Unsettled;
                if let (Some(consumer), None) = (&named.consumer, &named.queue) {
                    self.consumers.needs_acks(consumer);
                }
                if multiple { 0..=tag } else { tag..=tag }
            }
        };
        while let Some((&tag, _)) = self.unsettled.range(tags.clone()).next()
            && let Some(mut delivery) = self.unsettled.remove(&tag)
        {
            let outcome: DeliveryState = unless_unknown(&delivery, outcome);
            delivery.state = unless_unknown(&delivery, DeliveryState::Uncommitted);
            self.uncommitted.push((delivery, outcome));
        }
        Ok(())
    }

    pub(super) fn recover(&mut self, events: &mut Vec<Event>) {
        for delivery in mem::take(&mut self.unsettled).into_values() {
            self.consumers.release(delivery.consumer.as_ref());
            let state: DeliveryState = unless_unknown(&delivery, DeliveryState::Requeued);
            events.push(ended(*delivery, state));
        }
    }

    /// Returns the number of settlements in the commit. The server may use their room at once.
    pub(super) fn commit(&mut self) -> usize {
        for (delivery, _) in &self.uncommitted {
            self.consumers.release(delivery.consumer.as_ref());
        }
        let count: usize = self.uncommitted.len();
        self.committing.extend(mem::take(&mut self.uncommitted));
        count
    }

    pub(super) fn committed(&mut self, count: usize, events: &mut Vec<Event>) {
        let settled = self.committing.drain(..count.min(self.committing.len()));
        events.extend(settled.map(|(delivery, state)| ended(*delivery, state)));
    }

    pub(super) fn roll_back(&mut self, events: &mut Vec<Event>) {
        for (mut delivery, _) in mem::take(&mut self.uncommitted) {
            delivery.state = unless_unknown(&delivery, DeliveryState::Unsettled);
            self.keep(delivery, events);
        }
    }

    /// Reports all that is left. `state` is for those that are known to be unsettled.
    pub(super) fn end(mut self, state: DeliveryState, events: &mut Vec<Event>) {
        self.roll_back(events);
        for (delivery, _) in self.committing {
            events.push(ended(*delivery, DeliveryState::Unknown));
        }
        for delivery in self.unsettled.into_values() {
            let state: DeliveryState = unless_unknown(&delivery, state);
            events.push(ended(*delivery, state));
        }
    }
}

impl Shrink for Deliveries {
    fn shrink(&mut self) {
        self.consumers.shrink();
        self.gets.shrink();
        self.unsettled.shrink();
        self.committing.shrink();
    }
}

fn unless_unknown(delivery: &Delivery, state: DeliveryState) -> DeliveryState {
    match delivery.state {
        DeliveryState::Unknown => DeliveryState::Unknown,
        _ => state,
    }
}

fn ended(delivery: Delivery, state: DeliveryState) -> Event {
    Event::DeliveryEnded(Delivery { state, ..delivery })
}
