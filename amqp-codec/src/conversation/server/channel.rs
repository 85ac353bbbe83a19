//! One channel of the server.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::mem;

use crate::content::Received;
use crate::conversation::choices::Choices;
use crate::conversation::message::Message;
use crate::conversation::violation::{Violation, flow};
use crate::conversation::wire::{FRAME_MAX, Wire, name};
use crate::{
    Content, Method, ReplyCode, ShortStr, access, basic, channel, confirm, exchange, queue, short,
    tx,
};

#[derive(Default)]
pub(super) struct Channel {
    pub(super) number: u16,
    has_confirms: bool,
    /// The returns that wait for the commit, if the channel is transactional.
    transaction: Option<Vec<Message>>,
    /// The tag of each consumer, and its flag `no_ack`.
    consumers: BTreeMap<ShortStr<'static>, bool>,
    /// The smallest limit so far. It is applied to the whole channel, which satisfies every reading of basic.qos.
    prefetch: Option<u16>,
    is_paused: bool,
    last_tag: u64,
    /// Gets take turns, so that a client's loop ends whether it waits for a message or for an empty queue.
    is_empty: bool,
    names: u64,
}

impl Channel {
    pub(super) fn new(number: u16) -> Self {
        Self {
            number,
            ..Default::default()
        }
    }

    pub(super) fn handle(
        &mut self,
        received: Received<'_>,
        wire: &mut Wire,
        choices: &mut Choices,
    ) {
        match received {
            Received::Content(content) => self.publish(&content, wire, choices),
            Received::Method(Method::BasicGet(_)) => self.get(wire, choices),
            Received::Method(method) => {
                self.apply(&method, wire, choices);
                if let Some(reply) = self.reply(&method).filter(|_| !method.no_wait()) {
                    wire.method(self.number, reply);
                }
            }
        }
    }

    fn apply(&mut self, method: &Method<'_>, wire: &mut Wire, choices: &mut Choices) {
        match method {
            Method::BasicQos(qos) if qos.prefetch_count > 0 => {
                self.prefetch = Some(qos.prefetch_count.min(self.prefetch.unwrap_or(u16::MAX)));
            }
            Method::BasicCancel(it) => drop(self.consumers.remove(it.consumer_tag.as_bytes())),
            Method::ChannelFlow(flow) => self.is_paused = !flow.active,
            Method::ConfirmSelect(_) => self.has_confirms = true,
            Method::TxSelect(_) => drop(self.transaction.get_or_insert_default()),
            Method::TxRollback(_) => drop(self.transaction.as_mut().map(mem::take)),
            Method::TxCommit(_) => {
                for message in self.transaction.as_mut().map(mem::take).unwrap_or_default() {
                    message.send(self.number, wire, choices);
                }
            }
            _ => {}
        }
    }

