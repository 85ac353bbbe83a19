//! The broker's end of a connection. It tells the ledger which channel or connection a fault has
//! cost, and when a deleted queue or binding is back.

use std::collections::BTreeMap;
use std::sync::Arc;

use amqp_client::codec::frame::OwnedFrame;
use amqp_client::codec::{Method, MethodId, ReplyCode, ShortStr, channel};
use amqp_codec::observer::Side;

use super::incident::{Cause, Target};
use super::plan::Kind;
use super::stage::{BY_OPERATOR, Stage};
use super::tap::Watcher;
use super::transfers::Transfers;
use crate::races::Socket;

pub(super) struct BrokerEnd {
    stage: Arc<Stage>,
    socket: Socket,
    number: usize,
    channels: BTreeMap<u16, Transfers>,
    /// The binding that each channel has asked for.
    bindings: BTreeMap<u16, Target>,
    /// The queues of the plan that end with this connection.
    exclusive: Vec<usize>,
    has_sent_close: bool,
}

impl BrokerEnd {
    pub(super) fn new(stage: Arc<Stage>, socket: Socket, number: usize) -> Self {
        BrokerEnd {
            stage,
            socket,
            number,
            channels: BTreeMap::new(),
            bindings: BTreeMap::new(),
            exclusive: Vec::new(),
            has_sent_close: false,
        }
    }

    fn binds(&mut self, channel: u16, name: &str, exchange: &str) {
        let stage = &self.stage;
        let Some(queue) = stage.plan.queue_behind(exchange) else {
            self.bindings.remove(&channel);
            return;
        };
        let binding = Target::Binding(queue, exchange.to_owned());
        self.bindings.insert(channel, binding);
        if stage.plan.queues[queue].kind == Kind::ServerNamed {
            let known = stage.wires().server_names.insert(name.to_owned(), queue);
            if known.is_none() {
                self.exclusive.push(queue);
            }
        }
    }

    fn changes(&self, queue: &ShortStr<'_>) {
        if !self.stage.wires().all[self.number].is_open {
            self.stage.ledger().changed_late.insert(queue.to_string());
        }
    }

    /// A declaration that crosses connection.close has no effect. The exchange stays away, so the
    /// broker refuses its messages and drops none.
    fn ignores_declaration(&self, exchange: String) {
        let wires = &mut *self.stage.wires();
        let key: (usize, String) = (wires.all[self.number].service, exchange);
        if wires.unbound.get(&key) == Some(&self.number) {
            wires.unbound.remove(&key);
            wires.deleted.insert(key.1);
        }
    }

    fn is_back(&self, target: &Target) {
        let now: u64 = self.stage.now();
        self.stage.ledger().end(target, Cause::breaks_routes, now);
    }

    /// A close that the client has brought upon itself is no incident.
    fn closes_channel(&self, channel: usize, close: &channel::Close<'_>) {
        let (stage, text) = (&self.stage, close.reply_text.to_string());
        let method = MethodId {
            class: close.class_id,
            method: close.method_id,
        };
        let has_lost_exchange: bool = method == MethodId::BASIC_PUBLISH
            && close.reply_code == ReplyCode::NOT_FOUND
            && stage.plan.queue_in_error(&text).is_some();
        if text.contains("timed out") {
            stage.strike(Cause::ConsumerTimeout, Target::Channel(channel));
        } else if text.contains("unknown delivery tag") {
            match stage.excuses(|excuses| excuses.unknown_tag(channel)) {
                true => stage.strike(Cause::ChannelError, Target::Channel(channel)),
                false => stage.fault(format_args!(
                    "connection {} breaks the protocol: {text}",
                    self.number
                )),
            }
        } else if text.contains(BY_OPERATOR) || text.contains("partial tx") || has_lost_exchange {
            stage.strike(Cause::ChannelError, Target::Channel(channel));
        }
    }

    fn observe(&mut self, side: Side, frame: &OwnedFrame) {
        if let Some(transfers) = self.channels.get_mut(&frame.channel) {
            transfers.observe(side, frame);
        }
    }

    fn ends(&mut self) {
        for transfers in self.channels.values() {
            self.stage.ledger().channels[transfers.channel].ends_with_connection = true;
        }
        self.channels.clear();
        for queue in self.exclusive.drain(..) {
            self.stage.strike(Cause::DeletedQueue, Target::Queue(queue));
            self.stage.unbind(Cause::LapsedBinding, queue);
        }
    }
}

impl Watcher for BrokerEnd {
    type Stream = Socket;

    fn stream(&mut self) -> &mut Socket {
        &mut self.socket
    }

    fn reads(&mut self, frame: &OwnedFrame) {
        match frame.method() {
            Some(Method::ChannelOpen(_)) => {
                let transfers = Transfers::new(self.stage.clone(), self.number, frame.channel);
                self.channels.insert(frame.channel, transfers);
            }
            Some(Method::ExchangeDeclare(declare)) if self.has_sent_close && !declare.passive => {
                self.ignores_declaration(declare.exchange.to_string());
            }
            Some(Method::QueueDeclare(declare)) => self.changes(&declare.queue),
            Some(Method::QueueDelete(delete)) => self.changes(&delete.queue),
            Some(Method::QueueBind(bind)) => {
                let (queue, exchange) = (bind.queue.to_string(), bind.exchange.to_string());
                self.binds(frame.channel, &queue, &exchange);
            }
            _ => {}
        }
        self.observe(Side::Client, frame);
    }

    fn writes(&mut self, frame: &OwnedFrame) {
        match (frame.method(), self.channels.get_mut(&frame.channel)) {
            (Some(Method::ConnectionClose(close)), _) => {
                // A quorum queue without a majority costs the connection of whoever asks it.
                if close.reply_code == ReplyCode::INTERNAL_ERROR && close.class_id != 0 {
                    let target = Target::Connection(self.number);
                    self.stage.strike(Cause::Cut, target);
                }
                self.has_sent_close = true;
                self.ends();
            }
            (Some(Method::ChannelClose(close)), Some(transfers)) => {
                let channel: usize = transfers.channel;
                self.closes_channel(channel, &close);
                self.channels.remove(&frame.channel);
            }
            (Some(Method::ChannelCloseOk(_)), _) => drop(self.channels.remove(&frame.channel)),
            (Some(Method::QueueDeclareOk(ok)), _) => {
                if let Some(queue) = self.stage.queue_named(&ok.queue.to_string()) {
                    let told: (u64, u64) = (self.stage.now(), ok.message_count.into());
                    self.stage.ledger().queues[queue].lengths.push(told);
                    self.is_back(&Target::Queue(queue));
                }
            }
            (Some(Method::QueueBindOk(_)), _) => {
                if let Some(binding) = self.bindings.remove(&frame.channel) {
                    self.is_back(&binding);
                }
            }
            _ => {}
        }
        self.observe(Side::Server, frame);
    }
}

impl Drop for BrokerEnd {
    fn drop(&mut self) {
        self.ends();
    }
}
