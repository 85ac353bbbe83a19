//! Handles the client's methods on an open connection: answers them, or passes requests to the broker.

use std::boxed::Box;
use std::format;
use std::string::{String, ToString};

use super::{Connection, Slot, open, put};
use crate::link::InputFrame;
use crate::server::channel::{Channel, Mode, Request, Transaction};
use crate::server::confirms::Confirms;
use crate::server::fault::Fault;
use crate::server::{ChannelEnded, ChannelId, Decision, Event, Feature, Outcome, Quirk};
use crate::{
    Method, MethodFields, MethodId, ReplyCode, ShortStr, access, basic, channel, confirm, tx,
};

impl<D> Connection<D> {
    /// Handles a frame on channel 0.
    pub(super) fn connection_frame(&mut self, frame: InputFrame<'_>) -> Result<(), Fault> {
        let InputFrame::Method { method, .. } = frame else {
            return Err(Fault::new(
                ReplyCode::CHANNEL_ERROR,
                "a content on channel 0",
            ));
        };
        match method {
            Method::ConnectionClose(close) => self.closed_by_client(close),
            Method::ConnectionUpdateSecret(_) => self.ask(0, method.clone()),
            method => return Err(unexpected(method)),
        }
        Ok(())
    }

    /// Passes a request to the broker. The later frames of its channel wait for the answer.
    pub(super) fn ask(&mut self, number: u16, method: Method<'_>) {
        let mut request = Request::new(&method);
        let channel = match open(&mut self.channels, number) {
            Some(channel) => {
                if let Method::BasicCancel(cancel) = &method {
                    request.cancels = channel.consumers.serial_of(cancel.consumer_tag.as_bytes());
                }
                channel.request = Some(request);
                channel.id
            }
            None => {
                self.request = Some(request);
                ChannelId::CONNECTION
            }
        };
        let method = method.into_owned();
        self.events.push_back(Event::Request { channel, method });
    }

    /// Sends the answer to a method, unless the broker takes that decision.
    fn answer_or_ask(
        &mut self,
        number: u16,
        decision: Decision,
        method: &Method<'_>,
        answer: &impl MethodFields,
    ) {
        if self.config.leaves(decision) {
            self.ask(number, method.clone());
        } else if !method.no_wait()
            && let Some(channel) = open(&mut self.channels, number)
        {
            channel.send(&mut self.outgoing, answer);
        }
    }

    /// Handles a frame on another channel.
    pub(super) fn channel_frame(
        &mut self,
        number: u16,
        frame: InputFrame<'_>,
        source: Option<&bytes::Bytes>,
    ) -> Result<(), Fault> {
        let config = &*self.config;
        let last_batch = self.last_batch;
        let begin = |channel: &mut Channel<D>, method: MethodId| {
            channel.assembler.expect_method()?;
            channel.method = method;
            channel.pending_replies.check(config, last_batch)
        };
        match self.channels.get_mut(&number) {
            Some(Slot::Open(channel)) => match frame {
                InputFrame::Method { method, .. } => {
                    begin(channel, method.id())?;
                    self.method(number, method)?;
                    self.count_own_reply(number, method);
                    Ok(())
                }
                InputFrame::Ack { tag, multiple, .. } => {
                    begin(channel, MethodId::BASIC_ACK)?;
                    self.settle(number, tag, multiple, Outcome::Acked)
                }
                InputFrame::Content {
                    method, content, ..
                } => {
                    begin(channel, method.id())?;
                    match method {
                        Method::BasicPublish(publish) => {
                            self.whole_publish(number, publish, content)
                        }
                        method => Err(unexpected(method)),
                    }
                }
                InputFrame::Header {
                    payload, offset, ..
                } => self.header(number, payload, offset),
                InputFrame::Body { payload, .. } => self.body(number, payload, source),
                InputFrame::Heartbeat => Ok(()),
            },
            Some(Slot::Closing) => {
                self.closing_channel_frame(number, frame);
                Ok(())
            }
            None => match frame {
                InputFrame::Method {
                    method: method @ Method::ChannelOpen(_),
                    ..
                } => self.open_channel(number, method),
                _ => Err(Fault::new(
                    ReplyCode::CHANNEL_ERROR,
                    "expected 'channel.open'",
                )),
            },
        }
    }

    /// Counts the reply to this method, if the connection has given one without the broker.
    fn count_own_reply(&mut self, number: u16, method: &Method<'_>) {
        if self.config.imitates(Quirk::LimitsPendingReplies)
            && !method.id().replies().is_empty()
            && !method.no_wait()
            && let Some(channel) = open(&mut self.channels, number)
            && channel.request.is_none()
        {
            channel
                .pending_replies
                .add(&self.config, &channel.backlog, 0);
        }
    }

