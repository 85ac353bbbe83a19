//! The model of a channel: its mode, its requests and their replies.

use std::collections::VecDeque;

use amqp_codec::observer::{DeliveryState, PublishState, Rule, Side};
use amqp_codec::{Method, MethodId, basic, confirm, queue, tx};

use super::consumers::Consumers;
use super::deliveries::{OpenDelivery, Source};
use super::publishes::OpenPublish;
use super::steps::{Reply, Request, Step};
use super::wire::{Seen, Wire, name};
use crate::model::Mode;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Past {
    #[default]
    Known,
    /// Frames for an earlier channel with this number may still come.
    Overlapping,
    /// Frames are missing.
    Unknown,
}

/// A reply that the server owes.
pub(super) enum Owed {
    Method(Method<'static>),
    Get {
        source: Source,
        is_empty: bool,
    },
    /// The end of the transaction with this number.
    Transaction(usize, PublishState),
}

/// What gets no answer of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unanswered {
    Publish,
    Settlement,
}

#[derive(Default)]
pub(super) struct Channel {
    pub(super) past: Past,
    pub(super) closed_by: Option<Side>,
    pub(super) mode: Mode,
    /// How many commits and rollbacks the client has sent.
    pub(super) transaction: usize,
    pub(super) owed: VecDeque<Owed>,
    /// How many more replies must come until no delivery can cross a frame that settles them all.
    pub(super) crossing: usize,
    /// What no reply has followed, and how much of it came before the last request.
    pub(super) unanswered: Vec<Unanswered>,
    before_request: usize,
    pub(super) publishes: Vec<OpenPublish>,
    pub(super) last_number: u64,
    /// How many publishes have ended that can still be returned.
    pub(super) late_returns: usize,
    pub(super) consumers: Consumers,
    /// In the order of their tags.
    pub(super) deliveries: Vec<OpenDelivery>,
    pub(super) last_tag: u64,
}

impl Channel {
    pub(super) fn new(past: Past) -> Self {
        let mut channel = Channel {
            past,
            ..Channel::default()
        };
        channel.consumers.is_incomplete = past == Past::Unknown;
        channel
    }

    pub(super) fn take(&mut self, wire: &mut Wire, step: Step) {
        match step {
            Step::Publish {
                letter,
                mandatory,
                immediate,
            } => {
                self.publish(wire, letter, mandatory, immediate);
            }
            Step::Confirm {
                which,
                multiple,
                is_ack,
            } => self.confirm(wire, which, multiple, is_ack),
            Step::Return { which, change } => self.give_back(wire, which, change),
            Step::Deliver { which, flags } => self.deliver(wire, self.consumers.pick(which), flags),
            Step::Settle {
                which,
                multiple,
                outcome,
            } => self.settle(wire, which, multiple, outcome),
            Step::Ask { .. } if self.closed_by.is_some() => {
                // After a close, no request has an effect.
                wire.method(Side::Client, basic::Recover::default());
            }
            Step::Ask { request, reply } => self.ask(wire, request, reply),
            Step::Answer(which) if self.owed.is_empty() => self.answer_unasked(wire, which),
            Step::Answer(_) => self.answer(wire),
            Step::CancelByServer(which) => {
                self.consumers
                    .cancel(wire, Side::Server, self.consumers.pick(which), true);
            }
            Step::Churn(count) if self.closed_by.is_none() => self.consumers.churn(wire, count),
            _ => {}
        }
    }

    fn ask(&mut self, wire: &mut Wire, request: Request, reply: Reply) {
        if let Some(owed) = self.request(wire, request, reply == Reply::Unwanted) {
            self.owed.push_back(owed);
            self.before_request = self.unanswered.len();
        }
        // The model cannot use a consumer before it has a tag.
        if reply == Reply::AtOnce || matches!(request, Request::Consume { tag: None, .. }) {
            while !self.owed.is_empty() {
                self.answer(wire);
            }
        }
    }

