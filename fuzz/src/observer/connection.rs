//! The model of a connection: which channels are open, and how they end.

use std::collections::BTreeMap;

use amqp_codec::observer::{Observer, Side};
use amqp_codec::{MethodId, ReplyCode, basic, channel, connection};

use super::channel::{Channel, Past};
use super::steps::Step;
use super::wire::{Seen, Wire, name};

pub(super) struct Connection {
    pub(super) wire: Wire,
    pub(super) channels: BTreeMap<u16, Channel>,
    /// What the next channel with this number inherits.
    pub(super) pasts: BTreeMap<u16, Past>,
    pub(super) has_gap: bool,
    pub(super) closed_by: Option<Side>,
}

pub(super) fn other(side: Side) -> Side {
    match side {
        Side::Client => Side::Server,
        Side::Server => Side::Client,
    }
}

impl Connection {
    pub(super) fn new(limit: usize, is_shown: bool) -> Self {
        Connection {
            wire: Wire::new(limit, is_shown),
            channels: BTreeMap::new(),
            pasts: BTreeMap::new(),
            has_gap: false,
            closed_by: None,
        }
    }

    pub(super) fn take(&mut self, number: u16, step: Step) {
        self.wire.channel = number;
        let is_running: bool = self.closed_by.is_none();
        let Some(channel) = self.channels.get_mut(&number) else {
            if is_running {
                self.begin(number, step);
            }
            return;
        };
        match step {
            Step::Close(side) if is_running && channel.closed_by != Some(side) => {
                self.close(number, side);
            }
            Step::CloseOk if is_running => {
                if let Some(side) = channel.closed_by {
                    self.wire.method(other(side), channel::CloseOk {});
                    self.end(number);
                }
            }
            Step::Reopen if is_running && channel.closed_by.is_some() => {
                self.pasts.insert(number, Past::Unknown);
                self.open(number);
            }
            Step::Reopen if is_running && channel.past == Past::Unknown => self.open(number),
            Step::CloseConnection(side) if is_running => self.close_connection(side),
            Step::Gap if is_running => self.gap(),
            _ => channel.take(&mut self.wire, step),
        }
    }

    /// Opens a channel. If frames are missing, it may also turn out to be open.
    fn begin(&mut self, number: u16, step: Step) {
        if self.may_be_open(number) && !matches!(step, Step::Ask { .. }) {
            self.wire.method(Side::Client, channel::FlowOk::default());
            self.channels.insert(number, Channel::new(Past::Unknown));
        } else {
            self.open(number);
        }
        self.take(number, step);
    }

    pub(super) fn may_be_open(&self, number: u16) -> bool {
        self.has_gap || self.pasts.get(&number) == Some(&Past::Unknown)
    }

    fn open(&mut self, number: u16) {
        let past: Past = match self.pasts.get(&number) {
            Some(past) => *past,
            None if self.has_gap => Past::Overlapping,
            None => Past::Known,
        };
        self.wire.method(Side::Client, channel::Open::default());
        if past == Past::Overlapping {
            // Until the open-ok, the server's frames are for the earlier channel.
            self.wire.method(Side::Server, basic::Ack::default());
        }
        self.wire.method(Side::Server, channel::OpenOk::default());
        if let Some(earlier) = self.channels.insert(number, Channel::new(past)) {
            earlier.forget(&mut self.wire);
        }
    }

    fn close(&mut self, number: u16, side: Side) {
        let close = channel::Close {
            reply_code: ReplyCode::NOT_FOUND,
            reply_text: name("why"),
            class_id: 60,
            method_id: 40,
        };
        self.wire.method(side, close);
        let (code, method) = (ReplyCode::NOT_FOUND, Some(MethodId::BASIC_PUBLISH));
        self.wire
            .expect(Seen::Closed(number, side, code, name("why"), method));
        let channel: &mut Channel = self.channels.get_mut(&number).expect("it is open");
        if side == Side::Server {
            self.pasts.entry(number).or_insert(Past::Overlapping);
            channel.doubt(&mut self.wire, number);
        }
        if channel.closed_by.replace(side).is_some() {
            self.end(number);
        }
    }

    pub(super) fn close_connection(&mut self, side: Side) {
        let close = connection::Close {
            reply_code: ReplyCode::CONNECTION_FORCED,
            reply_text: name("over"),
            class_id: 0,
            method_id: 0,
        };
        self.wire.channel = 0;
        self.wire.method(side, close);
        let code = ReplyCode::CONNECTION_FORCED;
        self.wire
            .expect(Seen::Closed(0, side, code, name("over"), None));
        self.closed_by = Some(side);
        for (number, channel) in &mut self.channels {
            channel.closed_by.get_or_insert(side);
            if side == Side::Server {
                channel.doubt(&mut self.wire, *number);
            }
        }
    }

    pub(super) fn end(&mut self, number: u16) {
        if let Some(channel) = self.channels.remove(&number) {
            channel.end(&mut self.wire);
        }
    }

    pub(super) fn gap(&mut self) {
        self.wire.interrupt(Observer::gap);
        for channel in std::mem::take(&mut self.channels).into_values() {
            channel.forget(&mut self.wire);
        }
        self.pasts.clear();
        self.has_gap = true;
    }

    pub(super) fn compare(&mut self) {
        self.wire.compare();
        let observer: &Observer = &self.wire.observer;
        let ended = self
            .pasts
            .keys()
            .filter(|number| !self.channels.contains_key(number));
        let mut entries: usize = ended.count();
        for (number, channel) in &self.channels {
            entries += channel.entries();
            channel.compare_publishes(observer, *number);
            channel.compare_deliveries(observer, *number);
        }
        assert_eq!(observer.entries(), entries);
    }
}