    /// Handles a frame on a channel that the server has closed. Ignores all frames but the client's answer, and a close
    /// by the client.
    fn closing_channel_frame(&mut self, number: u16, frame: InputFrame<'_>) {
        match frame {
            InputFrame::Method {
                method: Method::ChannelCloseOk(_),
                ..
            } => {
                self.channels.remove(&number);
            }
            InputFrame::Method {
                method: Method::ChannelClose(_),
                ..
            } => self
                .outgoing
                .write(|buf| put(number, &channel::CloseOk {}, buf)),
            _ => {}
        }
    }

    fn open_channel(&mut self, number: u16, method: &Method<'_>) -> Result<(), Fault> {
        let (count, max) = (
            self.counts.channels,
            self.handshake.negotiated().tune.channel_max,
        );
        if max != 0 && count >= max.into() {
            return Err(Fault::new(
                ReplyCode::NOT_ALLOWED,
                format!(
                    "number of channels opened ({count}) has reached the negotiated channel_max ({max})"
                ),
            ));
        }
        if max != 0 && number > max && !self.config.imitates(Quirk::AnyChannelNumber) {
            let text: String =
                format!("channel {number} is above the negotiated channel_max ({max})");
            return Err(Fault::new(ReplyCode::NOT_ALLOWED, text));
        }
        self.counts.channels = count.saturating_add(1);
        let serial = self.next_serial();
        let channel = Channel::new(ChannelId::new(self.id, number, serial));
        self.channels.insert(number, Slot::Open(Box::new(channel)));
        let open_ok = channel::OpenOk::default();
        self.answer_or_ask(number, Decision::ChannelOpen, method, &open_ok);
        Ok(())
    }

    /// Answers the client's channel.close.
    pub(super) fn finish_channel_close(&mut self, number: u16) {
        let channel = open(&mut self.channels, number);
        if let Some(ended) = channel.and_then(|channel| channel.closing.take()) {
            self.end_channel(number, ended);
            self.outgoing
                .write(|buf| put(number, &channel::CloseOk {}, buf));
        }
    }

