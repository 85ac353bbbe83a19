//! What each method without content does to a channel.

use alloc::vec::Vec;

use super::{Channel, Ending, Mode, Past};
use crate::observer::consumers::Source;
use crate::observer::content::Purpose;
use crate::observer::event::{DeliveryState, Event, PublishState};
use crate::observer::rule::Rule;
use crate::{Direction, Method, MethodId};

impl Channel {
    pub(in crate::observer) fn client_sends(
        &mut self,
        method: &Method<'_>,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        if self.closed_by.is_some() {
            return Ok(());
        }
        match method {
            Method::ConfirmSelect(_) => self.select(Mode::Confirms, method.id())?,
            Method::TxSelect(_) => self.select(Mode::Transactions, method.id())?,
            Method::TxCommit(_) | Method::TxRollback(_) => {
                self.end_transaction(method.id(), events)?
            }
            Method::BasicQos(qos) => self.deliveries.consumers.qos(qos.prefetch_count),
            Method::BasicConsume(consume) if consume.no_wait && consume.consumer_tag.is_empty() => {
                self.deliveries.consumers.is_incomplete = true;
            }
            Method::BasicConsume(consume) => {
                let source = Source::new(&consume.queue, consume.no_ack);
                self.deliveries
                    .consumers
                    .consume(&consume.consumer_tag, source, consume.no_wait);
            }
            Method::BasicCancel(cancel) => self.deliveries.consumers.cancel(&cancel.consumer_tag),
            Method::BasicGet(get) => self
                .deliveries
                .gets
                .push_back(Source::new(&get.queue, get.no_ack)),
            Method::BasicAck(ack) => {
                self.settle(ack.delivery_tag, ack.multiple, DeliveryState::Acked, events)?
            }
            Method::BasicNack(nack) => self.settle(
                nack.delivery_tag,
                nack.multiple,
                refused(nack.requeue),
                events,
            )?,
            Method::BasicReject(reject) => {
                self.settle(reject.delivery_tag, false, refused(reject.requeue), events)?
            }
            Method::BasicRecover(_) | Method::BasicRecoverAsync(_) => {
                self.progress.settle_all();
                self.deliveries.recover(events);
            }
            _ => {}
        }
        if !method.id().replies().is_empty() && !method.no_wait() {
            self.progress.request();
        }
        Ok(())
    }

    pub(in crate::observer) fn server_sends(
        &mut self,
        channel: u16,
        method: &Method<'_>,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        if is_reply(method.id()) {
            self.progress.reply();
        }
        match method {
            Method::BasicNack(nack) if self.past == Past::Unknown => {
                events.push(Event::UnmatchedNack {
                    channel,
                    number: nack.delivery_tag,
                    multiple: nack.multiple,
                })
            }
            Method::BasicAck(ack) => {
                self.confirm(ack.delivery_tag, ack.multiple, PublishState::Acked, events)?
            }
            Method::BasicNack(nack) => self.confirm(
                nack.delivery_tag,
                nack.multiple,
                PublishState::Nacked,
                events,
            )?,
            Method::TxCommitOk(_) => {
                self.transaction_ended(method.id(), PublishState::Committed, events)?
            }
            Method::TxRollbackOk(_) => {
                self.transaction_ended(method.id(), PublishState::RolledBack, events)?
            }
            Method::BasicConsumeOk(ok) => self.deliveries.consumers.consume_ok(&ok.consumer_tag),
            Method::BasicCancel(cancel) => self.deliveries.consumers.cancel(&cancel.consumer_tag),
            Method::BasicCancelOk(ok) => self.deliveries.consumers.cancel_ok(&ok.consumer_tag),
            Method::BasicGetEmpty(_) => {
                self.deliveries
                    .gets
                    .pop_front()
                    .ok_or(Rule::UnrequestedReply(method.id()))?;
            }
            _ => {}
        }
        Ok(())
    }

    fn select(&mut self, mode: Mode, method: MethodId) -> Result<(), Rule> {
        if ![Mode::Plain, mode].contains(&self.mode) {
            return Err(Rule::WrongMode(method));
        }
        self.mode = mode;
        Ok(())
    }

    fn confirm(
        &mut self,
        number: u64,
        multiple: bool,
        state: PublishState,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        match self.mode {
            Mode::Confirms => self.publishes.confirm(number, multiple, state, events),
            Mode::Plain | Mode::Transactions => Err(Rule::UnknownPublish(number)),
        }
    }

    fn settle(
        &mut self,
        tag: u64,
        multiple: bool,
        outcome: DeliveryState,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        if let Some(content) = &self.from_server
            && matches!(&content.purpose, Purpose::Delivery(envelope) if envelope.tag == tag)
        {
            // Without its header, a delivery cannot be judged.
            let _ = self.deliver(events);
        }
        self.deliveries.settle(tag, multiple, outcome)?;
        if tag == 0 {
            self.progress.settle_all();
        }
        if self.mode != Mode::Transactions {
            let settlements: usize = self.deliveries.commit();
            self.deliveries.committed(settlements, events);
            self.progress.settle(settlements);
        }
        Ok(())
    }

    fn end_transaction(&mut self, request: MethodId, events: &mut Vec<Event>) -> Result<(), Rule> {
        match (self.past, self.mode) {
            (Past::Unknown, _) | (_, Mode::Transactions) => self.mode = Mode::Transactions,
            (_, Mode::Plain | Mode::Confirms) => return Err(Rule::WrongMode(request)),
        }
        let reply: MethodId = match request {
            MethodId::TX_COMMIT => MethodId::TX_COMMIT_OK,
            _ => {
                // The client may settle these again without waiting for the reply.
                self.deliveries.roll_back(events);
                MethodId::TX_ROLLBACK_OK
            }
        };
        self.endings.push_back(Ending {
            reply,
            last_publish: self.publishes.last(),
            settlements: self.deliveries.commit(),
        });
        Ok(())
    }

    fn transaction_ended(
        &mut self,
        reply: MethodId,
        state: PublishState,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        let Some(&ending) = self.endings.front().filter(|ending| ending.reply == reply) else {
            return Err(Rule::UnrequestedReply(reply));
        };
        self.endings.pop_front();
        self.publishes.end_up_to(ending.last_publish, state, events);
        self.deliveries.committed(ending.settlements, events);
        Ok(())
    }
}

fn refused(requeue: bool) -> DeliveryState {
    match requeue {
        true => DeliveryState::Requeued,
        false => DeliveryState::Discarded,
    }
}

/// Whether a method from the server answers a request.
fn is_reply(method: MethodId) -> bool {
    match method {
        MethodId::BASIC_DELIVER | MethodId::BASIC_RETURN => false,
        MethodId::BASIC_CANCEL_OK | MethodId::CHANNEL_FLOW_OK => true,
        _ => method.direction() == Some(Direction::ToClient),
    }
}
