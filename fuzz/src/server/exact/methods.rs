//! The model of what each method of the client does, and of the reply codes that refuse it.

use amqp_codec::server::{Decision, Feature, Outcome, Quirk};
use amqp_codec::{Method, MethodId, ShortStr, basic, channel, tx};

use super::model::{Channel, Model, Publish};
use super::reading::{Sent, cost};
use super::seen::{Published, Seen};
use crate::model::Mode;

/// The error is a reply code.
pub(super) type Handled = Result<(), u16>;

impl Model {
    pub(super) fn handle(
        &mut self,
        Sent {
            number,
            method,
            size,
        }: Sent,
    ) {
        let mut id: MethodId = method.id();
        let is_refused =
            size as u64 > self.setup.config.message_max && !self.setup.takes(Decision::TooLarge);
        let handled: Handled = match (self.channels.get_mut(&number), method) {
            (Some(_), Method::BasicPublish(publish)) if publish.immediate => Err(540),
            (Some(_), Method::BasicPublish(_)) if is_refused => {
                // The header shows the size, and a header is no method.
                id = MethodId::default();
                Err(406)
            }
            (Some(channel), method) => {
                channel.last_method = id;
                self.on_channel(number, method, size)
            }
            (None, method) => self.without_channel(number, method),
        };
        if let Err(code) = handled {
            self.refuse(number, code, id);
        }
        self.pass_on_room();
    }

    fn without_channel(&mut self, number: u16, method: Method<'static>) -> Handled {
        let is_closing: bool = self.closing.contains(&number);
        match method {
            Method::ConnectionClose(_) => {
                self.end_channels();
                self.ask_or_apply(0, method);
            }
            Method::ChannelCloseOk(_) if is_closing => drop(self.closing.remove(&number)),
            Method::ChannelClose(_) if is_closing => self.expect(number, channel::CloseOk {}),
            _ if is_closing => {}
            Method::ChannelOpen(_) => return self.open(number),
            _ => return Err(504),
        }
        Ok(())
    }

    fn open(&mut self, number: u16) -> Handled {
        let max: u16 = self.setup.config.channel_max;
        let is_too_high: bool = number > max && !self.setup.imitates(Quirk::AnyChannelNumber);
        if max != 0 && (self.channels.len() == usize::from(max) || is_too_high) {
            return Err(530);
        }
        self.last_serial += 1;
        let channel = Channel {
            serial: self.last_serial,
            last_method: MethodId::CHANNEL_OPEN,
            ..Channel::default()
        };
        self.channels.insert(number, channel);
        self.ask_or_apply(number, channel::Open::default().into());
        Ok(())
    }