    /// Handles a method on an open channel.
    fn method(&mut self, number: u16, method: &Method<'_>) -> Result<(), Fault> {
        let Some(channel) = open(&mut self.channels, number) else {
            return Ok(());
        };
        match method {
            Method::ChannelOpen(_) => {
                return Err(Fault::new(
                    ReplyCode::CHANNEL_ERROR,
                    "second 'channel.open' seen",
                ));
            }
            Method::ChannelClose(close) => {
                channel.closing = Some(ChannelEnded::ByClient {
                    code: close.reply_code,
                    text: close.reply_text.to_string(),
                });
                match self.config.leaves(Decision::ChannelClose) {
                    true => self.ask(number, method.clone()),
                    false => self.finish_channel_close(number),
                }
            }
            Method::ChannelFlow(flow) => return self.flow(number, flow),
            Method::ChannelFlowOk(_) => {}
            Method::BasicPublish(publish) => return Self::publish(channel, publish),
            Method::BasicAck(ack) => {
                return self.settle(number, ack.delivery_tag, ack.multiple, Outcome::Acked);
            }
            Method::BasicNack(nack) => {
                let outcome = unless_requeued(nack.requeue);
                return self.settle(number, nack.delivery_tag, nack.multiple, outcome);
            }
            Method::BasicReject(reject) => {
                let outcome = unless_requeued(reject.requeue);
                return self.settle(number, reject.delivery_tag, false, outcome);
            }
            Method::BasicRecover(basic::Recover { requeue: true, .. }) => {
                channel.send(&mut self.outgoing, &basic::RecoverOk {});
                self.recover(number);
            }
            Method::BasicRecoverAsync(basic::RecoverAsync { requeue: true, .. }) => {
                self.recover(number);
            }
            Method::BasicRecover(_) | Method::BasicRecoverAsync(_) => {
                return Err(Fault::new(ReplyCode::NOT_IMPLEMENTED, "requeue=false"));
            }
            Method::BasicQos(qos) => return self.qos(number, qos),
            Method::BasicConsume(consume) => return self.consume(number, consume),
            Method::BasicCancel(_) if self.config.leaves(Decision::Cancel) => {
                self.ask(number, method.clone());
            }
            Method::BasicCancel(cancel) => self.cancelled(number, cancel),
            // Some clients answer the server's basic.cancel, although it has `no-wait`.
            Method::BasicCancelOk(basic::CancelOk { consumer_tag }) => {
                if channel
                    .consumers
                    .is_cancel_announced(consumer_tag.as_bytes())
                {
                    let consumer_tag = consumer_tag.as_borrowed();
                    self.cancelled(
                        number,
                        &basic::Cancel {
                            consumer_tag,
                            no_wait: true,
                            ..Default::default()
                        },
                    );
                }
            }
            // Access tickets are obsolete, but old clients wait for one.
            Method::AccessRequest(_) => {
                channel.send(&mut self.outgoing, &access::RequestOk { ticket: 1 });
            }
            Method::ConfirmSelect(_) => {
                match channel.mode {
                    Mode::Plain => channel.mode = Mode::Confirm(Confirms::default()),
                    Mode::Confirm(_) => {}
                    Mode::Transaction(_) => return Err(no_switch("tx", "confirm")),
                }
                self.answer_or_ask(
                    number,
                    Decision::ConfirmSelect,
                    method,
                    &confirm::SelectOk {},
                );
            }
            Method::TxSelect(_) if !self.config.has(Feature::Transactions) => {
                return Err(not_implemented(method));
            }
            Method::ExchangeBind(_) | Method::ExchangeUnbind(_)
                if !self.config.has(Feature::ExchangeBindings) =>
            {
                return Err(not_implemented(method));
            }
            Method::TxSelect(_) => {
                match channel.mode {
                    _ if self.config.imitates(Quirk::IgnoresTransactions) => {}
                    Mode::Plain => channel.mode = Mode::Transaction(Transaction::default()),
                    Mode::Transaction(_) => {}
                    Mode::Confirm(_) => return Err(no_switch("confirm", "tx")),
                }
                self.answer_or_ask(number, Decision::TxSelect, method, &tx::SelectOk {});
            }
            Method::TxCommit(_) | Method::TxRollback(_)
                if !matches!(channel.mode, Mode::Transaction(_))
                    && !self.config.imitates(Quirk::IgnoresTransactions) =>
            {
                return Err(Fault::new(
                    ReplyCode::PRECONDITION_FAILED,
                    "channel is not transactional",
                ));
            }
            Method::TxRollback(_) if self.config.transaction_max.is_some() => {
                channel.rollback(&mut self.counts.uncommitted);
                channel.send(&mut self.outgoing, &tx::RollbackOk {});
            }
            Method::TxCommit(_)
            | Method::TxRollback(_)
            | Method::ExchangeDeclare(_)
            | Method::ExchangeDelete(_)
            | Method::ExchangeBind(_)
            | Method::ExchangeUnbind(_)
            | Method::QueueDeclare(_)
            | Method::QueueBind(_)
            | Method::QueueUnbind(_)
            | Method::QueuePurge(_)
            | Method::QueueDelete(_)
            | Method::BasicGet(_) => {
                let mut method = method.clone().into_owned();
                name_queue(&mut method, &channel.last_queue)?;
                if method.id() == MethodId::BASIC_GET {
                    self.getting.insert(number);
                }
                self.ask(number, method);
            }
            method => return Err(unexpected(method)),
        }
        Ok(())
    }
}

/// Replaces an empty queue name by the last declared queue. An empty routing key of a binding is then replaced by the
/// name of the queue, too.
pub(super) fn name_queue(
    method: &mut Method<'static>,
    last: &ShortStr<'static>,
) -> Result<(), Fault> {
    let (queue, key) = match method {
        Method::QueueBind(bind) => (&mut bind.queue, Some(&mut bind.routing_key)),
        Method::QueueUnbind(unbind) => (&mut unbind.queue, Some(&mut unbind.routing_key)),
        Method::QueuePurge(purge) => (&mut purge.queue, None),
        Method::QueueDelete(delete) => (&mut delete.queue, None),
        Method::BasicGet(get) => (&mut get.queue, None),
        Method::BasicConsume(consume) => (&mut consume.queue, None),
        _ => return Ok(()),
    };
    if !queue.is_empty() {
        return Ok(());
    }
    if last.is_empty() {
        return Err(Fault::new(
            ReplyCode::NOT_FOUND,
            "no previously declared queue",
        ));
    }
    *queue = last.clone();
    if let Some(key) = key.filter(|key| key.is_empty()) {
        *key = last.clone();
    }
    Ok(())
}

fn unless_requeued(requeue: bool) -> Outcome {
    match requeue {
        true => Outcome::Requeued,
        false => Outcome::Rejected,
    }
}

fn no_switch(from: &str, to: &str) -> Fault {
    Fault::new(
        ReplyCode::PRECONDITION_FAILED,
        format!("cannot switch from {from} to {to} mode"),
    )
}

fn not_implemented(method: &Method<'_>) -> Fault {
    Fault::new(ReplyCode::NOT_IMPLEMENTED, method.id().to_string())
}

fn unexpected(method: &Method<'_>) -> Fault {
    Fault::new(
        ReplyCode::COMMAND_INVALID,
        format!("unexpected method {}", method.id()),
    )
}
