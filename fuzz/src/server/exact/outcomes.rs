//! The broker's answers to publishes, its refusals and its blocks.

use amqp_codec::server::{PublishId, Quirk};
use amqp_codec::{MethodId, ReplyCode, basic, connection, short};

use super::model::{Channel, Model, Publish};
use crate::server::message;

impl Model {
    /// Notes an answer. Returns the channel and the number of the publish, if its channel is open.
    fn answered(&mut self, index: usize) -> Option<(u16, u64)> {
        let Publish {
            published,
            serial,
            is_answered,
        } = &mut self.publishes[index];
        *is_answered = true;
        let is_open: bool = self.channels.get(&published.channel)?.serial == *serial;
        is_open.then_some((published.channel, published.number))
    }

    pub(super) fn confirm(&mut self, index: usize, is_ack: bool) {
        let id: PublishId = self.ids.publishes[index];
        self.wire
            .show(format_args!("broker: {id:?}, is_ack: {is_ack}"));
        match is_ack {
            true => self.wire.connection.confirm(id),
            false => self.wire.connection.reject(id),
        }
        if let Some((channel, number)) = self.answered(index)
            && self.channel(channel).unconfirmed.remove(&number)
        {
            self.channel(channel).gathered.insert(number, is_ack);
        }
    }

    pub(super) fn give_back(&mut self, index: usize) {
        let reply_code = ReplyCode::NO_ROUTE;
        self.wire
            .connection
            .return_message(self.ids.publishes[index], reply_code, &message(3));
        let Some((channel, number)) = self.answered(index) else {
            return;
        };
        let goes_first: bool = self.channel(channel).gathered.contains_key(&number)
            && !self.setup.imitates(Quirk::ConfirmsBeforeReturn);
        self.expect_confirms_below(channel, if goes_first { number } else { u64::MAX });
        let returned = basic::Return {
            reply_code,
            reply_text: short!("NO_ROUTE"),
            exchange: short!(""),
            routing_key: short!("q"),
        };
        self.expect(channel, returned);
    }

    pub(super) fn fail_publish(&mut self, index: usize) {
        self.wire
            .connection
            .fail_publish(self.ids.publishes[index], ReplyCode(404), "none");
        self.answer_all(self.publishes[index].serial);
        if let Some((channel, _)) = self.answered(index) {
            self.refuse(channel, 404, MethodId::BASIC_PUBLISH);
        }
    }

    pub(super) fn fail(&mut self, number: u16, code: u16) {
        if let Some(&Channel {
            serial,
            last_method,
            ..
        }) = self.channels.get(&number)
        {
            self.wire
                .connection
                .fail(self.id(number), ReplyCode(code), "none");
            self.answer_all(serial);
            self.refuse(number, code, last_method);
        }
    }

    fn answer_all(&mut self, serial: u32) {
        for publish in &mut self.publishes {
            publish.is_answered |= publish.serial == serial;
        }
    }

    pub(super) fn block(&mut self) {
        self.wire.connection.block("full");
        self.blocked.get_or_insert(false);
    }

    pub(super) fn unblock(&mut self) {
        self.wire.connection.unblock();
        if self.blocked.take() == Some(true) {
            self.expect(0, connection::Unblocked {});
        }
    }
}
