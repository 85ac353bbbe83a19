//! How an input ends: in good order, or with a flaw after which the model cannot go on.

use amqp_codec::observer::{Observer, PublishState, Rule, Side};
use amqp_codec::{Method, MethodId, basic, channel, confirm, connection, tx};

use super::channel::{Channel, Owed};
use super::connection::{Connection, other};
use super::steps::side;
use super::wire::{Letter, Seen, Wire};
use crate::bit;
use crate::model::Mode;

impl Connection {
    pub(super) fn finish(mut self, ending: u8, which: u8, flags: u8) {
        let number: u16 = if flags < 224 { 1 } else { 2 };
        let side: Side = side(bit(flags, 0));
        self.wire.channel = number;
        if let Some(first) = self.closed_by {
            return self.answer_close(other(first), bit(flags, 0));
        }
        let wire: &mut Wire = &mut self.wire;
        let Some(channel) = self.channels.get_mut(&number) else {
            return self.use_closed_channel(number, side);
        };
        let is_open: bool = channel.closed_by.is_none();
        match ending % 8 {
            0 => {
                channel.publish_a_part(wire);
                return self.end_all();
            }
            1 | 2 => channel.disorder_content(wire, side, which),
            3 if is_open => channel.mix_modes(wire, which),
            4 => channel.answer_wrongly(wire),
            5 if is_open && channel.owed.is_empty() => channel.repeat_tag(wire, which),
            6 if is_open => {
                wire.method(Side::Client, channel::Open::default());
                channel.broken(wire, Side::Client, Rule::ChannelOpenedTwice);
            }
            _ => return self.end_all(),
        }
        wire.compare_breaches();
    }

    fn answer_close(mut self, side: Side, crosses: bool) {
        self.wire.channel = 0;
        match crosses {
            true => self.close_connection(side),
            false => self.wire.method(side, connection::CloseOk {}),
        }
        self.expect_end();
    }

    fn end_all(mut self) {
        self.wire.interrupt(Observer::end);
        self.expect_end();
    }

    fn expect_end(mut self) {
        self.end(1);
        self.end(2);
        self.pasts.clear();
        self.compare();
    }

    fn use_closed_channel(mut self, number: u16, side: Side) {
        let method: Method<'static> = match side {
            Side::Client => basic::Qos::default().into(),
            Side::Server => basic::Deliver::default().into(),
        };
        // RabbitMQ can still deliver on a channel that it has closed.
        let is_late: bool = side == Side::Server && self.pasts.contains_key(&number);
        if !self.may_be_open(number) && !is_late {
            self.wire.expect(Seen::Broken(
                number,
                side,
                Rule::ChannelNotOpen(method.id()),
            ));
        }
        self.wire.method(side, method);
        self.wire.compare();
    }
}

impl Channel {
    fn disorder_content(&self, wire: &mut Wire, side: Side, which: u8) {
        let letter = Letter(0b1100_0000);
        let method: Method<'static> = match side {
            Side::Client => basic::Publish::default().into(),
            Side::Server => basic::Return::default().into(),
        };
        // So many frames of a message are in order: its method, its header, half of its body.
        let valid: u8 = which % 4;
        if valid >= 1 {
            wire.method(side, method.clone());
        }
        if valid >= 2 {
            wire.header(side, letter.header());
        }
        if valid >= 3 {
            wire.body(side, b"a");
        }
        match (valid, which / 4 % 3) {
            (1.., 0) => wire.method(side, method),
            (0 | 2.., 1) => wire.header(side, letter.header()),
            (2, _) => wire.body(side, b"abc"),
            _ => wire.body(side, b"ab"),
        }
        self.broken(wire, side, Rule::ContentOrder);
    }

    fn mix_modes(&self, wire: &mut Wire, which: u8) {
        let (method, is_wrong): (Method<'static>, bool) = match which % 4 {
            0 => (
                confirm::Select::default().into(),
                self.mode == Mode::Transactions,
            ),
            1 => (tx::Select {}.into(), self.mode == Mode::Confirms),
            2 => (tx::Commit {}.into(), self.mode != Mode::Transactions),
            _ => (tx::Rollback {}.into(), self.mode != Mode::Transactions),
        };
        if is_wrong {
            self.broken(wire, Side::Client, Rule::WrongMode(method.id()));
        }
        wire.method(Side::Client, method);
    }

    /// Answers a commit as a rollback or the reverse, or else a get that was not sent.
    fn answer_wrongly(&self, wire: &mut Wire) {
        let method: Method<'static> = match self.owed.front() {
            Some(Owed::Transaction(_, PublishState::Committed)) => tx::RollbackOk {}.into(),
            Some(Owed::Transaction(..)) => tx::CommitOk {}.into(),
            Some(_) => return,
            None => get_ok(u64::MAX),
        };
        let id: MethodId = method.id();
        wire.method(Side::Server, method);
        if id == MethodId::BASIC_GET_OK {
            wire.header(Side::Server, Letter(0).header());
        }
        self.broken(wire, Side::Server, Rule::UnrequestedReply(id));
    }

    fn repeat_tag(&self, wire: &mut Wire, which: u8) {
        let tag: u64 = self.last_tag.saturating_sub((which % 3).into());
        wire.method(Side::Client, basic::Get::default());
        wire.method(Side::Server, get_ok(tag));
        wire.header(Side::Server, Letter(0).header());
        self.broken(wire, Side::Server, Rule::RepeatedDeliveryTag(tag));
    }
}

fn get_ok(delivery_tag: u64) -> Method<'static> {
    basic::GetOk {
        delivery_tag,
        ..Default::default()
    }
    .into()
}
