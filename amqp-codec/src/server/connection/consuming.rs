//! Handles the methods with which a client consumes and settles.

use std::format;
use std::vec::Vec;

use super::methods::name_queue;
use super::{Connection, open};
use crate::server::channel::{Mode, Request, Transaction};
use crate::server::fault::Fault;
use crate::server::unsettled::Taken;
use crate::server::{ChannelId, ConsumerId, Decision, Event, Feature, Outcome, Quirk};
use crate::{Method, MethodId, ReplyCode, ShortStr, basic, channel};

impl<D> Connection<D> {
    /// Pauses or resumes the deliveries of a channel.
    pub(super) fn flow(&mut self, number: u16, flow: &channel::Flow) -> Result<(), Fault> {
        if !flow.active && !self.config.has(Feature::Flow) {
            return Err(Fault::new(ReplyCode::NOT_IMPLEMENTED, "active=false"));
        }
        let Some(channel) = open(&mut self.channels, number) else {
            return Ok(());
        };
        let id: ChannelId = channel.id;
        channel.consumers.is_paused = !flow.active;
        if flow.active {
            let flow_ok = channel::FlowOk {
                active: true,
                ..Default::default()
            };
            channel.send(&mut self.outgoing, &flow_ok);
            let gained: Vec<u64> = channel.consumers.all_that_gain_room();
            self.have_room(id, gained);
        } else {
            channel.request = Some(Request::new(&Method::ChannelFlow(*flow)));
            self.finish_pause(id);
        }
        Ok(())
    }

    pub(super) fn qos(&mut self, number: u16, qos: &basic::Qos) -> Result<(), Fault> {
        let Some(channel) = open(&mut self.channels, number) else {
            return Ok(());
        };
        if qos.prefetch_size != 0 {
            let size = qos.prefetch_size;
            return Err(Fault::new(
                ReplyCode::NOT_IMPLEMENTED,
                format!("prefetch_size!=0 ({size})"),
            ));
        }
        if self.config.leaves(Decision::Qos) {
            if !qos.global {
                channel.consumers.prefetch = qos.prefetch_count;
            }
            self.ask(number, (*qos).into());
            return Ok(());
        }
        channel.send(&mut self.outgoing, &basic::QosOk {});
        if qos.global && !self.config.imitates(Quirk::QosIgnoresGlobal) {
            channel.consumers.channel_prefetch = qos.prefetch_count;
        } else {
            channel.consumers.prefetch = qos.prefetch_count;
            if self.config.imitates(Quirk::QosChangesConsumers) {
                channel.consumers.apply_prefetch();
            } else if self.config.imitates(Quirk::QosEndsChannelPrefetch)
                && channel.consumers.channel_prefetch != 0
            {
                channel.consumers.channel_prefetch = 0;
            } else {
                return Ok(());
            }
        }
        let gained = channel.consumers.all_that_gain_room();
        let channel = channel.id;
        self.have_room(channel, gained);
        Ok(())
    }

    pub(super) fn consume(
        &mut self,
        number: u16,
        consume: &basic::Consume<'_>,
    ) -> Result<(), Fault> {
        let serial = self.next_serial();
        let Some(channel) = open(&mut self.channels, number) else {
            return Ok(());
        };
        let mut method = Method::from(consume.clone().into_owned());
        name_queue(&mut method, &channel.last_queue)?;
        let request = Request::new(&method);
        let Method::BasicConsume(mut consume) = method else {
            return Ok(());
        };
        let tag = &mut consume.consumer_tag;
        if tag.is_empty() {
            let tags = (serial..).map(|number| format!("amq.ctag-{number}"));
            let mut free = tags.filter(|tag| !channel.consumers.has_tag(tag.as_bytes()));
            *tag = ShortStr::cut(&free.next().unwrap_or_default()).into_owned();
        } else if channel.consumers.has_tag(tag.as_bytes()) {
            return Err(Fault::new(
                ReplyCode::NOT_ALLOWED,
                format!("attempt to reuse consumer tag '{tag}'"),
            ));
        }
        if self.counts.consumers >= self.config.consumer_max {
            return Err(Fault::new(ReplyCode::NOT_ALLOWED, "too many consumers"));
        }
        self.counts.consumers = self.counts.consumers.saturating_add(1);
        channel.consumers.insert(serial, &consume, &self.config);
        channel.request = Some(request);
        let consumer = ConsumerId {
            channel: channel.id,
            serial,
        };
        self.events.push_back(Event::Consume { consumer, consume });
        Ok(())
    }

    pub(super) fn cancelled(&mut self, number: u16, cancel: &basic::Cancel<'_>) {
        let Some(channel) = open(&mut self.channels, number) else {
            return;
        };
        let id = channel.id;
        let tag = cancel.consumer_tag.as_borrowed();
        let serial: Option<u64> = channel.consumers.serial_of(tag.as_bytes());
        if !cancel.no_wait {
            let consumer_tag = tag;
            channel.send(&mut self.outgoing, &basic::CancelOk { consumer_tag });
        }
        self.finish_cancel(id, serial);
    }

    /// Ends the consumer that the client has cancelled, if that still exists.
    pub(super) fn finish_cancel(&mut self, channel: ChannelId, serial: Option<u64>) {
        if let Some(serial) = serial
            && let Some(open) = self.find(channel)
            && open.consumers.get(serial).is_some()
        {
            let consumer = ConsumerId { channel, serial };
            self.events.push_back(Event::Cancelled { consumer });
            self.end_consumer(consumer);
        }
    }

    /// Requeues all unsettled deliveries, also in a transaction.
    pub(super) fn recover(&mut self, number: u16) {
        if let Some(channel) = open(&mut self.channels, number) {
            let taken = channel.unsettled.take_all();
            self.settled(number, MethodId::BASIC_RECOVER, Outcome::Requeued, taken);
        }
    }

    /// Settles deliveries. In a transaction, they stay unsettled for the broker until the commit.
    pub(super) fn settle(
        &mut self,
        number: u16,
        tag: u64,
        multiple: bool,
        outcome: Outcome,
    ) -> Result<(), Fault> {
        let Some(channel) = open(&mut self.channels, number) else {
            return Ok(());
        };
        let Some(taken) = channel.unsettled.take(tag, multiple) else {
            return Err(Fault::new(
                ReplyCode::PRECONDITION_FAILED,
                format!("unknown delivery tag {tag}"),
            ));
        };
        if taken.is_empty() {
            return Ok(());
        }
        let method = channel.method;
        if let Mode::Transaction(Transaction { settled, .. }) = &mut channel.mode {
            match settled
                .last_mut()
                .filter(|last| last.1 == outcome && last.0 == method)
            {
                Some((.., before)) => before.extend(taken),
                None => settled.push((method, outcome, taken)),
            }
        } else {
            self.settled(number, method, outcome, taken);
        }
        Ok(())
    }

    /// Tells the broker about settled deliveries, and about consumers that have room again.
    pub(super) fn settled(
        &mut self,
        number: u16,
        method: MethodId,
        outcome: Outcome,
        taken: Taken<D>,
    ) {
        let Some(channel) = open(&mut self.channels, number).filter(|_| !taken.is_empty()) else {
            return;
        };
        let consumers = taken.iter().filter_map(|(_, delivery)| delivery.consumer);
        let gained = channel.consumers.settled(consumers);
        let channel = channel.id;
        self.events.push_back(Event::Settled {
            channel,
            outcome,
            method,
            deliveries: taken.into_iter().map(|(_, it)| it.kept).collect(),
        });
        self.have_room(channel, gained);
    }
}