    /// Sends the request, unless it does not fit the mode.
    fn request(&mut self, wire: &mut Wire, request: Request, no_wait: bool) -> Option<Owed> {
        let reply: Method<'static> = match request {
            Request::Select(_) if self.mode != Mode::Plain => return None,
            Request::Select(Mode::Confirms) => {
                self.mode = Mode::Confirms;
                wire.method(
                    Side::Client,
                    confirm::Select {
                        no_wait,
                        ..Default::default()
                    },
                );
                (!no_wait).then_some(confirm::SelectOk {})?.into()
            }
            Request::Select(mode) => {
                self.mode = mode;
                wire.method(Side::Client, tx::Select {});
                tx::SelectOk {}.into()
            }
            Request::Commit => return self.end_transaction(wire, PublishState::Committed),
            Request::Rollback => return self.end_transaction(wire, PublishState::RolledBack),
            Request::Qos(count) => self.consumers.qos(wire, count),
            Request::Consume { tag, queue, no_ack } => {
                self.consumers.consume(wire, tag, queue, no_ack, no_wait)?
            }
            Request::Cancel(which) => {
                self.consumers
                    .cancel(wire, Side::Client, self.consumers.pick(which), no_wait)?
            }
            Request::Get { no_ack, is_empty } => {
                let get = basic::Get {
                    queue: name("got"),
                    no_ack,
                    ..Default::default()
                };
                wire.method(Side::Client, get);
                let source = Source::new("got", no_ack);
                return Some(Owed::Get { source, is_empty });
            }
            Request::Recover => self.recover(wire, no_wait)?,
            Request::Declare => {
                wire.method(
                    Side::Client,
                    queue::Declare {
                        no_wait,
                        ..Default::default()
                    },
                );
                (!no_wait).then(queue::DeclareOk::default)?.into()
            }
        };
        Some(Owed::Method(reply))
    }

    fn end_transaction(&mut self, wire: &mut Wire, state: PublishState) -> Option<Owed> {
        // A gap may have hidden the tx.select.
        if self.mode != Mode::Transactions && self.past != Past::Unknown {
            return None;
        }
        self.mode = Mode::Transactions;
        if state == PublishState::Committed {
            wire.method(Side::Client, tx::Commit {});
            self.commit_settlements();
        } else {
            wire.method(Side::Client, tx::Rollback {});
            self.roll_back_settlements();
        }
        self.transaction += 1;
        Some(Owed::Transaction(self.transaction - 1, state))
    }

    fn answer(&mut self, wire: &mut Wire) {
        let owed: Owed = self.owed.pop_front().expect("a request waits");
        self.crossing = self.crossing.saturating_sub(1);
        if self.owed.is_empty() {
            self.unanswered
                .drain(..std::mem::take(&mut self.before_request));
        }
        match owed {
            Owed::Method(method) => {
                match &method {
                    Method::BasicConsumeOk(ok) => self.consumers.consume_ok(&ok.consumer_tag),
                    Method::BasicCancelOk(ok) => self.consumers.cancel_ok(&ok.consumer_tag),
                    _ => {}
                }
                wire.method(Side::Server, method);
            }
            Owed::Get { is_empty: true, .. } => {
                wire.method(Side::Server, basic::GetEmpty::default())
            }
            Owed::Get { source, .. } => self.get_ok(wire, source),
            Owed::Transaction(number, state) => {
                match state {
                    PublishState::Committed => wire.method(Side::Server, tx::CommitOk {}),
                    _ => wire.method(Side::Server, tx::RollbackOk {}),
                }
                self.end_publishes(wire, state, |open| open.transaction == number);
                self.end_settlements(wire, number);
            }
        }
    }

    fn answer_unasked(&mut self, wire: &mut Wire, which: u8) {
        let method: Method<'static> = match which % 3 {
            0 => basic::GetEmpty::default().into(),
            1 => tx::CommitOk {}.into(),
            _ => tx::RollbackOk {}.into(),
        };
        let id: MethodId = method.id();
        wire.method(Side::Server, method);
        self.broken(wire, Side::Server, Rule::UnrequestedReply(id));
    }

    /// Nobody is blamed on a channel of which frames are missing.
    pub(super) fn broken(&self, wire: &mut Wire, side: Side, rule: Rule) {
        if self.past != Past::Unknown {
            wire.expect(Seen::Broken(wire.channel, side, rule));
        }
    }

    /// The server closes the channel, and may have ignored what it has not answered.
    pub(super) fn doubt(&mut self, wire: &mut Wire, channel: u16) {
        let count = |kind: Unanswered| self.unanswered.iter().filter(|sent| **sent == kind).count();
        let publishes: u64 = count(Unanswered::Publish) as u64;
        let settlements: u64 = count(Unanswered::Settlement) as u64;
        if !self.unanswered.is_empty() {
            wire.expect(Seen::InDoubt {
                channel,
                publishes,
                settlements,
            });
        }
        self.unanswered.clear();
        self.before_request = 0;
    }

    pub(super) fn end(mut self, wire: &mut Wire) {
        for owed in std::mem::take(&mut self.owed) {
            if let Owed::Transaction(number, PublishState::Committed) = owed {
                self.end_publishes(wire, PublishState::Unknown, |open| {
                    open.transaction == number
                });
            }
        }
        for open in self.publishes.drain(..) {
            wire.expect(Seen::PublishEnded(open.publish));
        }
        self.end_deliveries(wire, DeliveryState::Unsettled);
    }

    pub(super) fn forget(mut self, wire: &mut Wire) {
        self.end_publishes(wire, PublishState::Unknown, |_| true);
        self.end_deliveries(wire, DeliveryState::Unknown);
    }

    pub(super) fn entries(&self) -> usize {
        let kept = self
            .owed
            .iter()
            .filter(|owed| !matches!(owed, Owed::Method(_)));
        1 + kept.count() + self.publishes.len() + self.deliveries.len() + self.consumers.entries()
    }
}
