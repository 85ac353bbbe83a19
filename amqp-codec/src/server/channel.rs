//! The state of one open channel.

use std::boxed::Box;
use std::vec::Vec;

use super::confirms::Confirms;
use super::consumers::Consumers;
use super::pending_replies::PendingReplies;
use super::unsettled::{Taken, Unsettled};
use super::{ChannelEnded, ChannelId, Event, Outcome, Publish};
use crate::link::{Backlog, Outgoing};
use crate::{Assembler, Method, MethodFields, MethodId, ShortStr, basic, frame};

/// The state of a channel number that is in use.
#[derive(Debug)]
pub(super) enum Slot<D> {
    Open(Box<Channel<D>>),
    /// The server has closed the channel, and the client has not answered yet.
    Closing,
}

#[derive(Debug)]
pub(super) struct Channel<D> {
    pub(super) id: ChannelId,
    /// Assembles published messages. `bool` is whether the message is mandatory.
    pub(super) assembler: Assembler<bool>,
    /// How many bytes of an incomplete message were received.
    pub(super) assembling: usize,
    pub(super) mode: Mode<D>,
    pub(super) consumers: Consumers,
    pub(super) unsettled: Unsettled<D>,
    /// The request that waits for the broker. The later frames of the channel wait with it.
    pub(super) request: Option<Request>,
    /// The last declared queue, which an empty queue name stands for.
    pub(super) last_queue: ShortStr<'static>,
    /// The last method. If the broker closes the channel, channel.close names it.
    pub(super) method: MethodId,
    pub(super) backlog: Backlog,
    pub(super) pending_replies: PendingReplies,
    /// The client's close, while it waits for the broker's answer.
    pub(super) closing: Option<ChannelEnded>,
}

#[derive(Debug)]
pub(super) enum Mode<D> {
    Plain,
    Confirm(Confirms),
    Transaction(Transaction<D>),
}

/// What the client has done since the last commit.
#[derive(Debug)]
pub(super) struct Transaction<D> {
    pub(super) settled: Vec<(MethodId, Outcome, Taken<D>)>,
    pub(super) publishes: Vec<Publish>,
    /// What the publishes count for.
    pub(super) bytes: usize,
}

impl<D> Default for Transaction<D> {
    fn default() -> Self {
        Transaction {
            settled: Vec::new(),
            publishes: Vec::new(),
            bytes: 0,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    pub(super) method: MethodId,
    pub(super) no_wait: bool,
    /// basic.get: the message needs no acknowledgement.
    pub(super) no_ack: bool,
    /// basic.cancel: the consumer that ends with the answer.
    pub(super) cancels: Option<u64>,
}

impl Request {
    pub(super) fn new(method: &Method<'_>) -> Self {
        Request {
            method: method.id(),
            no_wait: method.no_wait(),
            no_ack: matches!(method, Method::BasicGet(get) if get.no_ack),
            cancels: None,
        }
    }
}

impl<D> Channel<D> {
    pub(super) fn new(id: ChannelId) -> Self {
        Channel {
            id,
            assembler: Assembler::new(),
            assembling: 0,
            mode: Mode::Plain,
            consumers: Consumers::default(),
            unsettled: Unsettled::new(),
            request: None,
            last_queue: ShortStr::EMPTY,
            method: MethodId::CHANNEL_OPEN,
            backlog: Backlog::default(),
            pending_replies: PendingReplies::default(),
            closing: None,
        }
    }

    /// Sends a method after the channel's backlog.
    pub(super) fn send(&mut self, outgoing: &mut Outgoing, method: &impl MethodFields) {
        outgoing.frames(&mut self.backlog, |buf| put(self.id.number(), method, buf));
    }

    /// Sends the confirms that have been gathered.
    pub(super) fn flush_confirms(&mut self, outgoing: &mut Outgoing) {
        self.flush_confirms_below(None, outgoing);
    }

    fn flush_confirms_below(&mut self, end: Option<u64>, outgoing: &mut Outgoing) {
        let (number, backlog) = (self.id.number(), &mut self.backlog);
        if let Mode::Confirm(confirms) = &mut self.mode {
            confirms.flush_below(end, |is_ack, delivery_tag, multiple| {
                let ack = basic::Ack {
                    delivery_tag,
                    multiple,
                    ..Default::default()
                };
                let nack = basic::Nack {
                    delivery_tag,
                    multiple,
                    // RabbitMQ sets this flag, which has no meaning for publishers.
                    requeue: true,
                    ..Default::default()
                };
                outgoing.frames(backlog, |buf| match is_ack {
                    true => put(number, &ack, buf),
                    false => put(number, &nack, buf),
                });
            });
        }
    }

    /// Sends the confirms that may go before the return of this publish.
    pub(super) fn flush_confirms_before(&mut self, number: u64, outgoing: &mut Outgoing) {
        let Mode::Confirm(confirms) = &mut self.mode else {
            return;
        };
        let end: Option<u64> = confirms.is_gathered(number).then_some(number);
        self.flush_confirms_below(end, outgoing);
    }

    /// Whether the channel waits for the answer to this method.
    pub(super) fn awaits(&self, method: MethodId) -> bool {
        self.request.is_some_and(|request| request.method == method)
    }

    /// How many publishes wait for their confirm.
    pub(super) fn unconfirmed(&self) -> usize {
        match &self.mode {
            Mode::Confirm(confirms) => confirms.open(),
            Mode::Plain | Mode::Transaction(_) => 0,
        }
    }

    /// Ends the current transaction, and takes its bytes off the connection's `uncommitted`.
    pub(super) fn take_transaction(&mut self, uncommitted: &mut usize) -> Transaction<D> {
        let Mode::Transaction(transaction) = &mut self.mode else {
            return Transaction::default();
        };
        *uncommitted = uncommitted.saturating_sub(transaction.bytes);
        std::mem::take(transaction)
    }

    /// Drops the publishes of the current transaction, and makes its deliveries unsettled again.
    pub(super) fn rollback(&mut self, uncommitted: &mut usize) {
        for (.., taken) in self.take_transaction(uncommitted).settled {
            self.unsettled.put_back(taken);
        }
    }

    /// The event that ends the channel, after its transaction was rolled back.
    pub(super) fn ended(mut self, ended: ChannelEnded) -> Event<D> {
        let consumer = |serial| super::ConsumerId {
            channel: self.id,
            serial,
        };
        let unsettled = self.unsettled.take_all();
        Event::ChannelClosed {
            channel: self.id,
            ended,
            consumers: self.consumers.serials().map(consumer).collect(),
            unsettled: unsettled.into_iter().map(|(_, it)| it.kept).collect(),
        }
    }
}

/// Writes a method frame.
#[expect(
    clippy::expect_used,
    reason = "strings and tables of the server's methods have less than 4 GiB"
)]
pub(super) fn put(channel: u16, method: &impl MethodFields, buf: &mut Vec<u8>) {
    frame::encode_method(channel, method, buf).expect("a vector has room");
}
