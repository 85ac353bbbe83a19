//! The model of publishes, confirms and returns.

use amqp_codec::observer::{Message, Observer, PublishState, Rule, Side};
use amqp_codec::{ReplyCode, basic};

use super::channel::{Channel, Past, Unanswered};
use super::wire::{Letter, Publish, Seen, Wire};
use crate::model::Mode;

pub(super) struct OpenPublish {
    pub(super) publish: Publish,
    pub(super) transaction: usize,
    letter: Letter,
    may_return: bool,
}

impl Channel {
    pub(super) fn publish(
        &mut self,
        wire: &mut Wire,
        letter: Letter,
        mandatory: bool,
        immediate: bool,
    ) {
        let message: Message = wire.next_message(letter);
        let publish = basic::Publish {
            exchange: letter.exchange(),
            routing_key: letter.routing_key(),
            mandatory,
            immediate,
            ..Default::default()
        };
        wire.method(Side::Client, publish);
        wire.content(Side::Client, letter.header(), letter.body());
        self.published(wire, message, letter, mandatory || immediate);
    }

    /// Sends a publish that lacks its body, for the end of an input.
    pub(super) fn publish_a_part(&mut self, wire: &mut Wire) {
        let letter = Letter(0b1100_0000);
        let message: Message = wire.next_message(letter);
        wire.method(Side::Client, basic::Publish::default());
        wire.header(Side::Client, letter.header());
        // It is no more sent than one that follows a close.
        self.closed_by = Some(Side::Client);
        self.published(wire, message, letter, false);
    }

    fn published(&mut self, wire: &mut Wire, message: Message, letter: Letter, may_return: bool) {
        let state: PublishState = match self.mode {
            _ if self.past == Past::Unknown => PublishState::Unknown,
            Mode::Plain if self.closed_by.is_none() => PublishState::Sent,
            Mode::Plain | Mode::Confirms => PublishState::Unconfirmed,
            Mode::Transactions => PublishState::Uncommitted,
        };
        let mut publish = Publish {
            message,
            number: None,
            returned: None,
            state,
        };
        if state == PublishState::Sent {
            self.unanswered.push(Unanswered::Publish);
        }
        if self.mode == Mode::Plain || self.past == Past::Unknown {
            self.late_returns += usize::from(may_return);
            return wire.expect(Seen::PublishEnded(publish));
        }
        if self.mode == Mode::Confirms {
            self.last_number += 1;
            publish.number = Some(self.last_number);
        }
        let transaction: usize = self.transaction;
        self.publishes.push(OpenPublish {
            publish,
            transaction,
            letter,
            may_return,
        });
    }

    pub(super) fn confirm(&mut self, wire: &mut Wire, which: u8, multiple: bool, is_ack: bool) {
        let index: usize = usize::from(which) % self.publishes.len().max(1);
        let open: Option<u64> = self
            .publishes
            .get(index)
            .and_then(|open| open.publish.number);
        let any: u64 = u64::from(which) % (self.last_number + 2);
        let number: u64 = open.filter(|_| which < 128).unwrap_or(any);
        let delivery_tag: u64 = number;
        let state: PublishState = if is_ack {
            wire.method(
                Side::Server,
                basic::Ack {
                    delivery_tag,
                    multiple,
                    ..Default::default()
                },
            );
            PublishState::Acked
        } else {
            wire.method(
                Side::Server,
                basic::Nack {
                    delivery_tag,
                    multiple,
                    ..Default::default()
                },
            );
            PublishState::Nacked
        };
        let is_all: bool = number == 0 && multiple;
        let is_sent: bool = (1..=self.last_number).contains(&number);
        let covers = |open: &OpenPublish| {
            is_all
                || open.publish.number == Some(number)
                || multiple && open.publish.number < Some(number)
        };
        if self.past == Past::Unknown && !is_ack {
            let channel: u16 = wire.channel;
            wire.expect(Seen::UnmatchedNack {
                channel,
                number,
                multiple,
            });
        } else if self.mode != Mode::Confirms || !(is_all || is_sent) {
            self.broken(wire, Side::Server, Rule::UnknownPublish(number));
        } else if !is_all && !self.publishes.iter().any(covers) {
            self.broken(wire, Side::Server, Rule::ConfirmedTwice(number));
        } else {
            self.end_publishes(wire, state, covers);
        }
    }

    pub(super) fn give_back(&mut self, wire: &mut Wire, which: u8, change: u8) {
        let index: usize = usize::from(which) % self.publishes.len().max(1);
        let original: u8 = self
            .publishes
            .get(index)
            .map_or(which, |open| open.letter.0);
        let letter: Letter = Letter(original).changed(change);
        let message: Message = wire.next_message(letter);
        let reply_code = ReplyCode(312 + u16::from(which % 2));
        let returned = basic::Return {
            reply_code,
            exchange: letter.exchange(),
            routing_key: letter.routing_key(),
            ..Default::default()
        };
        wire.method(Side::Server, returned);
        wire.content(Side::Server, letter.header(), letter.body());

        let mut number: Option<u64> = None;
        let mut publishes = self.publishes.iter_mut();
        if let Some(oldest) = publishes.find(|open| open.may_return && open.letter == letter) {
            oldest.may_return = false;
            oldest.publish.returned = Some(reply_code);
            number = oldest.publish.number;
        } else if self.late_returns > 0 {
            self.late_returns -= 1;
        } else {
            self.broken(wire, Side::Server, Rule::UnexpectedReturn);
        }
        wire.expect(Seen::Returned(message, number, reply_code));
    }

    pub(super) fn end_publishes(
        &mut self,
        wire: &mut Wire,
        state: PublishState,
        ends: impl Fn(&OpenPublish) -> bool,
    ) {
        for open in self.publishes.extract_if(.., |open| ends(open)) {
            self.late_returns += usize::from(open.may_return && state == PublishState::Committed);
            wire.expect(Seen::PublishEnded(Publish {
                state,
                ..open.publish
            }));
        }
    }

    pub(super) fn compare_publishes(&self, observer: &Observer, number: u16) {
        let kept = observer
            .publishes(number)
            .map(|kept| (kept.message.frame, kept.state));
        let open = self
            .publishes
            .iter()
            .map(|open| (open.publish.message.frame, open.publish.state));
        assert!(kept.eq(open), "the open publishes of channel {number}");
    }
}
