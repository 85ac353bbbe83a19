//! The model of consumers, their room, and the settling of deliveries.

use amqp_codec::server::{Outcome, Quirk};
use amqp_codec::{Method, MethodId, ShortStr, basic, channel};

use super::methods::Handled;
use super::model::{Channel, Consumer, Model};
use super::seen::{Seen, Settled};
use crate::model::Mode;

impl Model {
    /// The indices of the channel's consumers that have not ended.
    pub(super) fn consumers_of(&self, number: u16) -> Vec<usize> {
        let all = self.consumers.iter().enumerate();
        let own = all.filter(|(_, consumer)| consumer.channel == number && !consumer.has_ended);
        own.map(|(index, _)| index).collect()
    }

    pub(super) fn consume(&mut self, number: u16, consume: &basic::Consume<'static>) -> Handled {
        let running: usize = self
            .consumers
            .iter()
            .filter(|consumer| !consumer.has_ended)
            .count();
        let own: Vec<usize> = self.consumers_of(number);
        let is_taken: bool = own
            .iter()
            .any(|index| self.consumers[*index].tag == consume.consumer_tag);
        if is_taken || running == self.setup.config.consumer_max {
            return Err(530);
        }
        let consumer = Consumer {
            channel: number,
            tag: consume.consumer_tag.clone(),
            no_ack: consume.no_ack,
            prefetch: self.channel(number).prefetch,
            is_accepted: false,
            has_ended: false,
            awaits_room: false,
        };
        self.consumers.push(consumer);
        Ok(())
    }

    pub(super) fn cancelled(&mut self, number: u16, tag: &ShortStr<'_>) {
        for index in self.consumers_of(number) {
            if self.consumers[index].tag == *tag {
                self.consumers[index].has_ended = true;
                self.expected_events.push(Seen::Cancelled(index));
            }
        }
    }

    pub(super) fn qos(&mut self, number: u16, qos: &basic::Qos) {
        self.expect(number, basic::QosOk {});
        if qos.global && !self.setup.imitates(Quirk::QosIgnoresGlobal) {
            self.channel(number).channel_prefetch = qos.prefetch_count;
            return;
        }
        self.channel(number).prefetch = qos.prefetch_count;
        if self.setup.imitates(Quirk::QosEndsChannelPrefetch) {
            self.channel(number).channel_prefetch = 0;
        }
        if self.setup.imitates(Quirk::QosChangesConsumers) {
            for index in self.consumers_of(number) {
                self.consumers[index].prefetch = qos.prefetch_count;
            }
        }
    }

    pub(super) fn flow(&mut self, number: u16, flow: channel::Flow) {
        self.channel(number).is_paused = !flow.active;
        match flow.active {
            true => self.expect(number, flow_ok(true)),
            false => self.channel(number).request = Some(flow.into()),
        }
    }

    /// The consumer of each reservation that holds on this channel.
    fn reserved(&self, number: u16) -> impl Iterator<Item = usize> {
        let own: Vec<usize> = self.consumers_of(number);
        self.reservations
            .iter()
            .map(|(index, _)| *index)
            .filter(move |index| own.contains(index))
    }

    pub(super) fn has_room(&self, index: usize) -> bool {
        let consumer: &Consumer = &self.consumers[index];
        if consumer.has_ended || !consumer.is_accepted {
            return false;
        }
        let channel: &Channel = &self.channels[&consumer.channel];
        let reserved = self
            .reserved(consumer.channel)
            .filter(|index| !self.consumers[*index].no_ack);
        let delivered = channel
            .deliveries
            .iter()
            .filter_map(|delivery| delivery.consumer);
        let held: Vec<usize> = delivered.chain(reserved).collect();
        let own: usize = held.iter().filter(|holder| **holder == index).count();
        let is_below = |count: usize, limit: u16| limit == 0 || count < usize::from(limit);
        let has_credit: bool =
            is_below(own, consumer.prefetch) && is_below(held.len(), channel.channel_prefetch);
        !channel.is_paused && (consumer.no_ack || has_credit)
    }

    /// Tells of consumers that have room again, and answers each pause that has no reservations.
    pub(super) fn pass_on_room(&mut self) {
        for index in 0..self.consumers.len() {
            if self.consumers[index].awaits_room && self.has_room(index) {
                self.consumers[index].awaits_room = false;
                self.expected_events.push(Seen::Room(index));
            }
        }
        for number in Vec::from_iter(self.channels.keys().copied()) {
            let pauses: bool = matches!(self.channel(number).request, Some(Method::ChannelFlow(_)));
            if pauses && self.reserved(number).next().is_none() {
                self.channel(number).request = None;
                self.expect(number, flow_ok(false));
            }
        }
    }

    pub(super) fn settle(
        &mut self,
        number: u16,
        tag: u64,
        multiple: bool,
        outcome: Outcome,
    ) -> Handled {
        let channel: &mut Channel = self.channel(number);
        let is_all: bool = tag == 0 && multiple;
        let covers = |other: u64| is_all || other == tag || multiple && other < tag;
        let mut covered: Vec<_> = channel
            .deliveries
            .iter_mut()
            .filter(|open| open.settlement.is_none() && covers(open.tag))
            .collect();
        match covered.last() {
            None if is_all => return Ok(()),
            Some(last) if is_all || last.tag == tag => {}
            _ => return Err(406),
        }
        let method: MethodId = channel.last_method;
        if channel.settlements.last() != Some(&(outcome, method)) {
            channel.settlements.push((outcome, method));
        }
        for delivery in &mut covered {
            delivery.settlement = Some(channel.settlements.len() - 1);
        }
        if channel.mode != Mode::Transactions {
            self.expect_settlements(number);
        }
        Ok(())
    }

    pub(super) fn expect_settlements(&mut self, number: u16) {
        for settled in self.channel(number).take_settlements() {
            self.expected_events.push(Seen::Settled(number, settled));
        }
    }

    /// It takes effect at once, also in a transaction.
    pub(super) fn recover(&mut self, number: u16) {
        let unsettled = self
            .channel(number)
            .deliveries
            .extract_if(.., |open| open.settlement.is_none());
        let kept: Vec<u32> = unsettled.map(|delivery| delivery.kept).collect();
        if !kept.is_empty() {
            let settled: Settled = (Outcome::Requeued, MethodId::BASIC_RECOVER, kept);
            self.expected_events.push(Seen::Settled(number, settled));
        }
    }
}

impl Channel {
    pub(super) fn take_settlements(&mut self) -> Vec<Settled> {
        let mut taken: Vec<Settled> = Vec::new();
        for (index, (outcome, method)) in self.settlements.drain(..).enumerate() {
            let settled = self
                .deliveries
                .extract_if(.., |open| open.settlement == Some(index));
            taken.push((
                outcome,
                method,
                settled.map(|delivery| delivery.kept).collect(),
            ));
        }
        taken
    }

    pub(super) fn roll_back(&mut self) {
        self.uncommitted.clear();
        self.settlements.clear();
        for delivery in &mut self.deliveries {
            delivery.settlement = None;
        }
    }
}

fn flow_ok(active: bool) -> channel::FlowOk {
    channel::FlowOk {
        active,
        ..Default::default()
    }
}