    fn on_channel(&mut self, number: u16, method: Method<'static>, size: usize) -> Handled {
        let mode: Mode = self.channel(number).mode;
        let lacks = |feature: Feature| !self.setup.features.contains(&feature);
        let refused = |requeue: bool| {
            if requeue {
                Outcome::Requeued
            } else {
                Outcome::Rejected
            }
        };
        match method {
            Method::ChannelOpen(_) => return Err(504),
            Method::ChannelCloseOk(_) | Method::BasicQosOk(_) => return Err(503),
            Method::ChannelFlow(flow) if !flow.active && lacks(Feature::Flow) => return Err(540),
            Method::TxSelect(_) if lacks(Feature::Transactions) => return Err(540),
            Method::ExchangeBind(_) | Method::ExchangeUnbind(_)
                if lacks(Feature::ExchangeBindings) =>
            {
                return Err(540);
            }
            Method::BasicQos(qos) if qos.prefetch_size != 0 => return Err(540),
            Method::BasicRecover(basic::Recover { requeue: false, .. })
            | Method::BasicRecoverAsync(basic::RecoverAsync { requeue: false, .. }) => {
                return Err(540);
            }
            Method::TxSelect(_) if mode == Mode::Confirms => return Err(406),
            Method::ConfirmSelect(_) if mode == Mode::Transactions => return Err(406),
            Method::TxCommit(_) | Method::TxRollback(_) if mode != Mode::Transactions => {
                return Err(406);
            }

            Method::ChannelClose(_) | Method::BasicQos(_) | Method::BasicCancel(_) => {
                self.ask_or_apply(number, method);
            }
            Method::ChannelFlow(flow) => self.flow(number, flow),
            Method::ConfirmSelect(_) => {
                self.channel(number).mode = Mode::Confirms;
                self.ask_or_apply(number, method);
            }
            Method::TxSelect(_) => {
                self.channel(number).mode = Mode::Transactions;
                self.ask_or_apply(number, method);
            }
            Method::TxRollback(_) if self.setup.config.transaction_max.is_some() => {
                self.channel(number).roll_back();
                self.expect(number, tx::RollbackOk {});
            }
            Method::BasicPublish(publish) => self.publish(number, publish.mandatory, size)?,
            Method::BasicAck(ack) => {
                self.settle(number, ack.delivery_tag, ack.multiple, Outcome::Acked)?
            }
            Method::BasicNack(nack) => self.settle(
                number,
                nack.delivery_tag,
                nack.multiple,
                refused(nack.requeue),
            )?,
            Method::BasicReject(reject) => {
                self.settle(number, reject.delivery_tag, false, refused(reject.requeue))?
            }
            Method::BasicRecover(_) => {
                self.expect(number, basic::RecoverOk {});
                self.recover(number);
            }
            Method::BasicRecoverAsync(_) => self.recover(number),
            request => self.request(number, request)?,
        }
        Ok(())
    }

    /// Passes a request to the broker, with the last declared queue in place of an empty name.
    fn request(&mut self, number: u16, mut request: Method<'static>) -> Handled {
        let last_queue: ShortStr<'static> = self.channel(number).last_queue.clone();
        let names: Vec<&mut ShortStr<'static>> = match &mut request {
            Method::BasicConsume(consume) => vec![&mut consume.queue],
            Method::BasicGet(get) => vec![&mut get.queue],
            Method::QueuePurge(purge) => vec![&mut purge.queue],
            Method::QueueDelete(delete) => vec![&mut delete.queue],
            Method::QueueBind(bind) => vec![&mut bind.queue, &mut bind.routing_key],
            Method::QueueUnbind(unbind) => vec![&mut unbind.queue, &mut unbind.routing_key],
            _ => Vec::new(),
        };
        for name in names.into_iter().take_while(|name| name.is_empty()) {
            if last_queue.is_empty() {
                return Err(404);
            }
            *name = last_queue.clone();
        }
        if let Method::BasicConsume(consume) = &request {
            self.consume(number, consume)?;
        }
        self.channel(number).request = Some(request.clone());
        self.expected_events.push(Seen::Request(number, request));
        Ok(())
    }

    fn publish(&mut self, number: u16, mandatory: bool, size: usize) -> Handled {
        let transaction_max: Option<usize> = self.setup.config.transaction_max;
        let too_large = Some(size as u64).filter(|size| *size > self.setup.config.message_max);
        let uncommitted: usize = self.sum(|channel| cost(&channel.uncommitted));
        let channel: &mut Channel = self.channel(number);
        if channel.mode == Mode::Confirms {
            channel.last_number += 1;
            channel.unconfirmed.insert(channel.last_number);
        }
        let published = Published {
            channel: number,
            number: channel.last_number,
            size: if too_large.is_some() { 0 } else { size },
            too_large,
            mandatory,
            in_transaction: channel.mode == Mode::Transactions,
        };
        match transaction_max.filter(|_| published.in_transaction) {
            Some(max) if uncommitted + cost([&published]) > max => return Err(406),
            Some(_) => channel.uncommitted.push(published),
            None => {
                let serial: u32 = channel.serial;
                self.expected_events.push(Seen::Publish(published.clone()));
                self.publishes.push(Publish {
                    published,
                    serial,
                    is_answered: false,
                });
            }
        }
        Ok(())
    }
}
