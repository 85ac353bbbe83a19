//! Handles the client's methods on an open connection: answers them, or passes requests to the broker.

use std::boxed::Box;
use std::format;
use std::string::{String, ToString};
use std::vec::Vec;

use super::{Connection, Slot, open, put};
use crate::link::InputFrame;
use crate::server::channel::{Channel, Mode, Request};
use crate::server::confirms::Confirms;
use crate::server::fault::Fault;
use crate::server::unsettled::Taken;
use crate::server::{ChannelEnded, ChannelId, ConsumerId, Event, Outcome, Quirk};
use crate::{Method, MethodId, ReplyCode, ShortStr, access, basic, channel, confirm, tx};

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
            Method::ConnectionUpdateSecret(_) => {
                self.request = Some(Request::new(method));
                self.events.push_back(Event::Request {
                    channel: ChannelId::CONNECTION,
                    method: method.clone().into_owned(),
                });
            }
            method => return Err(unexpected(method)),
        }
        Ok(())
    }

    /// Handles a frame on another channel.
    pub(super) fn channel_frame(
        &mut self,
        number: u16,
        frame: InputFrame<'_>,
        source: Option<&bytes::Bytes>,
    ) -> Result<(), Fault> {
        match self.channels.get_mut(&number) {
            Some(Slot::Open(channel)) => match frame {
                InputFrame::Method { method, .. } => {
                    channel.assembler.expect_method()?;
                    channel.method = method.id();
                    self.method(number, method)
                }
                InputFrame::Ack { tag, multiple, .. } => {
                    channel.assembler.expect_method()?;
                    channel.method = MethodId::BASIC_ACK;
                    self.settle(number, tag, multiple, Outcome::Acked)
                }
                InputFrame::Content {
                    method, content, ..
                } => {
                    channel.assembler.expect_method()?;
                    channel.method = method.id();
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
                    method: Method::ChannelOpen(_),
                    ..
                } => self.open_channel(number),
                _ => Err(Fault::new(
                    ReplyCode::CHANNEL_ERROR,
                    "expected 'channel.open'",
                )),
            },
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

    fn open_channel(&mut self, number: u16) -> Result<(), Fault> {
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
        let mut channel = Channel::new(ChannelId { number, serial });
        channel.send(&mut self.outgoing, &channel::OpenOk::default());
        self.channels.insert(number, Slot::Open(Box::new(channel)));
        Ok(())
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
                let ended = ChannelEnded::ByClient {
                    code: close.reply_code,
                    text: close.reply_text.to_string(),
                };
                self.end_channel(number, ended);
                self.outgoing
                    .write(|buf| put(number, &channel::CloseOk {}, buf));
            }
            Method::ChannelFlow(flow) if flow.active => {
                let flow_ok = channel::FlowOk {
                    active: true,
                    ..Default::default()
                };
                channel.send(&mut self.outgoing, &flow_ok);
            }
            Method::ChannelFlow(_) => {
                return Err(Fault::new(ReplyCode::NOT_IMPLEMENTED, "active=false"));
            }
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
            Method::ConfirmSelect(select) => {
                match channel.mode {
                    Mode::Plain => channel.mode = Mode::Confirm(Confirms::default()),
                    Mode::Confirm(_) => {}
                    Mode::Transaction(_) => return Err(no_switch("tx", "confirm")),
                }
                if !select.no_wait {
                    channel.send(&mut self.outgoing, &confirm::SelectOk {});
                }
            }
            Method::TxSelect(_) => {
                match channel.mode {
                    _ if self.config.imitates(Quirk::IgnoresTransactions) => {}
                    Mode::Plain => channel.mode = Mode::Transaction(Vec::new()),
                    Mode::Transaction(_) => {}
                    Mode::Confirm(_) => return Err(no_switch("confirm", "tx")),
                }
                channel.send(&mut self.outgoing, &tx::SelectOk {});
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
                channel.request = Some(Request::new(&method));
                self.events.push_back(Event::Request {
                    channel: channel.id,
                    method,
                });
            }
            method => return Err(unexpected(method)),
        }
        Ok(())
    }

    fn qos(&mut self, number: u16, qos: &basic::Qos) -> Result<(), Fault> {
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

    fn consume(&mut self, number: u16, consume: &basic::Consume<'_>) -> Result<(), Fault> {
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
        let (tag, no_ack) = (tag.clone(), consume.no_ack);
        channel.consumers.insert(serial, tag, no_ack);
        channel.request = Some(request);
        let consumer = ConsumerId {
            channel: channel.id,
            serial,
        };
        self.events.push_back(Event::Consume { consumer, consume });
        Ok(())
    }

    fn cancelled(&mut self, number: u16, cancel: &basic::Cancel<'_>) {
        let Some(channel) = open(&mut self.channels, number) else {
            return;
        };
        let tag = cancel.consumer_tag.as_borrowed();
        if let Some(serial) = channel.consumers.remove_tag(tag.as_bytes()) {
            self.counts.consumers = self.counts.consumers.saturating_sub(1);
            let consumer = ConsumerId {
                channel: channel.id,
                serial,
            };
            self.events.push_back(Event::Cancelled { consumer });
        }
        if !cancel.no_wait {
            let consumer_tag = tag;
            channel.send(&mut self.outgoing, &basic::CancelOk { consumer_tag });
        }
    }

    /// Requeues all unsettled deliveries, also in a transaction.
    fn recover(&mut self, number: u16) {
        if let Some(channel) = open(&mut self.channels, number) {
            let taken = channel.unsettled.take_all();
            self.settled(number, MethodId::BASIC_RECOVER, Outcome::Requeued, taken);
        }
    }

    /// Settles deliveries. In a transaction, they stay unsettled for the broker until the commit.
    fn settle(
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
        let method = channel.method;
        if let Mode::Transaction(settled) = &mut channel.mode {
            let is_like = |last: MethodId| {
                last == method || !self.config.imitates(Quirk::TellsNackFromReject)
            };
            match settled
                .last_mut()
                .filter(|last| last.1 == outcome && is_like(last.0))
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
        self.settling_methods.push_back(method);
        self.events.push_back(Event::Settled {
            channel,
            outcome,
            deliveries: taken.into_iter().map(|(_, it)| it.kept).collect(),
        });
        self.have_room(channel, gained);
    }

    pub(super) fn have_room(&mut self, channel: ChannelId, serials: Vec<u64>) {
        let consumers = serials
            .into_iter()
            .map(|serial| ConsumerId { channel, serial });
        self.events
            .extend(consumers.map(|consumer| Event::Room { consumer }));
    }
}

/// Replaces an empty queue name by the last declared queue. An empty routing key of a binding is then replaced by the
/// name of the queue, too.
fn name_queue(method: &mut Method<'static>, last: &ShortStr<'static>) -> Result<(), Fault> {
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

fn unexpected(method: &Method<'_>) -> Fault {
    Fault::new(
        ReplyCode::COMMAND_INVALID,
        format!("unexpected method {}", method.id()),
    )
}