    fn reply(&mut self, request: &Method<'_>) -> Option<Method<'static>> {
        Some(match request {
            Method::AccessRequest(_) => access::RequestOk::default().into(),
            Method::ChannelFlow(flow) => channel::FlowOk {
                active: flow.active,
                ..Default::default()
            }
            .into(),
            Method::ExchangeDeclare(_) => exchange::DeclareOk {}.into(),
            Method::ExchangeDelete(_) => exchange::DeleteOk {}.into(),
            Method::ExchangeBind(_) => exchange::BindOk {}.into(),
            Method::ExchangeUnbind(_) => exchange::UnbindOk {}.into(),
            Method::QueueDeclare(declare) => {
                let queue = self.name(&declare.queue, &format!("gen-{}", self.number));
                queue::DeclareOk {
                    queue,
                    ..Default::default()
                }
                .into()
            }
            Method::QueueBind(_) => queue::BindOk {}.into(),
            Method::QueueUnbind(_) => queue::UnbindOk {}.into(),
            Method::QueuePurge(_) => queue::PurgeOk::default().into(),
            Method::QueueDelete(_) => queue::DeleteOk::default().into(),
            Method::BasicQos(_) => basic::QosOk {}.into(),
            Method::BasicConsume(consume) => {
                let consumer_tag = self.name(&consume.consumer_tag, "ctag");
                self.consumers.insert(consumer_tag.clone(), consume.no_ack);
                basic::ConsumeOk { consumer_tag }.into()
            }
            Method::BasicCancel(cancel) => basic::CancelOk {
                consumer_tag: cancel.consumer_tag.clone().into_owned(),
            }
            .into(),
            Method::BasicRecover(_) => basic::RecoverOk {}.into(),
            Method::ConfirmSelect(_) => confirm::SelectOk {}.into(),
            Method::TxSelect(_) => tx::SelectOk {}.into(),
            Method::TxCommit(_) => tx::CommitOk {}.into(),
            Method::TxRollback(_) => tx::RollbackOk {}.into(),
            _ => return None,
        })
    }

    /// The client's name, or a new one if that is empty.
    fn name(&mut self, given: &ShortStr<'_>, kind: &str) -> ShortStr<'static> {
        if !given.is_empty() {
            return given.clone().into_owned();
        }
        loop {
            self.names += 1;
            let new = name(format_args!("amq.{kind}-{}", self.names));
            if !self.consumers.contains_key(&new) {
                return new;
            }
        }
    }

    fn publish(
        &mut self,
        content: &Content<Method<'static>>,
        wire: &mut Wire,
        choices: &mut Choices,
    ) {
        if let Method::BasicPublish(publish) = &content.method
            && publish.mandatory
            && choices.one_in(3)
        {
            let returned = basic::Return {
                reply_code: ReplyCode::NO_ROUTE,
                reply_text: short!("NO_ROUTE"),
                exchange: publish.exchange.clone(),
                routing_key: publish.routing_key.clone(),
            };
            let message = Message {
                method: returned.into(),
                properties: content.properties().into_owned(),
                body: content.body().into(),
            };
            match &mut self.transaction {
                Some(returns) => returns.push(message),
                None => message.send(self.number, wire, choices),
            }
        }
    }

    /// Acks or nacks each unconfirmed publish once, in any order.
    pub(super) fn confirm(&mut self, wire: &mut Wire, choices: &mut Choices) {
        let publishes = wire.observer.publishes(self.number);
        let mut unconfirmed: Vec<u64> = publishes.filter_map(|publish| publish.number).collect();
        while !unconfirmed.is_empty() {
            let index = unconfirmed.len() - 1 - choices.below(unconfirmed.len());
            let multiple = !choices.one_in(2);
            let first = if multiple { 0 } else { index };
            let delivery_tag = unconfirmed
                .drain(first..=index)
                .next_back()
                .unwrap_or_default();
            match choices.one_in(6) {
                true => wire.method(
                    self.number,
                    basic::Nack {
                        delivery_tag,
                        multiple,
                        ..Default::default()
                    },
                ),
                false => wire.method(
                    self.number,
                    basic::Ack {
                        delivery_tag,
                        multiple,
                        ..Default::default()
                    },
                ),
            }
        }
    }

    fn next_tag(&mut self) -> u64 {
        self.last_tag += 1;
        self.last_tag
    }

    fn get(&mut self, wire: &mut Wire, choices: &mut Choices) {
        let is_empty = self.is_empty != choices.one_in(3);
        self.is_empty = !is_empty;
        if is_empty {
            return wire.method(self.number, basic::GetEmpty::default());
        }
        let ok = basic::GetOk {
            delivery_tag: self.next_tag(),
            routing_key: short!("key"),
            ..Default::default()
        };
        Message::new(ok.into(), wire, choices).send(self.number, wire, choices);
    }

    /// Whether the client is ready for this many more deliveries.
    fn has_room(&self, count: usize, wire: &Wire) -> bool {
        let fits = |max: u16| wire.observer.deliveries(self.number).count() + count <= max.into();
        !self.is_paused && self.prefetch.is_none_or(fits)
    }

    fn delivery(
        &mut self,
        consumer_tag: ShortStr<'static>,
        choices: &mut Choices,
    ) -> Method<'static> {
        Method::from(basic::Deliver {
            consumer_tag,
            delivery_tag: self.next_tag(),
            redelivered: choices.one_in(4),
            routing_key: short!("key"),
            ..Default::default()
        })
    }

    pub(super) fn deliver(&mut self, wire: &mut Wire, choices: &mut Choices) {
        if self.has_room(1, wire)
            && let Some(consumer) = choices.pick(self.consumers.keys()).cloned()
        {
            Message::new(self.delivery(consumer, choices), wire, choices).send(
                self.number,
                wire,
                choices,
            );
        }
    }

    pub(super) fn cancel(&mut self, wire: &mut Wire) {
        if let Some((consumer_tag, _)) = self.consumers.pop_first() {
            wire.method(
                self.number,
                basic::Cancel {
                    consumer_tag,
                    no_wait: true,
                    ..Default::default()
                },
            );
        }
    }

    fn acking_consumer(&self) -> Option<ShortStr<'static>> {
        let mut consumers = self.consumers.iter();
        consumers
            .find(|(_, no_ack)| !**no_ack)
            .map(|(tag, _)| tag.clone())
    }

    /// Whether the violation can be committed here without breaking a second rule.
    pub(super) fn allows(&self, violation: Violation, wire: &Wire) -> bool {
        match violation {
            Violation::FrameTooLarge if wire.frame_max > FRAME_MAX => false,
            Violation::UnknownDeliveryTag => self.has_confirms,
            Violation::UnrequestedReply => self.transaction.is_none(),
            Violation::RepeatedDeliveryTag => {
                self.has_room(2, wire) && self.acking_consumer().is_some()
            }
            _ => {
                !violation.needs_message() || (self.has_room(1, wire) && !self.consumers.is_empty())
            }
        }
    }

    /// Ends with a request, so that a client that ignores the violation is noticed without a clock.
    pub(super) fn commit(&mut self, violation: Violation, wire: &mut Wire, choices: &mut Choices) {
        match violation {
            Violation::ChannelNotOpen => wire.method(u16::MAX, flow()),
            Violation::UnrequestedReply => wire.method(self.number, tx::CommitOk {}),
            Violation::UnknownDeliveryTag => {
                wire.method(
                    self.number,
                    basic::Ack {
                        delivery_tag: 1 << 40,
                        ..Default::default()
                    },
                );
            }
            Violation::RepeatedDeliveryTag => {
                let consumer = self.acking_consumer().unwrap_or_default();
                let message = Message::new(self.delivery(consumer, choices), wire, choices);
                message.send(self.number, wire, choices);
                message.send(self.number, wire, choices);
            }
            shared => {
                let consumer = self.consumers.keys().next().cloned().unwrap_or_default();
                shared.write(self.number, self.delivery(consumer, choices), wire);
            }
        }
        wire.method(self.number, flow());
    }
}
